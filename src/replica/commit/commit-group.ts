// One batch of writes ("calls") that share a disk sync.

import type { ApplyCall, PrepareCall, ReplicaFailure } from '../../io/messages/peer.js';
import type { StoreSpace } from '../../io/ports/store.js';
import { buildApplyResponse, applyRecord, type CheckGuard } from './apply.js';
import type { GroupKeyState } from './group-key-state.js';
import type { HorizonTable } from '../store/horizon-table.js';
import { assertMayStore } from './invariants.js';
import type { CommittingKeys, KnownRecords } from './known-records.js';
import { isKeyOf, recordKey } from '../store/layout.js';
import type { GuardDeps } from '../paxos/guards.js';
import type { PromisedBallots } from '../paxos/promised-ballots.js';

/** What the calls of a group commit are checked against. */
export interface CommitDeps extends GuardDeps {
  /** The replica's in-memory view of its records on disk. */
  readonly known: KnownRecords;
  /**
   * Revalidates a call after its wait in the queue. Returns a rejection if it is no longer valid.
   */
  readonly recheck: (call: ApplyCall | PrepareCall) => ReplicaFailure | undefined;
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
  #refusalsByIndex: Map<number, ReplicaFailure> | undefined;

  /** The number of calls only sizes the hash table. More calls may be added. */
  constructor(calls: number) {
    const chainCount = ceilPowerOfTwo(calls);
    for (let i = 0; i < chainCount; i++) this.#chains.push(undefined);
  }

  /**
   * Adds a call. For the first call on a key, returns the key's new state, and the caller must then
   * look up the key's stored record. For further calls on that key, returns undefined.
   */
  add(call: ApplyCall, slot: number): GroupKeyState | undefined {
    const chainIndex = this.#chainIndexOf(call.keyHash);
    const next = this.#chains[chainIndex];
    const existing = find(next, call.keyHash, call.key);
    const keyState = existing ?? {
      key: call.key,
      storeKey: recordKey(call.key),
      keyHash: call.keyHash,
      next,
      stored: undefined,
      failure: undefined,
      winner: undefined,
      lockAgeMs: undefined,
    };
    if (existing === undefined) this.#chains[chainIndex] = keyState;
    this.#calls.push(call);
    this.#slots.push(slot);
    this.#keyStates.push(keyState);
    return existing === undefined ? keyState : undefined;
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

  /**
   * Applies the calls in order, in memory, and returns the keys that have a winner to write. A call
   * can be rejected because of the tombstone GC `horizons`, the Paxos `promises` or the free disk
   * `space`. `checkGuard` checks the condition of a conditional Paxos accept.
   */
  decide(
    horizons: HorizonTable,
    promises: PromisedBallots,
    space?: StoreSpace,
    checkGuard?: CheckGuard,
  ): GroupKeyState[] {
    const winners: GroupKeyState[] = [];
    for (let i = 0; i < this.#calls.length; i++) {
      const keyState = this.#keyStates[i] as GroupKeyState;
      if (keyState.failure !== undefined) continue;
      const isFirstWinOfKey = keyState.winner === undefined;
      const call = this.#calls[i] as ApplyCall;
      const current = keyState.winner ?? keyState.stored;
      const outcome = applyRecord(keyState, call, horizons, promises, space, checkGuard);
      // 'taken': the call's record is the key's new winner. 'kept': the current record stays. Any
      // other outcome is a rejection.
      if (outcome === 'taken') {
        assertMayStore(call, current, horizons, promises);
        if (isFirstWinOfKey) winners.push(keyState);
      } else if (outcome !== 'kept') {
        this.#refusalsByIndex ??= new Map();
        this.#refusalsByIndex.set(i, outcome);
      }
    }
    return winners;
  }

  /** Returns the calls that {@link decide} has not rejected, whether their records won or lost. */
  accepted(): ApplyCall[] {
    return this.#calls.filter((_, index) => this.#refusalOf(index) === undefined);
  }

  /**
   * Responds to all calls once the winning records are on disk. Returns how many records were
   * stored (`applied`), and how many lost to an equal or newer one (`kept`).
   */
  respond(): { readonly applied: number; readonly kept: number } {
    let applied = 0;
    let kept = 0;
    for (let i = 0; i < this.#calls.length; i++) {
      const call = this.#calls[i] as ApplyCall;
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
    for (let i = 0; i < this.#calls.length; i++) {
      const response = this.#refusalOf(i) ?? failure;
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
  #refusalOf(index: number): ReplicaFailure | undefined {
    return (this.#keyStates[index] as GroupKeyState).failure ?? this.#refusalsByIndex?.get(index);
  }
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
