import { HashChains, type Chained } from '../core/hash-chains.js';

/** An accept that a replica has been sent and has not answered. */
export interface TrailingAccept extends Chained<TrailingAccept> {
  /** The reads that wait for the answer. Allocated on first use. */
  waiters: (() => void)[] | undefined;
}

/**
 * The accepts that one replica gets last, after a guard has held (core/paxos/guard.ts).
 *
 * The client may have its answer before this replica has the record. A read that followed at once
 * would find that the replicas differ, and would need a repair or a round. So it waits for the
 * accept instead, which takes one sync. This only saves time: reads are correct without it.
 */
export class TrailingAccepts {
  readonly #accepts = new HashChains<TrailingAccept>();

  add(keyHash: number): TrailingAccept {
    const accept = { keyHash, next: undefined, waiters: undefined };
    this.#accepts.add(accept);
    return accept;
  }

  /** The replica has answered, or the call has failed. */
  remove(accept: TrailingAccept): void {
    this.#accepts.delete(accept);
    if (accept.waiters !== undefined) for (const read of accept.waiters) read();
  }

  /** Returns an unanswered accept of a key with this hash, if there is one. */
  find(keyHash: number): TrailingAccept | undefined {
    if (this.#accepts.size === 0) return undefined;
    let accept = this.#accepts.chain(keyHash);
    while (accept !== undefined && accept.keyHash !== keyHash) accept = accept.next;
    return accept;
  }
}
