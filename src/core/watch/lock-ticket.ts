import { encodeVersion, VERSION_BYTES, type Version } from '../records/version.js';

// Waiting in the queue of a lock is a request for changes of its key, with a ticket as the token.
// The page has no entries, and its token is the answer.

/** Tokens of scans have format 1, and those of watches 2. */
const FORMAT = 3;
const PASSED = 1;
const HAS_WAITED = 2;
const OTHERS_WAIT = 4;

/** A waiter may try to take the lock now. */
export interface Turn {
  /** The key has a record, probably that of a lock which was passed on. Otherwise it is absent. */
  readonly isPassed: boolean;
  readonly hasWaited: boolean;
  readonly othersWait: boolean;
}

/** Tickets sort as bytes by `since`, the time at which the wait began. */
export function encodeTicket(since: Version): Uint8Array {
  return Uint8Array.of(FORMAT, ...encodeVersion(since));
}

export function isTicket(token: Uint8Array): boolean {
  return token[0] === FORMAT && token.length === 1 + VERSION_BYTES;
}

/** Without a turn the waiter is to ask again. */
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
