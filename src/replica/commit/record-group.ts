// The record writes that share one disk sync, and the state of their keys. A key's *winner* is its
// newest write in the group, provided that it is newer than the record on disk.

import type { KeyHash } from '../../core/cluster/key-groups.js';
import { isPlainRecord } from '../../core/records/record.js';
import { compareKeys } from '../../core/scans/key-range.js';
import type { ApplyCall, HashedKey, PrepareCall, ReplicaFailure } from '../../io/messages/peer.js';
import type { StoreSpace } from '../../io/ports/store.js';
import { buildApplyResponse, applyRecord, type CheckGuard } from './apply.js';
import type { GroupKeyState } from './group-key-state.js';
import { assertMayStore } from './invariants.js';
import type { CommittingKeys, KnownRecords } from './known-records.js';
import type { GuardDeps } from '../paxos/guards.js';
import type { Stage } from '../stages/stage.js';
import type { StageTable } from '../stages/stage-table.js';

/** What the calls of a group commit are checked against. */
export interface CommitDeps extends Omit<GuardDeps, 'hasStage'> {
  readonly nodeId: string;
  /** The replica's in-memory view of its records on disk. */
  readonly known: KnownRecords;
  /**
   * Revalidates a call after its wait in the queue. Returns a rejection if it is no longer valid.
   */
  readonly recheck: (call: ApplyCall | PrepareCall) => ReplicaFailure | undefined;
  /** Whether the cluster uses stages now. */
  readonly mayStage: () => boolean;
  /** Whether a version with this wall time may have reached the replica before its last start. */
  readonly mayPredateStart: (wallMs: number) => boolean;
}

/** What the writes of a group are checked against, besides the keys' records. */
export interface WriteRules extends Pick<GuardDeps, 'horizons' | 'promises'> {
  readonly space?: StoreSpace | undefined;
  readonly checkGuard: CheckGuard;
  readonly stages: StageTable;
  /** Takes over a call whose key a stage has locked. */
  readonly defer: (stage: Stage, call: ApplyCall, slot: number) => void;
}

/**
 * The writes of one group commit. group-commit.ts adds them, looks up their keys, calls `decide`,
 * syncs the winners, and calls `respond` or `respondWithFailure`.
 */
export class RecordGroup implements CommittingKeys {
  /** The state of each distinct key. Look up their stored records before calling {@link decide}. */
  readonly keys: GroupKeyState[] = [];
  /** The calls in order. A call that was passed to `rules.defer` is replaced with undefined. */
  readonly #calls: (ApplyCall | undefined)[] = [];
  /** For each call, the number that its caller uses to match the response. */
  readonly #slots: number[] = [];
  /** The state of each call's key. Calls for the same key share one object. */
  readonly #keyStates: GroupKeyState[] = [];
  /** A chained hash table of the keys, by the low hash bits. A Map would be resized as it fills. */
  readonly #chains: (GroupKeyState | undefined)[] = [];
  /** How many calls {@link decide} has accepted or rejected so far. */
  #decided = 0;
  /** The rejections from {@link decide}, by call index. There are almost never any. */
  #refusalsByIndex: Map<number, ReplicaFailure> | undefined;
  readonly #winners: GroupKeyState[] = [];
  /** The calls that {@link applyReleased} has accepted. */
  readonly #released: ApplyCall[] = [];

  /** `calls` is the expected number of calls, which sizes the hash table. It is not a limit. */
  constructor(
    calls: number,
    private readonly rules: WriteRules,
  ) {
    const chainCount = ceilPowerOfTwo(calls);
    for (let i = 0; i < chainCount; i++) this.#chains.push(undefined);
  }

  get length(): number {
    return this.#calls.length;
  }

  add(call: ApplyCall, slot: number): void {
    this.#calls.push(call);
    this.#slots.push(slot);
    this.#keyStates.push(this.addKey(call));
  }

  /** Adds a key unless the group has it, and returns its state. The key need not have a call. */
  addKey({ key, keyHash }: HashedKey): GroupKeyState {
    const chainIndex = this.#chainIndexOf(keyHash);
    const next = this.#chains[chainIndex];
    const existing = find(next, keyHash, key);
    if (existing !== undefined) return existing;
    const keyState: GroupKeyState = {
      key,
      keyHash,
      next,
      stored: undefined,
      failure: undefined,
      winner: undefined,
      lockAgeMs: undefined,
    };
    this.#chains[chainIndex] = keyState;
    this.keys.push(keyState);
    return keyState;
  }

  hasKeyHash(keyHash: KeyHash): boolean {
    let keyState = this.#chains[this.#chainIndexOf(keyHash)];
    while (keyState !== undefined && keyState.keyHash !== keyHash) keyState = keyState.next;
    return keyState !== undefined;
  }

