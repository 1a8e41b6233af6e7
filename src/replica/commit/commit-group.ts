// One batch of writes ("calls") that share a disk sync.

import { invariant } from '../../core/invariant.js';
import type {
  ApplyCall,
  ApplyResponse,
  PrepareCall,
  ReplicaFailure,
} from '../../io/messages/peer.js';
import type { StoreSpace } from '../../io/ports/store.js';
import { APPLIED, buildApplyResponse, applyRecord, type CheckGuard } from './apply.js';
import type { GroupKeyState } from './group-key-state.js';
import { assertMayStore } from './invariants.js';
import type { CommittingKeys, KnownRecords } from './known-records.js';
import { isKeyOf, recordKey } from '../store/layout.js';
import type { GuardDeps } from '../paxos/guards.js';
import type { Stage, StagedKey } from '../stages/stage.js';
import type { Stages } from '../stages/stages.js';

/** What the calls of a group commit are checked against. */
export interface CommitDeps extends GuardDeps {
  /** The replica's in-memory view of its records on disk. */
  readonly known: KnownRecords;
  /**
   * Revalidates a call after its wait in the queue. Returns a rejection if it is no longer valid.
   */
  readonly recheck: (call: ApplyCall | PrepareCall) => ReplicaFailure | undefined;
  /** Whether the cluster uses stages now. */
  readonly mayStage: () => boolean;
}

/** What the writes of a group are checked against, besides the keys' records. */
export interface WriteRules extends Pick<GuardDeps, 'horizons' | 'promises'> {
  readonly space?: StoreSpace | undefined;
  readonly checkGuard?: CheckGuard;
  readonly stages?: Stages;
  /** Takes over a call whose key is staged. The group does not respond to it. */
  readonly defer?: (stage: Stage, call: ApplyCall, slot: number) => void;
}

/** Decides the calls of staged commits (stage-group.ts). */
export interface StageRules {
  vote(call: ApplyCall): ReplicaFailure | undefined;
  release(call: ApplyCall): ReplicaFailure | undefined;
  drop(call: ApplyCall): void;
}

/** The writes of one group commit, and their keys. */
export class CommitGroup implements CommittingKeys {
  readonly #calls: ApplyCall[] = [];
  /** For each call, the number that its caller uses to match the response. */
  readonly #slots: number[] = [];
  /** The state of each call's key. Calls for the same key share one object. */
  readonly #keyStates: GroupKeyState[] = [];
  /** A chained hash table of the keys, by the low hash bits. A Map would be resized as it fills. */
  readonly #chains: (GroupKeyState | undefined)[] = [];
  /** The rejections from {@link decide}, by call index. There are almost never any. */
  #refusalsByIndex: Map<number, ReplicaFailure | 'waits'> | undefined;
  readonly #winners: GroupKeyState[] = [];
  /** The records that the group's releases have taken from their stages. */
  readonly #released: StagedKey[] = [];

  /** The number of calls only sizes the hash table. More calls may be added. */
  constructor(
    calls: number,
    private readonly rules: WriteRules,
  ) {
    const chainCount = ceilPowerOfTwo(calls);
    for (let i = 0; i < chainCount; i++) this.#chains.push(undefined);
  }

  /**
   * Adds a call. For the first call on a key, returns the key's new state, and the caller must then
   * look up the key's stored record. For further calls on that key, returns undefined.
   */
  add(call: ApplyCall, slot: number): GroupKeyState | undefined {
    const added = this.addKey(call);
    this.#calls.push(call);
    this.#slots.push(slot);
    this.#keyStates.push(added ?? (this.find(call.key, call.keyHash) as GroupKeyState));
    return added;
  }

