import type { ApplyCall, PrepareCall, ReplicaFailure } from '../../io/messages/peer.js';
import type { Space } from '../../io/ports/store.js';
import { answerTo, applyRecord, type CheckGuard } from './apply.js';
import type { HeldKey } from './held-key.js';
import type { HorizonTable } from '../tombstones/horizon-table.js';
import type { CommittingKeys, KnownRecords } from './known-records.js';
import { isKeyOf, recordKey } from '../store/layout.js';
import type { GuardParts } from '../paxos/guards.js';
import type { PromisedBallots } from '../paxos/promised-ballots.js';

/** What the calls of a group commit are checked against. */
export interface CommitParts extends GuardParts {
  readonly known: KnownRecords;
  /** Why a call that has waited in the queue is refused now. */
  readonly recheck: (call: ApplyCall | PrepareCall) => ReplicaFailure | undefined;
}

/** The writes of one group commit, and their keys. */
export class CommitGroup implements CommittingKeys {
  readonly #calls: ApplyCall[] = [];
  readonly #slots: number[] = [];
  /** The key of each call. Calls for the same key share it. */
  readonly #held: HeldKey[] = [];
  /** A hash table by the lowest bits of the key hash. A Map would be resized while it fills. */
  readonly #chains: (HeldKey | undefined)[] = [];
  /** By index, the calls that a horizon or a promise refuses. Nearly always there are none. */
  #refused: Map<number, ReplicaFailure> | undefined;

  /** `calls`: about how many there will be. */
  constructor(calls: number) {
    const chains = powerOfTwoFrom(calls);
    for (let i = 0; i < chains; i++) this.#chains.push(undefined);
  }

  /** Adds a call. Returns its key if it is new in the group: the caller must look that up. */
  add(call: ApplyCall, slot: number): HeldKey | undefined {
    const chain = this.#chainOf(call.keyHash);
    const next = this.#chains[chain];
    const known = find(next, call.keyHash, call.key);
    const held = known ?? {
      key: call.key,
      storeKey: recordKey(call.key),
      keyHash: call.keyHash,
      next,
      stored: undefined,
      failure: undefined,
      winner: undefined,
      lockAgeMs: undefined,
    };
    if (known === undefined) this.#chains[chain] = held;
    this.#calls.push(call);
    this.#slots.push(slot);
    this.#held.push(held);
    return known === undefined ? held : undefined;
  }

  mentions(keyHash: number): boolean {
    let held = this.#chains[this.#chainOf(keyHash)];
    while (held !== undefined && held.keyHash !== keyHash) held = held.next;
    return held !== undefined;
  }

  /** Returns the key if the group has a write for it. */
  find(key: Uint8Array, keyHash: number): HeldKey | undefined {
    return find(this.#chains[this.#chainOf(keyHash)], keyHash, key);
  }

  /** Applies the calls in their order. Returns the keys whose record must be written. */
  decide(
    horizons: HorizonTable,
    promises: PromisedBallots,
    space?: Space,
    checkGuard?: CheckGuard,
  ): HeldKey[] {
    const winners: HeldKey[] = [];
    for (let i = 0; i < this.#calls.length; i++) {
      const held = this.#held[i] as HeldKey;
      if (held.failure !== undefined) continue;
      const first = held.winner === undefined;
      const call = this.#calls[i] as ApplyCall;
      const decided = applyRecord(held, call, horizons, promises, space, checkGuard);
      if (decided === 'taken') {
        if (first) winners.push(held);
      } else if (decided !== 'kept') {
        this.#refused ??= new Map();
        this.#refused.set(i, decided);
      }
    }
    return winners;
  }

  /** The calls that {@link decide} has not refused, whether they have won or not. */
  accepted(): ApplyCall[] {
    return this.#calls.filter((_, index) => this.#refusalOf(index) === undefined);
  }

  /** The winners are on disk. */
  answer(): { readonly applied: number; readonly kept: number } {
    let applied = 0;
    let kept = 0;
    for (let i = 0; i < this.#calls.length; i++) {
      const call = this.#calls[i] as ApplyCall;
      const held = this.#held[i] as HeldKey;
      const answer = this.#refusalOf(i) ?? answerTo(held, call.record);
      if (answer.kind === 'applied') applied += 1;
      else if (answer.kind === 'kept') kept += 1;
      call.onApplied(this.#slots[i] as number, answer);
    }
    return { applied, kept };
  }

  /** The winners may not be on disk. */
  answerFailure(failure: ReplicaFailure): void {
    for (let i = 0; i < this.#calls.length; i++) {
      const answer = this.#refusalOf(i) ?? failure;
      (this.#calls[i] as ApplyCall).onApplied(this.#slots[i] as number, answer);
    }
  }

  #chainOf(keyHash: number): number {
    return keyHash & (this.#chains.length - 1);
  }

  /** Why the call is refused, whether the commit succeeds or not. */
  #refusalOf(index: number): ReplicaFailure | undefined {
    return (this.#held[index] as HeldKey).failure ?? this.#refused?.get(index);
  }
}

function find(chain: HeldKey | undefined, keyHash: number, key: Uint8Array): HeldKey | undefined {
  let held = chain;
  while (held !== undefined && !(held.keyHash === keyHash && isKeyOf(held.storeKey, key))) {
    held = held.next;
  }
  return held;
}

function powerOfTwoFrom(atLeast: number): number {
  return 2 ** Math.ceil(Math.log2(Math.max(atLeast, 1)));
}
