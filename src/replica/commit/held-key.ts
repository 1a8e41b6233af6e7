import type { ReplicaFailure } from '../../io/messages/peer.js';

/** A key in the group that is being committed: its record on disk, and the new one. */
export interface HeldKey {
  readonly key: Uint8Array;
  readonly storeKey: Buffer;
  readonly keyHash: number;
  /** The next key in the same chain of the group's hash table. */
  readonly next: HeldKey | undefined;
  /** The record on disk, or its header; undefined if there is none. */
  stored: Uint8Array | undefined;
  /** The size of the record on disk, if `stored` is the header of a large one that was just read. */
  storedBytes?: number;
  /** Set if the record on disk cannot be read. All calls for the key then get this answer. */
  failure: ReplicaFailure | undefined;
  /** The record of this group that will be on disk; undefined while none has won over `stored`. */
  winner: Uint8Array | undefined;
  /** Set once `winner` is on disk, if it is a lock: the age of its last change (lock-ages.ts). */
  lockAgeMs?: number | undefined;
}
