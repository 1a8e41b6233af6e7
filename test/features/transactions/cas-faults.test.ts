// A cas takes several requests if it keeps the expiry, is resent, or expects JSON that is stored in
// another notation. Here callers make such calls while nodes crash, messages are lost and links are
// cut. The tests run on three simulated nodes, in virtual time.

import { expect, test } from 'vitest';
import { json, KvError, type Kv } from '../../../src/index.js';
import { FAULTS } from '../../sim/world/faults.js';
import { createStream } from '../../sim/world/seed.js';
import { withSimCluster } from '../../sim/world/sim-cluster.js';
import { HOUR_MS, upTo } from '../../support/shared-store.js';
import { heal } from '../guarantees/faults.js';

/** A counter that lists its increments, so that the fate of each one can be checked. */
interface Counter {
  readonly count: number;
  readonly ids: readonly number[];
}
type Outcome = 'swapped' | 'mismatch' | 'none' | 'unknown';

const LINEARIZABLE = { consistency: 'LINEARIZABLE' } as const;
const FAULT_NAMES = ['crash', 'power', 'drop', 'reorder', 'cut-one-way', 'isolate'] as const;

function asKvError(error: unknown): KvError {
  if (error instanceof KvError && error.code !== 'INVALID_ARGUMENT') return error;
  throw error;
}

test.each([
  { seed: 1, keepTtl: true },
  { seed: 3, keepTtl: false },
])('each cas on a value takes effect as it reports, with %o', ({ seed, keepTtl }) =>
  withSimCluster(3, {}, async (sim) => {
    const random = createStream(seed, 'cas');
    const text = await sim.connect();
    const callers = await Promise.all(upTo(3).map(() => sim.connect()));
    let { expiresAtMs: minExpiryMs = NaN } = await text.put('k', '{ "ids": [], "count": 0 }', {
      ...LINEARIZABLE,
      ttlMs: HOUR_MS,
    });
    const outcomes: Outcome[] = [];
    const settledByResend: Outcome[] = [];

    async function read<V>(kv: Kv<V>) {
      const atLeastMs = minExpiryMs;
      const entry = (await kv.getEntry('k', LINEARIZABLE))!;
      if (keepTtl) expect(entry.expiresAtMs).toBeGreaterThanOrEqual(atLeastMs);
      return entry;
    }

    /** Writes the same value in another notation, and with a later expiry. */
    async function rewrite(): Promise<void> {
      const { value, version } = await read(text);
      const { count, ids } = JSON.parse(value) as Counter;
      const other = JSON.stringify({ ids, count }, null, random.pick([1, 2]));
      const expiresAtMs = Math.floor(sim.wallMs) + HOUR_MS;
      const { swapped } = await text.cas('k', { expect: { version }, expiresAtMs }, other);
      if (swapped) minExpiryMs = expiresAtMs;
    }

    async function increment(kv: Kv<Counter>): Promise<void> {
      const { value } = await read(kv);
      const id = outcomes.push('unknown') - 1;
      const next = { count: value.count + 1, ids: [...value.ids, id] };
      let version: KvError['version'];
      for (const resends of upTo(4)) {
        // The short timeouts end a call during any of its requests.
        const timeoutMs = random.pick([4, 8, 16, 300]);
        const result = await kv
          .cas('k', { expect: { value }, keepTtl, timeoutMs, version }, next)
          .catch(asKvError);
        if (result instanceof KvError && result.outcome === 'unknown') {
          version = result.version;
          continue;
        }
        if (result instanceof KvError) outcomes[id] = 'none';
        else outcomes[id] = result.swapped ? 'swapped' : 'mismatch';
        if (resends > 0) settledByResend.push(outcomes[id]);
        return;
      }
    }

    async function repeat(step: () => Promise<void>): Promise<void> {
      while (sim.world.healedMs === Infinity) {
        await step().catch(asKvError);
        await sim.sleep(random.below(60));
      }
    }
    async function injectFaults(): Promise<void> {
      for (const name of upTo(2).flatMap(() => random.shuffled(FAULT_NAMES))) {
        const end = FAULTS[name](sim.world, random);
        await sim.sleep(random.pick([100, 500]));
        end?.();
        await sim.sleep(200);
      }
      heal(sim);
    }
    await Promise.all([
      injectFaults(),
      repeat(rewrite),
      ...callers.map((kv) => repeat(() => increment(kv.withCodec(json<Counter>())))),
    ]);

    const { value, expiresAtMs = 0 } = await read(text.withCodec(json<Counter>()));
    const applied = upTo(outcomes.length).filter(
      (id) => outcomes[id] === 'swapped' || (outcomes[id] === 'unknown' && value.ids.includes(id)),
    );
    expect(value.ids.toSorted((a, b) => a - b)).toEqual(applied);
    expect(value.count).toBe(applied.length);
    expect(expiresAtMs).toBeLessThanOrEqual(sim.wallMs + HOUR_MS);
    // The run has reached the cases that it is meant to check.
    expect(applied.length).toBeGreaterThan(30);
    expect(outcomes).toContain('none');
    expect(settledByResend).toEqual(expect.arrayContaining(['swapped', 'mismatch']));
  }),
);
