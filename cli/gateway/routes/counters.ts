// The route that adds to a counter.

import * as v from 'valibot';
import { applyDelta, counterCodec } from '../../../src/client/internal.js';
import { markerOf } from '../idempotency.js';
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
  handle(kv, parameters, call) {
    const { key, delta, ttl: ttlMs } = parameters;
    // `writePhases` keeps the addition from overlapping with plain writes of the key.
    return call.context.writePhases.run(kv, key, 'LINEARIZABLE', async (kvInPhase) => {
      // With an Idempotency-Key, a marker key stores the result, so that a repeat adds nothing.
      const marker = markerOf(kvInPhase, parameters, call);
      if (marker === undefined)
        return { value: await kvInPhase.counter(key).add(delta, { ttlMs }) };
      // The marker must commit together with the addition, so the addition runs in a transaction.
      return marker.transact(async (tx) => {
        const counters = tx.in(kvInPhase.withCodec(counterCodec));
        const value = applyDelta(await counters.get(key), delta);
        // The value is undefined if 0 was added to an absent counter, which is then not created.
        if (value !== undefined) counters.put(key, value, { keepTtl: true, ttlMs });
        return { value: value ?? 0 };
      });
    });
  },
});
