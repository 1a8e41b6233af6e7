import { encodeVersion, VERSION_BYTES, type Version } from '../records/version.js';

// The messages with which the SDK waits in a node's queue for a lock. They reuse the watch RPC: the
// waiter requests the changes of the lock's key, and sends a *ticket* in place of the resume token.
// The response has no entries, and its token says whether it is the waiter's *turn*.

/** The first byte of a ticket. Scan tokens use format 1, and watch tokens format 2. */
const FORMAT = 3;
const PASSED = 1;
const HAS_WAITED = 2;
const OTHERS_WAIT = 4;

/** Tells a waiter that it may try to acquire the lock now. */
export interface Turn {
  /**
   * Whether the key has a record, probably of a lock that its holder handed over. Otherwise the key
   * is absent.
   */
  readonly isPassed: boolean;
  /** Whether this waiter had to wait in the queue. */
  readonly hasWaited: boolean;
  /** Whether other waiters are queued behind this one. */
  readonly othersWait: boolean;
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
export function encodeTurn(turn: Turn | undefined): Uint8Array {
  if (turn === undefined) return Uint8Array.of();
  const { isPassed, hasWaited, othersWait } = turn;
  return Uint8Array.of(
    (isPassed ? PASSED : 0) | (hasWaited ? HAS_WAITED : 0) | (othersWait ? OTHERS_WAIT : 0),
  );
}

export function decodeTurn([flags]: Uint8Array): Turn | undefined {
  if (flags === undefined) return undefined;
  return {
    isPassed: (flags & PASSED) !== 0,
    hasWaited: (flags & HAS_WAITED) !== 0,
    othersWait: (flags & OTHERS_WAIT) !== 0,
  };
}
