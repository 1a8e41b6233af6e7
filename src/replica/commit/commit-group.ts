// The state of one batch of writes while group-commit.ts processes it. The group commit calls `add`
// for each write, looks up the keys' current records, calls `decide`, syncs the winning records,
// and finally calls `respond` or `respondWithFailure`.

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
  readonly #held: HeldKey[] = [];
  /** A chained hash table of the keys, by the low hash bits. A Map would be resized as it fills. */
  readonly #chains: (HeldKey | undefined)[] = [];
  /** The rejections from {@link decide}, by call index. There are almost never any. */
  #refused: Map<number, ReplicaFailure> | undefined;

  /** `calls` is the expected number of calls, which sizes the hash table. */
  constructor(calls: number) {
    const chains = powerOfTwoFrom(calls);
    for (let i = 0; i < chains; i++) this.#chains.push(undefined);
  }

  /**
   * Adds a call. If its key is new to the group, returns the key's state, for which the caller must
   * look up the stored record.
   */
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

  /** Returns the key's state if the group has a write for it. */
  find(key: Uint8Array, keyHash: number): HeldKey | undefined {
    return find(this.#chains[this.#chainOf(keyHash)], keyHash, key);
  }

  /** Applies the calls in order, in memory. Returns the keys that have a new record to write. */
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

  /** Returns the calls that {@link decide} has not rejected, whether their records won or lost. */
  accepted(): ApplyCall[] {
    return this.#calls.filter((_, index) => this.#refusalOf(index) === undefined);
  }

  /**
   * Responds to all calls once the winning records are on disk. Returns how many records were
   * stored (`applied`), and how many lost to an equal or newer one (`kept`).
   */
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

  /** Responds to all calls after a failed write, when the winning records may not be on disk. */
  answerFailure(failure: ReplicaFailure): void {
    for (let i = 0; i < this.#calls.length; i++) {
      const answer = this.#refusalOf(i) ?? failure;
      (this.#calls[i] as ApplyCall).onApplied(this.#slots[i] as number, answer);
    }
  }

  #chainOf(keyHash: number): number {
    return keyHash & (this.#chains.length - 1);
  }

  /**
   * Returns the call's rejection, if it has one that applies whether or not the commit succeeds.
   */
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
