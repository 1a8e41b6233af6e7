import { DEFAULT_MAX_DRIFT_MS } from '../../../src/core/limits.js';
import { isRoundKey, isWrite, type History, type HistoryEntry } from '../clients/history.js';
import type { Evidence, Violation } from './evidence.js';
import type { Law } from './laws.js';

export interface Saved {
  readonly version: string;
  readonly value: string | undefined;
}

/** One backup that was completed. */
export interface Taken {
  readonly snapshotMs: number;
  /** The versions that the cluster sent for its snapshot, by key. */
  readonly scanned: ReadonlyMap<string, string>;
  /** The records that the backup's chain holds, by key. */
  readonly saved: ReadonlyMap<string, Saved>;
}

const STRONG = new Set(['QUORUM', 'ALL', 'LINEARIZABLE']);
/** A snapshot stays open for writes in flight until this long after the snapshot time. */
const MARGIN_MS = 3 * DEFAULT_MAX_DRIFT_MS;

/** The wall time of a version in text form, in ms. */
const timeOf = (version = ''): number => Number.parseInt(version.slice(0, 12), 16);

/** Checks one backup against the laws `backup-chain` and `snapshot-*`. */
export function checkBackup(taken: Taken, history: History, evidence: Evidence): Violation[] {
  const { snapshotMs, scanned, saved } = taken;
  const snapshotAtMs = snapshotMs - evidence.startWallMs;
  const violations: Violation[] = [];
  const broken = (law: Law, key: string, more = '', ...entries: HistoryEntry[]): void => {
    const problem = `the snapshot of ${snapshotAtMs} ms has ${scanned.get(key) ?? 'nothing'}${more}`;
    violations.push({ law, key, problem, entries });
  };
  const written = [...evidence.stored, ...history.filter(isWrite)];
  for (const key of new Set([...scanned.keys(), ...saved.keys()])) {
    const { version, value } = saved.get(key) ?? {};
    if (version !== scanned.get(key))
      broken('backup-chain', key, `, the chain ${version ?? 'nothing'}`);
    else if (!isRoundKey(key) && !written.some((one) => one.key === key && one.value === value)) {
      broken('backup-chain', key, `, with the value ${value} that nobody wrote`);
    }
  }
  if (!evidence.clocksSane) return violations;

  for (const [key, version] of scanned)
    if (timeOf(version) > snapshotMs) broken('snapshot-not-later', key);
  const gone = goneAt(snapshotMs, history, evidence);
  // The operations that wrote or read a newer version than the snapshot has.
  const lacking = history.filter((entry) => {
    const { key, version = '', status, level, op, swapped } = entry;
    if (status !== 'ok' || !STRONG.has(level) || (op === 'cas' && swapped !== true)) return false;
    // For a LINEARIZABLE write, the history has the request id, which is below the written version.
    if (isRoundKey(key) && (key.startsWith('mix/') || entry.returnMs > snapshotAtMs - MARGIN_MS))
      return false;
    return (scanned.get(key) ?? gone.get(key) ?? '') < version;
  });
  const closedAtMs = snapshotAtMs + MARGIN_MS - evidence.clockErrorMs;
  // The puts whose versions the snapshot has.
  const present = history.filter(
    (entry) =>
      entry.op === 'put' &&
      entry.foreignStamp !== true &&
      (entry.version ?? '') === scanned.get(entry.key),
  );
  for (const entry of lacking) {
    if (timeOf(entry.version) <= snapshotMs && entry.returnMs < closedAtMs)
      broken('snapshot-complete', entry.key, '', entry);
    const later = present.find(
      ({ process, call }) => process === entry.process && call > entry.return,
    );
    if (later !== undefined && entry.foreignStamp !== true)
      broken('snapshot-causal', entry.key, '', entry, later);
  }
  return violations;
}

/** For each key, the highest version up to `snapshotMs` that is a delete or has expired by then. */
function goneAt(snapshotMs: number, history: History, { stored }: Evidence): Map<string, string> {
  const gone = new Map<string, string>();
  const add = (key: string, version = ''): void => {
    if (timeOf(version) <= snapshotMs && version > (gone.get(key) ?? '')) gone.set(key, version);
  };
  for (const { key, version, tombstone, expiresAtMs = Infinity } of stored) {
    if (tombstone || expiresAtMs <= snapshotMs) add(key, version);
  }
  // A record that arrived late may never have reached a disk, so the history counts too.
  for (const { key, op, version, stamps = [], ttlMs = Infinity } of history) {
    for (const stamp of [version, ...stamps]) {
      if (op === 'delete' || timeOf(stamp) + ttlMs <= snapshotMs) add(key, stamp);
    }
  }
  return gone;
}
