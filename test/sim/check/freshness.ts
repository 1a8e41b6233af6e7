import type { Consistency } from '../../../src/core/quorums/consistency.js';
import { isWrite, observationsOf, type History, type HistoryEntry } from '../clients/history.js';
import { laterOf, stampOf, type Evidence, type Violation } from './evidence.js';
import { expiryOf, mayHaveExpired } from './expiry.js';
import { overlap, replicasIn, shareIn, survivesLoss, type Share } from './levels.js';

/** Once `entry` has returned, at least `share` replicas hold this version or a newer one. */
interface Known {
  readonly share: Share;
  readonly version: string;
  readonly entry: HistoryEntry;
}

/** A tombstone or expiring value, which can explain an empty read. Its write began at `call`. */
interface Deletion {
  readonly call: number;
  readonly version: string;
  /** When the value expires, in wall-clock ms. 0 for a tombstone. */
  readonly fromMs: number;
}

interface Reading {
  readonly entry: HistoryEntry;
  readonly share: Share;
  readonly version: string | undefined;
}

/**
 * Law `fresh-reads`. An acknowledged write is on as many replicas as its level requires. So is the
 * result of a read, because the read repairs replicas before it answers. If the level of a later
 * read guarantees that it reaches one of those replicas, it must find that version or a newer one.
 *
 * So a QUORUM read sees every QUORUM write acknowledged before it began, and successive QUORUM
 * reads never go backwards. A read at any level sees a write at ALL.
 *
 * `countAs` judges one level as another, to test the checker: a simulation that runs at ONE and is
 * judged as QUORUM must violate this law.
 */
export function checkFreshness(
  history: History,
  evidence: Evidence,
  countAs: (level: Consistency) => Consistency = (level) => level,
): Violation[] {
  const shares = (entry: HistoryEntry, key: string) =>
    shareIn(evidence, key, countAs(entry.level), entry.zone);
  const known = new Map<string, Known[]>();
  const readings = new Map<string, Reading[]>();
  const deletions = deletionsByKey(history, evidence);
  for (const entry of history) {
    if (!isWrite(entry) || entry.status !== 'ok') continue;
    const { key, version = '' } = entry;
    listOf(known, key).push({ share: shares(entry, key), version, entry });
  }
  for (const { entry, key, version } of observationsOf(history, evidence.keys)) {
    const share = shares(entry, key);
    listOf(readings, key).push({ entry, share, version });
    if (version !== undefined) listOf(known, key).push({ share, version, entry });
  }
  const violations: Violation[] = [];
  for (const [key, reads] of readings) {
    violations.push(
      ...checkKey(key, known.get(key) ?? [], reads, evidence, deletions.get(key) ?? []),
    );
  }
  return violations;
}

/** Checks one key in time order. Tracks the newest known version per zone and replica count. */
function checkKey(
  key: string,
  known: readonly Known[],
  readings: readonly Reading[],
  evidence: Evidence,
  deletions: readonly Deletion[],
): Violation[] {
  const all = replicasIn(evidence, key);
  const learned = known.toSorted((a, b) => a.entry.return - b.entry.return);
  const reads = readings.toSorted((a, b) => a.entry.call - b.entry.call);
  const newest = new Map<string, Known>();
  const violations: Violation[] = [];
  // Rebuilding a lost disk or repairing a damaged record is only sure to restore what a majority
  // had. After either fault, versions on fewer replicas do not count.
  const isLossy = evidence.forgot || evidence.everDamaged.has(key);
  const isKept = (one: Known) => !isLossy || survivesLoss(one.share, all);
  let at = 0;
  for (const read of reads) {
    for (; at < learned.length; at++) {
      const next = learned[at] as Known;
      if (next.entry.return > read.entry.call) break;
      if (!isKept(next)) continue;
      const kind = `${next.share.zone}/${next.share.count}`;
      if (next.version > (newest.get(kind)?.version ?? '')) newest.set(kind, next);
    }
    let floor: Known | undefined;
    for (const one of newest.values()) {
      if (!overlap(one.share, read.share, all)) continue;
      if (one.version > (floor?.version ?? '')) floor = one;
    }
    if (floor === undefined || satisfies({ ...read, key }, floor.version, deletions, evidence))
      continue;
    const problem = `read ${read.version ?? 'nothing'}, though ${floor.version} was known before it began`;
    violations.push({ law: 'fresh-reads', key, problem, entries: [floor.entry, read.entry] });
  }
  for (const { entry } of readings) {
    const { minVersion, version } = entry;
    if (minVersion === undefined || version === undefined) continue;
    // An empty read has no version. It counts as the newest dropped tombstone of the key.
    const least = version === '' ? (evidence.dropped.get(key) ?? '') : version;
    if (least < minVersion) {
      const problem = `read ${version || 'nothing'}, though not less than ${minVersion} was asked for`;
      violations.push({ law: 'fresh-reads', key, problem, entries: [entry] });
    }
  }
  return violations;
}

/**
 * Whether the read is at least as new as `floor`. An empty read has no version to compare, so a
 * deletion at or above `floor` must explain it. A scan omits tombstones (version `undefined`). A
 * get reports them, so if it finds no record (version ''), a node must have dropped the tombstone.
 */
function satisfies(
  { key, version, entry }: Reading & { readonly key: string },
  floor: string,
  deletions: readonly Deletion[],
  evidence: Evidence,
): boolean {
  if (version !== undefined && version !== '') return version >= floor;
  if (version === '' && (evidence.dropped.get(key) ?? '') < floor) return false;
  return deletions.some(
    ({ call, version: at, fromMs }) =>
      call < entry.return && at >= floor && mayHaveExpired(fromMs, entry, evidence),
  );
}

/** The deletions that reached a disk. No other deletion can explain an empty read. */
function deletionsByKey(history: History, evidence: Evidence): Map<string, Deletion[]> {
  /** The highest version at which each deletion took effect, by `key@stamp`. */
  const ends = new Map<string, string>();
  for (const { key, version, tombstone, expiresAtMs } of evidence.stored) {
    if (!tombstone && expiresAtMs === undefined) continue;
    const name = `${key}@${stampOf(key, version, evidence)}`;
    ends.set(name, laterOf(version, ends.get(name) ?? ''));
  }
  const deletions = new Map<string, Deletion[]>();
  for (const entry of history) {
    const { op, key, call, ttlMs, stamps = [] } = entry;
    if (op !== 'delete' && ttlMs === undefined) continue;
    for (const stamp of stamps) {
      const fromMs = op === 'delete' ? 0 : expiryOf(entry, stamp);
      const version = ends.get(`${key}@${stamp}`);
      if (version !== undefined) listOf(deletions, key).push({ call, version, fromMs });
    }
  }
  return deletions;
}

function listOf<T>(map: Map<string, T[]>, key: string): T[] {
  let list = map.get(key);
  if (list === undefined) {
    list = [];
    map.set(key, list);
  }
  return list;
}