  /** Returns the key's state if the group has a write for it. */
  find(key: Uint8Array, keyHash: KeyHash): GroupKeyState | undefined {
    return find(this.#chains[this.#chainIndexOf(keyHash)], keyHash, key);
  }

  /** Like {@link find}, for a key that has been added. */
  stateOf({ key, keyHash }: HashedKey): GroupKeyState {
    return this.find(key, keyHash) as GroupKeyState;
  }

  /**
   * Applies the undecided calls before index `end` in order, in memory. Returns the keys that have
   * a winner to write.
   */
  decide(end = this.#calls.length): GroupKeyState[] {
    for (; this.#decided < end; this.#decided++) this.#decideCall(this.#decided);
    return this.#winners;
  }

  /**
   * Applies one record of a committed stage. It needs no check for disk space, because the space
   * was reserved when the stage was stored.
   */
  applyReleased(call: ApplyCall): ReplicaFailure | undefined {
    const keyState = this.stateOf(call);
    const outcome =
      keyState.failure ?? this.#apply(keyState, call, /* space */ undefined, /* isLocked */ false);
    if (typeof outcome === 'object') return outcome;
    this.#released.push(call);
    return undefined;
  }

  #decideCall(index: number): void {
    const call = this.#calls[index] as ApplyCall;
    const keyState = this.#keyStates[index] as GroupKeyState;
    if (keyState.failure !== undefined) return;
    const { promises, space, stages, defer } = this.rules;
    const stage = stages.findLock(call);
    // A rebuild stores whatever its sources have, so it suspends both promises and locks.
    const isLocked = stage !== undefined && promises.isEnforced(call.keyHash);
    const outcome = this.#apply(keyState, call, space, isLocked);
    if (typeof outcome === 'object') (this.#refusalsByIndex ??= new Map()).set(index, outcome);
    else if (isLocked && outcome === 'waits') {
      this.#calls[index] = undefined;
      defer(stage, call, this.#slots[index] as number);
    }
  }

  /**
   * Returns 'taken' if the record becomes its key's winner, 'kept' if the current record stays,
   * 'waits' if the stage that locks the key must be released first, or else a rejection.
   */
  #apply(
    keyState: GroupKeyState,
    call: ApplyCall,
    space: StoreSpace | undefined,
    isLocked: boolean,
  ): ReturnType<typeof applyRecord> {
    const { horizons, promises, checkGuard, stages } = this.rules;
    const { winner, stored } = keyState;
    const outcome = applyRecord(keyState, call, horizons, promises, space, checkGuard, isLocked);
    if (outcome !== 'taken') return outcome;
    assertMayStore(call, winner ?? stored, horizons, promises, stages);
    if (winner === undefined) this.#winners.push(keyState);
    return outcome;
  }

  /**
   * Returns the writes that this replica acknowledges. A plain write counts even if it has lost, and
   * a round's record only if it is stored.
   */
  accepted(): ApplyCall[] {
    const counts = ({ record }: ApplyCall, index: number): boolean =>
      this.#refusalOf(index) === undefined &&
      (isPlainRecord(record) || this.#keyStates[index]?.winner === record);
    return this.#released.concat(
      this.#calls.flatMap((call, index) => (call && counts(call, index) ? call : [])),
    );
  }

  /**
   * Responds to all calls once the winning records are on disk. Returns how many records were
   * stored (`applied`), and how many lost to an equal or newer one (`kept`).
   */
  respond(): { readonly applied: number; readonly kept: number } {
    let applied = this.#released.length;
    let kept = 0;
    for (let i = 0; i < this.#calls.length; i++) {
      const call = this.#calls[i];
      if (call === undefined) continue;
      const keyState = this.#keyStates[i] as GroupKeyState;
      const response = this.#refusalOf(i) ?? buildApplyResponse(keyState, call.record);
      if (response.kind === 'applied') applied += 1;
      else if (response.kind === 'kept') kept += 1;
      call.onApplied(this.#slots[i] as number, response);
    }
    return { applied, kept };
  }

  /** Responds to all calls after a failed write, when the winning records may not be on disk. */
  respondWithFailure(failure: ReplicaFailure): void {
    for (let i = 0; i < this.#calls.length; i++)
      this.#calls[i]?.onApplied(this.#slots[i] as number, this.#refusalOf(i) ?? failure);
  }

  #chainIndexOf(keyHash: KeyHash): number {
    return keyHash & (this.#chains.length - 1);
  }

  /**
   * Returns the call's rejection, if any: either its key could not be looked up, or `decide`
   * rejected the call. A rejection stands even if the disk write fails later.
   */
  #refusalOf(index: number): ReplicaFailure | undefined {
    return (this.#keyStates[index] as GroupKeyState).failure ?? this.#refusalsByIndex?.get(index);
  }
}

function find(
  chain: GroupKeyState | undefined,
  keyHash: KeyHash,
  key: Uint8Array,
): GroupKeyState | undefined {
  for (let state = chain; state !== undefined; state = state.next) {
    // Fast path: a stage's keys are looked up several times, mostly with the same array object.
    if (state.key === key) return state;
    if (state.keyHash === keyHash && compareKeys(state.key, key) === 0) return state;
  }
  return undefined;
}

function ceilPowerOfTwo(atLeast: number): number {
  return 2 ** Math.ceil(Math.log2(Math.max(atLeast, 1)));
}
