// If the response to a write is lost, `atomic` and conditional transactions query the write's
// outcome before they report an error. The tests run on three simulated nodes, in virtual time.

import { describe, expect, test } from 'vitest';
import { NodeCoordinator } from '../../../src/coordinator/coordinator.js';
import { json, KvError, type Kv, type TransactionOptions } from '../../../src/index.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { upTo } from '../../support/shared-store.js';
import { around } from './interference.js';

const TIMEOUT = { timeoutMs: 400 };
const LINEARIZABLE = { consistency: 'LINEARIZABLE' } as const;

function scene(play: (kv: Kv<number>, sim: SimCluster) => Promise<void>): () => Promise<void> {
  return () =>
    withSimCluster(3, {}, async (sim) => {
      const kv = (await sim.connect()).withCodec(json<number>());
      await kv.put('n', 0, LINEARIZABLE);
      await play(kv, sim);
    });
}

/**
 * From now on, nodes respond to no write. They apply each write, or hold it back until `deliver` is
 * called. With `losesQueries`, outcome queries get no response either.
 */
function silenceWrites(fate: 'applied' | 'held back') {
  const held: (() => void)[] = [];
  const network = { losesQueries: false, deliver: () => held.forEach((execute) => execute()) };
  around(NodeCoordinator, 'execute', (execute, [operation]) => {
    if (operation.kind === 'get') return execute(operation);
    if (operation.kind.endsWith('outcome') && !network.losesQueries) return execute(operation);
    operation.onResponse = () => {};
    if (operation.kind.endsWith('outcome')) return undefined;
    if (fate === 'applied') return execute(operation);
    // The late write gets a later deadline, so that only the outcome query can stop it.
    held.push(() =>
      execute(Object.assign(operation, { deadlineMs: operation.deadlineMs + 5_000 })),
    );
    return undefined;
  });
  return network;
}

const increment = (n = 0): number => n + 1;

describe.each<[string, (kv: Kv<number>, options: TransactionOptions) => Promise<object>]>([
  ['atomic', (kv, options) => kv.atomic('n', increment, { ...options, ttlMs: 60_000 })],
  ['atomic on several keys', (kv, options) => kv.atomic(['n', 'm'], () => [1, 1], options)],
  [
    'a conditional transaction',
    (kv, options) => kv.transaction().check('m', undefined).put('n', 1).commit(options),
  ],
])('without a response to its write, %s', (_, write) => {
  test(
    'succeeds with the stored version if the write was applied',
    scene(async (kv) => {
      silenceWrites('applied');
      const result = await write(kv, TIMEOUT);
      const entry = await kv.getEntry('n', LINEARIZABLE);
      expect([result, entry?.value]).toMatchObject([{ version: entry?.version }, 1]);
    }),
  );

  test(
    'fails with the outcome none if the write was held back, and the write can no longer take effect',
    scene(async (kv, sim) => {
      const network = silenceWrites('held back');
      await expect(write(kv, TIMEOUT)).rejects.toMatchObject({
        code: 'TIMED_OUT',
        outcome: 'none',
      });
      network.deliver();
      await sim.sleep(500);
      expect(await kv.get('n', LINEARIZABLE)).toBe(0);
    }),
  );

  test(
    'reports an unknown outcome within a second after its timeout if no node can tell',
    scene(async (kv, sim) => {
      const network = silenceWrites('applied');
      network.losesQueries = true;
      const startMs = sim.wallMs;
      const error = (await write(kv, { timeoutMs: 3_000 }).catch((e: unknown) => e)) as KvError;
      // The timeout of 3 s, one second for the query, and a small margin.
      expect(sim.wallMs - startMs).toBeLessThan(4_100);
      network.losesQueries = false;
      const { result } = await kv.outcome(error.requestId as string);
      expect([error.outcome, result]).toEqual(['unknown', 'applied']);
    }),
  );
});

test(
  'calls of atomic that share a write without a response each get their own result',
  scene(async (kv) => {
    silenceWrites('applied');
    const results = await Promise.all(upTo(200).map(() => kv.atomic('n', increment, TIMEOUT)));
    const entry = await kv.getEntry('n', LINEARIZABLE);
    expect(results.map(({ value }) => value)).toEqual(upTo(200).map(increment));
    // Only the last call's value is stored, so only that call gets the stored version.
    expect(results.at(-1)?.version).toEqual(entry?.version);
    expect(results[0]?.version).not.toEqual(entry?.version);
  }),
);

test(
  'atomic rethrows an unknown outcome that its update function throws, and does not query that outcome',
  scene(async (kv) => {
    const { requestId } = await kv.transaction().put('m', 1).commit();
    const error = new KvError('TIMED_OUT', 'an earlier call', { outcome: 'unknown', requestId });
    await expect(
      kv.atomic('n', () => {
        throw error;
      }),
    ).rejects.toBe(error);
  }),
);
