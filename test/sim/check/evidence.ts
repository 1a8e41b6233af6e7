import type { HistoryEntry } from '../clients/history.js';
import type { Law } from './laws.js';

/** What the simulation knows of a run beside what its clients saw. */
export interface Evidence {
  /** Every key that the workload used. */
  readonly keys: readonly string[];
  /** The keys that LINEARIZABLE workloads used. */
  readonly roundKeys: readonly string[];
  /** The replicas of a key. */
  replicasOf(key: string): readonly ReplicaPlace[];
  /** Every record that reached a disk, once each. */
  readonly stored: readonly StoredRecord[];
  /**
   * A write may take effect at a version other than its stamp. Maps `key@version` to the stamp.
   */
  readonly stampsOf: ReadonlyMap<string, string>;
  /** What is on the disks at the end, by node. */
  readonly copies: ReadonlyMap<string, ReadonlyMap<string, StoredRecord>>;
  /**
   * For each key, the highest version that some node has dropped under a tombstone GC horizon, or
   * hides until it can drop it.
   */
  readonly dropped: ReadonlyMap<string, string>;
  /** Keys that have had a copy damaged on disk, even if it was repaired later. */
  readonly everDamaged: ReadonlySet<string>;
  /** Keys that a replica holds in a form it cannot read. */
  readonly damaged: ReadonlySet<string>;
  /** Every stamp that a node took from its own clock, in order of time. */
  readonly nodeStamps: readonly NodeStamp[];
  /** False if any clock was ever off by more than `maxDriftMs`. */
  readonly clocksSane: boolean;
  /** After this true time (ms), all clocks are right, all replicas equal, and no fault occurs. */
  readonly settledMs: number;
  /** The true wall time when the run began. */
  readonly startWallMs: number;
  /** The largest error of any node's clock during the run. */
  readonly clockErrorMs: number;
  /** Tombstone GC horizons that were committed while one replica lacked a record of another. */
  readonly behindHorizons: readonly { readonly key: string; readonly problem: string }[];
  /** Hash trees that disagreed with their disk at some time. */
  readonly wrongTrees: readonly string[];
  /** Whether a disk was emptied or put back to an older state. */
  readonly forgot: boolean;
  /** Present if members have changed. `replicasOf` then gives the replicas at the end. */
  readonly changed?: { readonly declaredDead: boolean };
}

export interface NodeStamp {
  readonly node: string;
  /** Which of its disks the node was using. A new disk has no record of earlier stamps. */
  readonly disk: number;
  /** The time on the node's wall clock. */
  readonly wallMs: number;
  /** The earliest time to which that clock was set back since the node's previous stamp. */
  readonly setBackToMs?: number;
  readonly version: string;
}

export interface ReplicaPlace {
  readonly node: string;
  readonly zone: string;
}

export interface StoredRecord {
  readonly node: string;
  readonly key: string;
  /** The version at which the value last changed. Users see this version. */
  readonly version: string;
  /** The version of the record itself, if a CASPaxos round wrote it. */
  readonly ballot?: string;
  readonly digest: string;
  readonly tombstone: boolean;
  /** A round found no record, and stored this tombstone at the tombstone GC horizon. */
  readonly isAbsence?: boolean;
  /** Absent for a tombstone. */
  readonly value: string | undefined;
  /** In wall-clock ms. Absent if the value never expires. */
  readonly expiresAtMs?: number;
}

/** Returns the original stamp of the write that took effect at this version. */
export function stampOf(key: string, version: string, { stampsOf }: Evidence): string {
  return stampsOf.get(`${key}@${version}`) ?? version;
}

/** The higher of the two versions. */
export function laterOf(a: string, b: string): string {
  return a > b ? a : b;
}

/** A promise that was not kept. */
export interface Violation {
  readonly law: Law;
  readonly key: string;
  readonly problem: string;
  /** The operations that show it. */
  readonly entries: readonly HistoryEntry[];
}

/** Whether a round or a replica replaced an expired value with this tombstone of its version. */
export function isExpired(
  { ballot, tombstone, expiresAtMs }: StoredRecord,
  { ttlMs }: HistoryEntry,
): boolean {
  return (ballot !== undefined || expiresAtMs !== undefined) && tombstone && ttlMs !== undefined;
}

/**
 * A rebuild may find a record that the tombstone GC horizon has passed. It replaces the record
 * with a tombstone of the same version, which GC then removes (maintenance/bootstrap/rebuild.ts).
 * Returns whether this is such a tombstone. It carries no information beyond the horizon.
 */
export function isGivenUp({ key, version, value }: StoredRecord, evidence: Evidence): boolean {
  return (
    (evidence.forgot || evidence.changed !== undefined) &&
    value === undefined &&
    version <= (evidence.dropped.get(key) ?? '')
  );
}
