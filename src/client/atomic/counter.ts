import { latin1Of } from '../../core/bytes.js';
import { decodeCount, encodeCount } from '../../core/paxos/addition.js';
import { invalidArgument, KvError } from '../../core/errors.js';
import type { Codec } from '../codec.js';
import type { Kv } from '../kv.js';
import type { AtomicOptions, Counter } from '../linearizable.js';
import { checkInteger, type Plan } from '../requests/request-options.js';
import { Add } from '../requests/requests.js';
import type { BatchStrategy } from '../key-queues/group.js';
import { RetryContext } from '../key-queues/retry-context.js';
import { enqueue } from '../key-queues/key-queues.js';
import { checkOptions, KNOWN, reportUnknown } from '../requests/known-options.js';
import { transactorOf } from '../transactions/inserts.js';

const { MAX_SAFE_INTEGER, MIN_SAFE_INTEGER } = Number;

/** Whole numbers, stored as decimal digits. */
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
 * Nodes do the adding. If a node cannot, a compare-and-set does it instead. That also produces the
 * error if the key holds no counter.
 */
export function counterOf(
  kv: Kv<number>,
  key: Uint8Array,
  planOf: (options: AtomicOptions) => Plan,
): Counter {
  const { connection, prefix } = transactorOf(kv).parts;
  const stored = Buffer.concat([prefix, key]);
  return {
    async get(options = {}) {
      reportUnknown(connection, 'counter.get', KNOWN.deadline, options);
      const { timeoutMs, signal } = options ?? {};
      return (await kv.get(key, { timeoutMs, signal, consistency: 'LINEARIZABLE' })) ?? 0;
    },
    async add(delta = 1, options = {}) {
      checkInteger('delta', delta, MIN_SAFE_INTEGER, MAX_SAFE_INTEGER);
      checkOptions(connection, 'counter.add', KNOWN.counterAdd, options);
      const { ttlMs, signal } = options;
      const plan = planOf({ ttlMs, signal, timeoutMs: options.timeoutMs });
      const retry = new RetryContext(connection, plan);
      if (delta !== 0 && plan.ttlMs === undefined && connection.map.knows('add')) {
        const adding = () => enqueue(retry, [latin1Of(stored)], ADDITIONS, { key: stored, delta });
        const sum = await connection.window.during(adding);
        if (sum !== undefined) return sum;
      }
      const timeoutMs = Math.max(retry.leftMs, 1);
      const keeping = { ttlMs, signal, timeoutMs, keepTtl: true };
      return (await kv.atomic(key, (sum) => addTo(sum, delta), keeping)).value ?? 0;
    },
  };
}

/**
 * One request with the total, and each caller gets its partial sum. The result is undefined if the
 * key holds no counter that can take the total: then nothing was added.
 */
const ADDITIONS: BatchStrategy<
  { readonly key: Uint8Array; readonly delta: number },
  number | undefined
> = {
  // With one sign, all partial sums lie between the old and the new value, so none can overflow.
  startBatch:
    ({ delta: total }) =>
    ({ delta }) =>
      delta > 0 === total > 0 && Number.isSafeInteger((total += delta)),
  async run(group) {
    const { calls, first, retry } = group;
    const total = calls.reduce((sum, { task }) => sum + task.delta, 0);
    const added = await group.write<{ readonly sum: number | undefined }>(
      calls,
      (plan, outlet) => new Add(retry.connection, first.task.key, total, plan, outlet),
    );
    if (added === undefined) return;
    let reached = (added.sum ?? 0) - total;
    for (const call of calls) {
      reached += call.task.delta;
      call.done(added.sum === undefined ? undefined : reached);
    }
  },
};

function addTo(sum: number | undefined, delta: number): number | undefined {
  // Adding 0 to an absent counter does not create it.
  if (sum === undefined && delta === 0) return undefined;
  const next = (sum ?? 0) + delta;
  if (Number.isSafeInteger(next)) return next;
  throw invalidArgument(
    'delta',
    `${sum} plus ${delta} is beyond the whole numbers that JavaScript represents exactly`,
  );
}
