// Supports graceful shutdown for SDK calls that consist of several requests, such as adding a job
// to a queue. A closing connection rejects new requests, but a call that has already started must
// be able to send its remaining ones.

import type { Kv } from '../api/types/kv.js';

/** The key of the internal Kv method that implements {@link allowWhileClosing}. */
export const ALLOW_WHILE_CLOSING = Symbol.for('quorate.forSteps');

/**
 * Returns a view of `kv` that keeps working while the connection closes, as do views derived from
 * it. Use it only inside `Connection.call`, which rejects new calls during `close` and makes
 * `close` wait for running ones.
 */
export function allowWhileClosing<V>(kv: Kv<V>): Kv<V> {
  return (kv as Kv<V> & { [ALLOW_WHILE_CLOSING](): Kv<V> })[ALLOW_WHILE_CLOSING]();
}
