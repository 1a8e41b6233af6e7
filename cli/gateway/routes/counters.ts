import * as v from 'valibot';
import { applyDelta, counterCodec } from '../../../src/client/internal.js';
import { findMarker } from '../idempotency.js';
import { defineRoute, type HttpRoute } from '../route.js';
import { BYTES, IDEMPOTENCY_KEY, integer, JSON_INTEGER, TTL } from '../schemas.js';

export const COUNTER_ROUTE: HttpRoute = defineRoute({
  id: 'addToCounter',
  method: 'POST',
  path: '/v1/counters/{key}',
  summary:
    'Add to a counter, and return its new value. The ttl applies only if the counter has no expiry yet.',
  parameters: {
    key: BYTES,
    delta: v.optional(integer(Number.MIN_SAFE_INTEGER, Number.MAX_SAFE_INTEGER), '1'),
    ttl: v.optional(TTL),
    'idempotency-key': IDEMPOTENCY_KEY,
  },
  response: v.object({ value: JSON_INTEGER }),
  async handle(kv, parameters, exchange) {
    const { key, delta, ttl: ttlMs } = parameters;
    const marker = findMarker(kv, parameters, exchange);
    if (marker === undefined) {
      const add = (inTurn: typeof kv) => inTurn.counter(key).add(delta, { ttlMs });
      return { value: await exchange.context.turns.run(kv, key, 'LINEARIZABLE', add) };
    }
    return marker.transact(async (tx) => {
      const counters = tx.in(kv.withCodec(counterCodec));
      const value = applyDelta(await counters.get(key), delta);
      if (value !== undefined) counters.put(key, value, { keepTtl: true, ttlMs });
      return { value: value ?? 0 };
    });
  },
});
