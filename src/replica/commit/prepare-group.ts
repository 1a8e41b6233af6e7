import { isHidden } from '../../core/records/horizon.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { haveSameHeader } from '../../core/records/record.js';
import { isDecisionKey, readTransactionId } from '../../core/transactions/decision.js';
import type { PrepareResponse, PrepareCall, ReplicaFailure } from '../../io/messages/peer.js';
import { StoreError, type Store } from '../../io/ports/store.js';
import type { RecordGroup, CommitDeps } from './record-group.js';
import { CORRUPT, describeStoreError, DEADLINE_PASSED, refused } from '../failure.js';
import { assertPromised } from './invariants.js';
import type { KnownRecords } from './known-records.js';
import { copyOfVersion } from '../paxos/promised-ballots.js';
import type { Stage } from '../stages/stage.js';
import { recordKey } from '../store/layout.js';
import { lookUp, type Lookup } from '../store/lookup.js';

/** A sentinel for a record that is corrupt on disk. */
const DAMAGED = new Uint8Array(0);

/**
 * The Paxos prepare calls that share one disk sync. ./group-commit.ts calls `lookUp` and `decide`,
 * syncs the batch, and then calls `respond` or `respondWithFailure`.
 *
 * Prepares are decided after the batch's writes. The response to a prepare therefore has the record
 * that is on disk after the batch. All later writes are checked against the new promise.
 *
 * A call's `known` field is the header (checksum, version and flags) of a record that the
 * coordinator already has. If that record is still current, it is neither read nor sent.
 */
export class PrepareGroup {
  /**
   * For each call, what the lookup found: the record on disk, `call.known`, undefined for no
   * record, DAMAGED, or the StoreError of a failed read.
   */
  readonly #found: Lookup[] = [];
  /** For each call, its response, or 'waits' if it was handed to `defer`. */
  readonly #responses: (PrepareResponse | 'waits')[] = [];

  // The arrays are parallel, so that nothing is allocated per call.
  readonly #calls: PrepareCall[] = [];
  /** For each call, the number by which its caller matches the response. */
  readonly #slots: number[] = [];

  /**
   * `defer` takes over a call whose key is locked by a stage. The group does not respond to such a
   * call.
   */
  constructor(private readonly defer: (stage: Stage, call: PrepareCall, slot: number) => void) {}

  get length(): number {
    return this.#calls.length;
  }

  add(call: PrepareCall, slot: number): void {
    this.#calls.push(call);
    this.#slots.push(slot);
  }

  /**
   * Looks up each key's current record. It asks `knownRecords`, the in-memory key index and record
   * cache, and reads the remaining keys from disk. No batch may be in flight.
   */
  async lookUp(store: Store, knownRecords: KnownRecords): Promise<void> {
    const keysToRead: Uint8Array[] = [];
    const callIndexes: number[] = [];
    for (let i = 0; i < this.#calls.length; i++) {
      const call = this.#calls[i] as PrepareCall;
      this.#found.push(undefined);
      if (!knownRecords.mayHave(call.key)) continue;
      if (knownRecords.isOnDisk(call.key, call.known)) {
        this.#found[i] = call.known;
        continue;
      }
      const cached = knownRecords.record(call.key, call.keyHash);
      if (cached !== undefined) this.#found[i] = Buffer.from(cached);
      else {
        keysToRead.push(recordKey(call.key));
        callIndexes.push(i);
      }
    }
    if (keysToRead.length === 0) return;
    const diskResults = await lookUp(store, keysToRead);
    for (const [position, found] of diskResults.entries()) {
      const index = callIndexes[position] as number;
      const { key, keyHash } = this.#calls[index] as PrepareCall;
      // `verifyRead` checks the checksum, and that the result agrees with the in-memory key index.
      const isValid =
        found instanceof StoreError ||
        knownRecords.verifyRead(key, keyHash, found, knownRecords.changeSeq);
      this.#found[index] = isValid ? found : DAMAGED;
    }
  }

