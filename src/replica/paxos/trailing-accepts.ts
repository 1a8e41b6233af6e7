import type { KeyHash } from '../../core/cluster/key-groups.js';
import { HashChains, type Chained } from '../../core/hash-chains.js';
import { isInRange, type RangeBounds } from '../../core/scans/key-range.js';

/** A Paxos accept that is in flight to a replica. */
export interface TrailingAccept extends Chained<TrailingAccept> {
  readonly key: Uint8Array;
  /** The reads to send once the replica has responded. Allocated on first use. */
  waiters: (() => void)[] | undefined;
}

/**
 * Tracks the Paxos accepts that one replica receives later than the others. To save a round trip,
 * some rounds send the record to the coordinator's nearest replicas only after another replica has
 * stored it (core/paxos/accept-guard.ts).
 *
 * The client may then get its response before this replica has the record. An immediate read would
 * need a repair or a Paxos round, or at LOCAL_QUORUM would miss the write. The read therefore waits
 * for the accept, which takes one disk sync, unless the accept becomes overdue. A read of a remote
 * replica waits at the coordinator, and a read of the local replica waits in ../reads/read-gate.ts.
 */
export class TrailingAccepts {
  /**
   * A hash table whose buckets are linked lists. `chain(hash)` returns the first entry of a bucket.
   */
  readonly #accepts = new HashChains<TrailingAccept>();

  add(key: Uint8Array, keyHash: KeyHash): TrailingAccept {
    const accept = { key, keyHash, next: undefined, waiters: undefined };
    this.#accepts.add(accept);
    return accept;
  }

  /** Removes an accept that has completed or failed, and sends the reads that waited for it. */
  remove(accept: TrailingAccept): void {
    this.#accepts.delete(accept);
    if (accept.waiters !== undefined) for (const read of accept.waiters) read();
  }

  listInRange(range: RangeBounds): TrailingAccept[] {
    if (this.#accepts.size === 0) return [];
    return [...this.#accepts].filter(({ key }) => isInRange(key, range));
  }

  /** Returns an accept in flight for a key with this hash, if there is one. */
  find(keyHash: KeyHash): TrailingAccept | undefined {
    if (this.#accepts.size === 0) return undefined;
    let accept = this.#accepts.chain(keyHash);
    while (accept !== undefined && accept.keyHash !== keyHash) accept = accept.next;
    return accept;
  }
}
