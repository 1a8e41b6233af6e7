import type { Kv } from './kv.js';

/** The method of a Kv behind {@link forSteps}. */
export const FOR_STEPS = Symbol.for('quorate.forSteps');

/**
 * Returns a view of `kv` that keeps working while the connection closes, as do the views made from
 * it. Use it only within `Connection.call`, which refuses new calls and makes `close` wait.
 */
export function forSteps<V>(kv: Kv<V>): Kv<V> {
  return (kv as Kv<V> & { [FOR_STEPS](): Kv<V> })[FOR_STEPS]();
}