  /** Like {@link add}, for a key of a stage, which has no call of its own. */
  addKey({ key, keyHash }: ApplyCall): GroupKeyState | undefined {
    const chainIndex = this.#chainIndexOf(keyHash);
    const next = this.#chains[chainIndex];
    if (find(next, keyHash, key) !== undefined) return undefined;
    return (this.#chains[chainIndex] = {
      key,
      storeKey: recordKey(key),
      keyHash,
      next,
      stored: undefined,
      failure: undefined,
      winner: undefined,
      lockAgeMs: undefined,
    });
  }

  hasKeyHash(keyHash: number): boolean {
    let keyState = this.#chains[this.#chainIndexOf(keyHash)];
    while (keyState !== undefined && keyState.keyHash !== keyHash) keyState = keyState.next;
    return keyState !== undefined;
  }

  /** Returns the key's state if the group has a write for it. */
  find(key: Uint8Array, keyHash: number): GroupKeyState | undefined {
    return find(this.#chains[this.#chainIndexOf(keyHash)], keyHash, key);
  }

  /** Applies the calls in order, in memory, and returns the keys that have a winner to write. */
  decide(staging?: StageRules): GroupKeyState[] {
    for (let i = 0; i < this.#calls.length; i++) {
      const keyState = this.#keyStates[i] as GroupKeyState;
      if (keyState.failure !== undefined) continue;
      const call = this.#calls[i] as ApplyCall;
      let refusal: ReplicaFailure | 'waits' | undefined;
      if (call.source === 'stage') refusal = (staging as StageRules).vote(call);
      else if (call.source === 'drop') (staging as StageRules).drop(call);
      else refusal = this.#applyCall(keyState, call, this.#slots[i] as number);
      if (call.source === 'release') refusal ??= (staging as StageRules).release(call);
      if (refusal !== undefined) (this.#refusalsByIndex ??= new Map()).set(i, refusal);
    }
    return this.#winners;
  }

  /** Applies a record of a committed stage, for which the vote has reserved disk space. */
  applyReleased(write: StagedKey): ReplicaFailure | undefined {
    invariant(write.stage.isCommitted, 'an uncommitted value would be stored');
    const keyState = this.find(write.key, write.keyHash) as GroupKeyState;
    const outcome = keyState.failure ?? this.#apply(keyState, write, undefined, false);
    if (typeof outcome === 'object') return outcome;
    this.#released.push(write);
    return undefined;
  }

  #applyCall(
    keyState: GroupKeyState,
    call: ApplyCall,
    slot: number,
  ): ReplicaFailure | 'waits' | undefined {
    const { promises, space, stages, defer } = this.rules;
    const lock = stages?.findLock(call);
    // A rebuild stores whatever its sources have.
    const isStaged = lock !== undefined && promises.isEnforced(call.keyHash);
    const outcome = this.#apply(keyState, call, space, isStaged);
    invariant(!isStaged || outcome !== 'taken', 'a staged key would change before its release');
    if (outcome === 'waits') defer?.(lock as Stage, call, slot);
    return outcome === 'taken' || outcome === 'kept' ? undefined : outcome;
  }

  #apply(
    keyState: GroupKeyState,
    call: ApplyCall,
    space: StoreSpace | undefined,
    isStaged: boolean,
  ): ReturnType<typeof applyRecord> {
    const { horizons, promises, checkGuard } = this.rules;
    const { winner, stored } = keyState;
    const outcome = applyRecord(keyState, call, horizons, promises, space, checkGuard, isStaged);
    if (outcome !== 'taken') return outcome;
    assertMayStore(call, winner ?? stored, horizons, promises);
    if (winner === undefined) this.#winners.push(keyState);
    return outcome;
  }

  /** Returns the writes that {@link decide} has not rejected, whether their records won or lost. */
  accepted(): ApplyCall[] {
    return this.#calls
      .filter((call, index) => storesRecord(call) && this.#refusalOf(index) === undefined)
      .concat(this.#released);
  }

  /**
   * Responds to all calls once the winning records are on disk. Returns how many records were
   * stored (`applied`), and how many lost to an equal or newer one (`kept`).
   */
  respond(): { readonly applied: number; readonly kept: number } {
    let applied = this.#released.length;
    let kept = 0;
    for (let i = 0; i < this.#calls.length; i++) {
      const call = this.#calls[i] as ApplyCall;
      const keyState = this.#keyStates[i] as GroupKeyState;
      let response: ApplyResponse | 'waits' | undefined = this.#refusalOf(i);
      if (response === 'waits') continue;
      if (response === undefined && storesRecord(call)) {
        response = buildApplyResponse(keyState, call.record);
        if (response.kind === 'applied') applied += 1;
        else kept += 1;
      }
      call.onApplied(this.#slots[i] as number, response ?? APPLIED);
    }
    return { applied, kept };
  }

  /** Responds to all calls after a failed write, when the winning records may not be on disk. */
  respondWithFailure(failure: ReplicaFailure): void {
    for (let i = 0; i < this.#calls.length; i++) {
      const response = this.#refusalOf(i) ?? failure;
      if (response === 'waits') continue;
      (this.#calls[i] as ApplyCall).onApplied(this.#slots[i] as number, response);
    }
  }

  #chainIndexOf(keyHash: number): number {
    return keyHash & (this.#chains.length - 1);
  }

  /**
   * Returns the call's rejection, if any: either its key could not be looked up, or `decide`
   * rejected the call. A rejection stands even if the disk write fails later.
   */
  #refusalOf(index: number): ReplicaFailure | 'waits' | undefined {
    return (this.#keyStates[index] as GroupKeyState).failure ?? this.#refusalsByIndex?.get(index);
  }
}

function storesRecord({ source }: ApplyCall): boolean {
  return source !== 'stage' && source !== 'drop';
}

function find(
  chain: GroupKeyState | undefined,
  keyHash: number,
  key: Uint8Array,
): GroupKeyState | undefined {
  let keyState = chain;
  while (
    keyState !== undefined &&
    !(keyState.keyHash === keyHash && isKeyOf(keyState.storeKey, key))
  ) {
    keyState = keyState.next;
  }
  return keyState;
}

function ceilPowerOfTwo(atLeast: number): number {
  return 2 ** Math.ceil(Math.log2(Math.max(atLeast, 1)));
}