  /** Promises or rejects each ballot. Call this after the writes of the batch have been decided. */
  decide(nowMs: number, writes: RecordGroup, deps: CommitDeps): void {
    const { known: knownRecords, recheck } = deps;
    for (let i = 0; i < this.#calls.length; i++) {
      const call = this.#calls[i] as PrepareCall;
      const lockingStage = knownRecords.stages.findLock(call);
      if (lockingStage !== undefined && call.deadlineMs > nowMs) {
        this.defer(lockingStage, call, this.#slots[i] as number);
        this.#responses.push('waits');
        continue;
      }
      // `recheck` rejects a call if the member list has changed while it was queued.
      const response =
        call.deadlineMs <= nowMs
          ? DEADLINE_PASSED
          : (recheck(call) ?? this.#decideCall(call, this.#found[i], writes, deps));
      if (response.kind === 'promised') this.#trackLock(call, this.#found[i], knownRecords);
      this.#responses.push(response);
    }
  }

  /** Responds to all calls once the promises are on disk. */
  respond(): void {
    for (let i = 0; i < this.#calls.length; i++) {
      const call = this.#calls[i] as PrepareCall;
      const response = this.#responses[i] as PrepareResponse | 'waits';
      if (response !== 'waits') call.onPrepared(this.#slots[i] as number, response);
    }
  }

  /** Responds to all calls after a failed write, when the promises may not be on disk. */
  respondWithFailure(failure: ReplicaFailure): void {
    for (const [i, call] of this.#calls.entries()) {
      const response = this.#responses[i];
      if (response === 'waits') continue;
      const reported = response === undefined || response.kind === 'promised' ? failure : response;
      call.onPrepared(this.#slots[i] as number, reported);
    }
  }

  /**
   * Passes the record that the lookup found to `lockAges`, which tracks how long each client's lock
   * has been unchanged. This Paxos round may store the same lock again, which must not count as a
   * renewal.
   */
  #trackLock(call: PrepareCall, found: Lookup, { lockAges }: KnownRecords): void {
    const isOnlyHeader = found === call.known;
    if (found !== undefined && !isOnlyHeader && !(found instanceof StoreError)) {
      lockAges.onRead(call.key, found);
    }
  }

  #decideCall(
    call: PrepareCall,
    found: Lookup,
    writes: RecordGroup,
    { horizons, promises, known, mayPredateStart }: CommitDeps,
  ): PrepareResponse {
    // If this batch also writes the key, the winning write is its current record.
    const batchWrite = writes.find(call.key, call.keyHash);
    if (batchWrite?.failure !== undefined) return batchWrite.failure;
    const current = batchWrite?.winner ?? found;
    if (current instanceof StoreError) return refused('STORE_FAILED', describeStoreError(current));
    if (current === DAMAGED) return CORRUPT;
    // Once a horizon is `promised`, ballots must be above it. Once it is `committed`, tombstones
    // below it count as absent (`isHidden`). Empty means no horizon.
    const { promised, committed } = horizons.of(partitionOf(call.keyHash));
    // Unless it returns a rejection, this call makes the promise.
    const refusal = promises.prepare(call, current, promised);
    if (refusal !== undefined) return refusal;
    assertPromised(call, promises, known.stages);
    const horizon = committed.length === 0 ? undefined : committed;
    // If the key is a transaction's decision, the response reports this replica's vote in `staged`:
    // the version of its stage. `bindVote` makes the vote irrevocable, and returns false if it was
    // already withdrawn. Without a stage, `hasRestarted` reports whether the replica has restarted
    // since the transaction began, because the disk may then have lost a stage unnoticed.
    const stage = known.stages.find(call);
    const staged = stage?.bindVote() === true ? copyOfVersion(stage.record) : undefined;
    const lacksStage = stage === undefined && isDecisionKey(call.key);
    const hasRestarted =
      (lacksStage && mayPredateStart(readTransactionId(call.key).wallMs)) || undefined;
    if (current === undefined || isHidden(current, committed))
      return { kind: 'promised', horizon, staged, hasRestarted };
    return haveSameHeader(current, call.known)
      ? { kind: 'promised', header: call.known, horizon, staged, hasRestarted }
      : { kind: 'promised', record: current, horizon, staged, hasRestarted };
  }
}
