import { parseVersion, type Version } from '../../../src/core/records/version.js';
import { isWrite, observationsOf, type History, type HistoryEntry } from '../clients/history.js';
import { isExpired, isGivenUp, stampOf, type Evidence, type Violation } from './evidence.js';

/** When the write with this stamp expires, in wall-clock ms. Infinity if it never does. */
export function expiryOf(write: HistoryEntry, stamp: string): number {
  const { ttlMs } = write;
  return ttlMs === undefined ? Infinity : (parseVersion(stamp) as Version).wallMs + ttlMs;
}

/** Whether some node's clock may have reached `expiresAtMs` before the read returned. */
export function mayHaveExpired(expiresAtMs: number, read: HistoryEntry, seen: Evidence): boolean {
  return seen.startWallMs + read.returnMs + seen.clockErrorMs >= expiresAtMs;
}

/** Whether every node's clock had reached `expiresAtMs` before the read began. */
function mustHaveExpired(expiresAtMs: number, read: HistoryEntry, seen: Evidence): boolean {
  return seen.startWallMs + read.callMs - seen.clockErrorMs >= expiresAtMs;
}

/**
 * Law `expiry`. The coordinator of a read decides expiry by its own clock, which may be off by up
 * to `clockErrorMs`. So the law allows that margin on both sides of the expiry time. A read that
 * begins after the margin must not return the value. A read that ends before the margin must not
 * return a tombstone in its place.
 *
 * A stored record must expire at its stamp plus the requested TTL, whichever attempt wrote it.
 */
export function checkExpiry(history: History, evidence: Evidence): Violation[] {
  const writes = new Map<string, HistoryEntry>();
  for (const entry of history) {
    if (!isWrite(entry)) continue;
    for (const stamp of entry.stamps ?? []) writes.set(`${entry.key}@${stamp}`, entry);
  }
  const violations: Violation[] = [];
  for (const { entry, key, version = '', value } of observationsOf(history, evidence.keys)) {
    const stamp = stampOf(key, version, evidence);
    const write = writes.get(`${key}@${stamp}`);
    if (write?.ttlMs === undefined) continue;
    const expiresAtMs = expiryOf(write, stamp);
    const atMs = (expiresAtMs - evidence.startWallMs).toFixed(1);
    let problem: string | undefined;
    if (value !== undefined && mustHaveExpired(expiresAtMs, entry, evidence)) {
      problem = `read ${value}, which expired at ${atMs} ms`;
    } else if (value === undefined && !mayHaveExpired(expiresAtMs, entry, evidence)) {
      problem = `read a tombstone, though ${write.value ?? ''} expires at ${atMs} ms`;
    }
    if (problem !== undefined)
      violations.push({ law: 'expiry', key, problem, entries: [write, entry] });
  }
  for (const record of evidence.stored) {
    const { node, key, version, expiresAtMs = Infinity } = record;
    const stamp = stampOf(key, version, evidence);
    const write = writes.get(`${key}@${stamp}`);
    if (isGivenUp(record, evidence)) continue;
    if (write === undefined || (isExpired(record, write) && expiresAtMs === Infinity)) continue;
    if (expiryOf(write, stamp) === expiresAtMs) continue;
    const problem = `${node} stored ${version} to expire at ${expiresAtMs}, not at ${expiryOf(write, stamp)}`;
    violations.push({ law: 'expiry', key, problem, entries: [write] });
  }
  return violations;
}
