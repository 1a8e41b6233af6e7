// Implements `kv.counter`: a linearizable integer counter that is stored in one key.

import { decodeCount, encodeCount } from '../../../core/paxos/addition.js';
import { invalidArgument, KvError } from '../../../core/errors.js';
import { checkInteger } from '../../api/checks.js';
import type { Codec } from '../../api/codecs/codec.js';
import type { Counter } from '../../api/types/linearizable.js';
import type { Key } from '../../api/types/options.js';
import {
  checkOptions,
  checkNames,
  listOptions,
  DEADLINE,
  checkNothingAfter,
} from '../../api/unknown-options.js';
import { DEADLINE_OPTIONS } from '../../keys/single-key.js';
import type { View } from '../../keys/view.js';
import type { Addition } from './addition.js';
import { updateAtomically } from './atomic.js';
import { checkOutsideCallback } from '../../api/running-callback.js';

const COUNTER_ADD_OPTIONS = listOptions<Parameters<Counter['add']>[1]>()(['ttlMs', ...DEADLINE]);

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
 * Additions go through the same per-key queue as `kv.atomic`, so that concurrent ones share a
 * write. The queue either asks a node to add `delta`, or runs `add` here and stores the result with
 * a compare-and-set.
 */
export function createCounter<V>(parent: View<V>, name: Key): Counter {
  const { connection, prefix } = parent;
  const view = parent.withCodec(counterCodec);
  const kv = view.toKv();
  const fullKey = view.storedKey(name);
  const key = fullKey.subarray(prefix.length);
  return {
    async get(options = {}, extra?: unknown) {
      checkNothingAfter('counter.get', extra);
      checkNames('counter.get', DEADLINE_OPTIONS, options);
      const { timeoutMs, signal } = options ?? {};
      return (await kv.get(key, { timeoutMs, signal, consistency: 'LINEARIZABLE' })) ?? 0;
    },
    async add(delta = 1, options = {}, extra?: unknown) {
      checkNothingAfter('counter.add', extra);
      checkOutsideCallback('counter.add');
      checkInteger('delta', delta, MIN_SAFE_INTEGER, MAX_SAFE_INTEGER);
      checkOptions('counter.add', COUNTER_ADD_OPTIONS, options);
      const { ttlMs, signal, timeoutMs } = options;
      const plan = view.buildPlan(view.linearizablePlan, { ttlMs, signal, timeoutMs });
      const addition: Addition = { delta, ttlMs: plan.ttlMs };
      const add = (sum: number | undefined) => applyDelta(sum, delta);
      const { value } = await connection.pending.track(() =>
        updateAtomically(view, fullKey, add, { keepTtl: true }, plan, addition),
      );
      // If a node performed the addition, `updateAtomically` has set `addition.sum`. If a
      // compare-and-set did, the result is `value`. Neither is set after adding 0 to an absent
      // counter.
      return addition.sum ?? value ?? 0;
    },
  };
}

export function applyDelta(sum: number | undefined, delta: number): number | undefined {
  // Adding 0 to an absent counter does not create it.
  if (sum === undefined && delta === 0) return undefined;
  const next = (sum ?? 0) + delta;
  if (Number.isSafeInteger(next)) return next;
  throw invalidArgument('delta', `${sum} plus ${delta} is outside JavaScript's safe integer range`);
}
