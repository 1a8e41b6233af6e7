import type { KeyHash } from '../../core/cluster/key-groups.js';
import type { ReplicaFailure } from '../../io/messages/peer.js';

/**
 * The working state of one key during a group commit (group-commit.ts): the record that is on disk,
 * and the new record that will replace it. All writes to the key in the group share this object.
 */
export interface GroupKeyState {
  readonly key: Uint8Array;
  readonly keyHash: KeyHash;
  /** The next key in the same chain of the group's hash table. */
  readonly next: GroupKeyState | undefined;
  /**
   * The record on disk, or only its header (digest, flags and version); undefined if there is none.
   */
  stored: Uint8Array | undefined;
  /**
   * The size of the record on disk. Set if a large record was read, and `stored` is only its
   * header.
   */
  storedBytes?: number;
  /** Set if the record on disk cannot be read. All calls for the key then get this response. */
  failure: ReplicaFailure | undefined;
  /** The record from this group that will be written. Undefined until one wins over `stored`. */
  winner: Uint8Array | undefined;
  /**
   * If `winner` is the value of an SDK lock, the time since that lock last changed on this replica.
   * It is set after the sync, and returned in the response to the write.
   */
  lockAgeMs?: number | undefined;
}
