// The in-memory tombstone GC horizons of a replica, against which reads and writes are checked. A
// horizon passes through three steps (core/records/horizon.ts):
//
// 1. Promised: new writes at or below it are rejected.
// 2. Sealed: so are *copies*, the records that repair brings from other replicas, unless their
//    sender has committed the horizon.
// 3. Committed: tombstones at or below it are *hidden*, which means that they count as absent.

import type { KeyHash } from '../../core/cluster/key-groups.js';
import { invariant } from '../../core/invariant.js';
import {
  compareHorizons,
  HORIZON_STATE_BYTES,
  isAtOrBelow,
  isHidden,
  isInOrder,
  NO_HORIZONS,
  readHorizons,
  refusesCopy,
  writeHorizons,
  type HorizonState,
} from '../../core/records/horizon.js';
import { partitionOf, PARTITIONS } from '../../core/cluster/placement.js';
import { readWallMs } from '../../core/records/version.js';
import type { ApplyCall, ReplicaFailure } from '../../io/messages/peer.js';
import { readCursorPages, StoreError, type Store } from '../../io/ports/store.js';
import { refused } from '../failure.js';
import { ALL_HORIZONS, horizonKey } from './layout.js';
import { seal as addChecksum, unseal as verifyChecksum } from './meta.js';

const WRITE_BELOW_HORIZON = refused(
  'REFUSED',
  'the write came too late: the replica no longer accepts writes as old as this one',
);
const COPY_BELOW_HORIZON = refused(
  'REFUSED',
  'the copy is below a tombstone GC horizon that its sender has not committed',
);

/** Holds the horizons of all partitions. A horizon is enforced even before it is on disk. */
export class HorizonTable {
  readonly #states: HorizonState[];
  /**
   * Each partition's number of changes to records at or below the promised horizon. The replicas
   * are compared between promising and sealing a horizon. That comparison is valid only if the
   * count has not changed since the promise.
   */
  readonly #changeCounts: number[];
  /** For each partition, the value that `commits` had when its horizon was last committed. */
  readonly #lastCommitNumbers = new Float64Array(PARTITIONS);
  /**
   * How many horizons have been committed since the start, in all partitions. A read notes this
   * number, and later asks {@link isCommittedSince} whether a horizon has moved in the meantime.
   */
  commits = 0;

  /**
   * - `states`: the initial horizons, by partition.
   * - `firstCount`: the initial change count. It is random at every start, so that the counts of
   *   different runs differ.
   * - `maxPlausibleWallMs`: returns the latest wall time that any correct clock can have put in a
   *   version.
   */
  constructor(
    states: readonly HorizonState[] = [],
    firstCount = 0,
    private readonly maxPlausibleWallMs: () => number = () => Infinity,
  ) {
    this.#states = Array.from({ length: PARTITIONS }, (_, index) => states[index] ?? NO_HORIZONS);
    this.#changeCounts = Array.from({ length: PARTITIONS }, () => firstCount);
  }

  of(partition: number): HorizonState {
    return this.#states[partition] as HorizonState;
  }

  /** Returns whether the partition has committed a horizon since {@link commits} had this value. */
  isCommittedSince(partition: number, commits: number): boolean {
    return (this.#lastCommitNumbers[partition] as number) > commits;
  }

  set(partition: number, state: HorizonState): void {
    // A horizon that was committed but not promised would hide deletes while older writes are still
    // accepted.
    invariant(isInOrder(state), 'a tombstone GC horizon was to skip a step');
    // Only a replica that is being rebuilt resets its horizons, to NO_HORIZONS.
    invariant(
      state === NO_HORIZONS || compareHorizons(state.committed, this.of(partition).committed) >= 0,
      'a committed tombstone GC horizon would go back',
    );
    invariant(
      state === NO_HORIZONS || compareHorizons(state.promised, this.of(partition).promised) >= 0,
      'a promised tombstone GC horizon would go back',
    );
    if (this.of(partition).committed !== state.committed) {
      this.commits += 1;
      this.#lastCommitNumbers[partition] = this.commits;
    }
    this.#states[partition] = state;
  }

  changeCount(partition: number): number {
    return this.#changeCounts[partition] as number;
  }

  /** Records a change at or below the promised horizon, which invalidates earlier comparisons. */
  countChange(partition: number): void {
    this.#changeCounts[partition] = this.changeCount(partition) + 1;
  }

  /** Returns a rejection if the partition's horizons forbid the write. */
  check(call: ApplyCall): ReplicaFailure | undefined {
    const state = this.of(partitionOf(call.keyHash));
    if (state === NO_HORIZONS) return undefined;
    if (call.source === 'copy') {
      // `call.horizon` is the horizon that the copy's sender had committed when it read the record.
      return refusesCopy(state, call.record, call.horizon) ? COPY_BELOW_HORIZON : undefined;
    }
    if (!isAtOrBelow(call.record, state.promised)) return undefined;
    // The write is rejected. Including `promised` tells the coordinator to retry it as a Paxos
    // round with a ballot above the horizon. That is right in two cases:
    // - The write is a Paxos accept, which only needs a higher ballot.
    // - A wrong clock has pushed the horizon into the future, so the write is not really late.
    const mayRetryWithPaxos =
      call.source !== 'write' || readWallMs(state.promised, 0) > this.maxPlausibleWallMs();
    return mayRetryWithPaxos
      ? { ...WRITE_BELOW_HORIZON, promised: state.promised }
      : WRITE_BELOW_HORIZON;
  }

  /**
   * Whether the committed horizon hides this record, so that it counts as absent. The whole record
   * may be passed in place of its extended header.
   */
  hides(keyHash: KeyHash, extendedHeader: Uint8Array): boolean {
    const state = this.of(partitionOf(keyHash));
    return state !== NO_HORIZONS && isHidden(extendedHeader, state.committed);
  }

  /** Call this when the call's record is about to be written, to keep the count up to date. */
  onWriteAccepted(call: ApplyCall): void {
    const partition = partitionOf(call.keyHash);
    const state = this.of(partition);
    if (state !== NO_HORIZONS && isAtOrBelow(call.record, state.promised))
      this.countChange(partition);
  }
}

/** Reads the horizons from disk. Rejects with a 'corrupt' StoreError if one fails its checksum. */
export async function loadHorizons(store: Store): Promise<HorizonState[]> {
  const states = Array.from({ length: PARTITIONS }, () => NO_HORIZONS);
  for await (const entries of readCursorPages(store.cursor(ALL_HORIZONS), PARTITIONS)) {
    for (const [key, stored] of entries) {
      // The partition is the last byte of the key.
      const partition = key.at(-1) as number;
      const bytes = verifyChecksum(key, stored);
      if (bytes?.length !== HORIZON_STATE_BYTES) throw checksumError(partition);
      states[partition] = readHorizons(bytes, 0);
    }
  }
  return states;
}

function checksumError(partition: number): StoreError {
  const what = `the tombstone GC horizons of partition ${partition} fail their checksum`;
  return new StoreError('corrupt', what);
}

/** Encodes a partition's horizons, with a checksum, as they are stored on disk. */
export function encodeHorizonEntry(partition: number, state: HorizonState): Uint8Array {
  const bytes = Buffer.allocUnsafe(HORIZON_STATE_BYTES);
  writeHorizons(state, bytes, 0);
  return addChecksum(horizonKey(partition), bytes);
}
