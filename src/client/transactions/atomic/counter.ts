// Implements `kv.counter`: a linearizable integer counter that is stored in one key.

import { decodeCount, encodeCount } from '../../../core/paxos/addition.js';
import { invalidArgument, KvError } from '../../../core/errors.js';
import type { Codec } from '../../api/codecs/codec.js';
import type { Kv } from '../../api/types/kv.js';
import type { AtomicOptions, Counter } from '../../api/types/linearizable.js';
import { checkInteger, type RequestPlan } from '../../requests/request-plan.js';
import { checkOptions, KNOWN_OPTIONS, reportUnknown } from '../../api/unknown-options.js';
import { transactorOf } from '../inserts.js';
import type { Addition } from './addition.js';
import { updateAtomically } from './atomic.js';

const { MAX_SAFE_INTEGER, MIN_SAFE_INTEGER } = Number;

/** Encodes integers as decimal digits. */
export const counterCodec: Codec<number> = {
  name: 'counter',
  encode: encodeCount,
  decode(bytes) {
    const sum = decodeCount(bytes);
    if (sum !== undefined) return sum;
    throw new KvError('INVALID_ARGUMENT', 'The key holds a value that is not a counter.');
  },
};

/**
 * Creates the counter for `key`. `buildPlan` resolves a call's options against the Kv's defaults.
 *
 * Additions go through the same per-key queue as `kv.atomic`, so that concurrent ones share a
 * write. The queue either asks a node to add `delta`, or runs `add` here and stores the result with
 * a compare-and-set.
 */
export function createCounter(
  kv: Kv<number>,
  key: Uint8Array,
  buildPlan: (options: AtomicOptions) => RequestPlan,
): Counter {
  // The Kv's internals: its connection, key prefix and codec.
  const { parts: deps } = transactorOf(kv);
  const { connection, prefix } = deps;
  const fullKey = Buffer.concat([prefix, key]);
  return {
    async get(options = {}) {
      reportUnknown(connection, 'counter.get', KNOWN_OPTIONS.deadline, options);
      const { timeoutMs, signal } = options ?? {};
      return (await kv.get(key, { timeoutMs, signal, consistency: 'LINEARIZABLE' })) ?? 0;
    },
    async add(delta = 1, options = {}) {
      checkInteger('delta', delta, MIN_SAFE_INTEGER, MAX_SAFE_INTEGER);
      checkOptions(connection, 'counter.add', KNOWN_OPTIONS.counterAdd, options);
      const { ttlMs, signal } = options;
      const plan = buildPlan({ ttlMs, signal, timeoutMs: options.timeoutMs });
      const addition: Addition = { delta, ttlMs: plan.ttlMs };
      const add = (sum: number | undefined) => applyDelta(sum, delta);
      // `trackTask` makes the connection's `close` wait for the addition.
      const { value } = await connection.window.trackTask(() =>
        updateAtomically(deps, fullKey, add, { keepTtl: true }, plan, addition),
      );
      // If a node performed the addition, `updateAtomically` has set `addition.sum`. If a
      // compare-and-set did, the result is `value`. Neither is set after adding 0 to an absent
      // counter.
      return addition.sum ?? value ?? 0;
    },
  };
}

function applyDelta(sum: number | undefined, delta: number): number | undefined {
  // Adding 0 to an absent counter does not create it.
  if (sum === undefined && delta === 0) return undefined;
  const next = (sum ?? 0) + delta;
  if (Number.isSafeInteger(next)) return next;
  throw invalidArgument('delta', `${sum} plus ${delta} is outside JavaScript's safe integer range`);
}
