import { encodeVersion, VERSION_BYTES, type Version } from '../records/version.js';

// The messages with which the SDK waits in a node's queue for a lock. They reuse the watch RPC: the
// waiter requests the changes of the lock's key, and sends a *ticket* in place of the resume token.
// The response has no entries, and its token says whether it is the waiter's *turn*.

/** The first byte of a ticket. Scan tokens use format 1, and watch tokens format 2. */
const FORMAT = 3;
const HANDED_OVER = 1;
const HAS_WAITED = 2;
const HAS_OTHER_WAITERS = 4;

/** Tells a waiter that it may try to acquire the lock now. */
export interface LockTurn {
  /**
   * Whether the lock's key has a value, probably the marker that a holder leaves when it hands the
   * lock to the next waiter. Otherwise the key is absent. This tells the waiter what its
   * compare-and-set should expect.
   */
  readonly isHandedOver: boolean;
  /** Whether this waiter had to wait in the queue. */
  readonly hasWaited: boolean;
  /** Whether other waiters are queued behind this one. */
  readonly hasOtherWaiters: boolean;
}

/** Encodes a ticket. Tickets sort bytewise by `since`, the time at which the wait began. */
export function encodeTicket(since: Version): Uint8Array {
  return Uint8Array.of(FORMAT, ...encodeVersion(since));
}

export function isTicket(token: Uint8Array): boolean {
  return token[0] === FORMAT && token.length === 1 + VERSION_BYTES;
}

/**
 * Encodes the response. An undefined turn is encoded as no bytes, and tells the waiter to poll
 * again.
 */
export function encodeTurn(turn: LockTurn | undefined): Uint8Array {
  if (turn === undefined) return Uint8Array.of();
  const { isHandedOver, hasWaited, hasOtherWaiters } = turn;
  return Uint8Array.of(
    (isHandedOver ? HANDED_OVER : 0) |
      (hasWaited ? HAS_WAITED : 0) |
      (hasOtherWaiters ? HAS_OTHER_WAITERS : 0),
  );
}

export function decodeTurn([flags]: Uint8Array): LockTurn | undefined {
  if (flags === undefined) return undefined;
  return {
    isHandedOver: (flags & HANDED_OVER) !== 0,
    hasWaited: (flags & HAS_WAITED) !== 0,
    hasOtherWaiters: (flags & HAS_OTHER_WAITERS) !== 0,
  };
}
