// The law `call-order`. In the workload `pipelines`, a client makes several calls on one key
// without awaiting them, and the calls must take effect in the order in which they were made.
//
// `run` simulates a cluster with faults for `faultsMs`, and returns the violations of its laws, the
// guarantees that it checks. `around(Class, 'method', f)` replaces a method until the test ends,
// and passes `f` the original method, the arguments and the instance.

import { describe, expect, test } from 'vitest';
import { KeyOrder } from '../../../src/client/requests/ordering/key-order.js';
import { around } from '../../features/transactions/interference.js';
import { lawsOf, type Law } from '../check/laws.js';
import type { FaultName } from '../world/faults.js';
import { run } from '../run.js';

/** One data center, in which messages still overtake each other. */
const SHAPE = {
  tempo: { delayMs: 0.3, grainMs: 0, tailChance: 0 },
  disk: { syncMs: 1, readMs: 0.1, walkMs: 0.5, openMs: 20 },
  replication: 3,
  thinkMs: 20,
  upgrades: false,
};

async function lawsBroken(seed: number, faults: FaultName[]): Promise<Law[]> {
  const options = {
    seed,
    nodes: 3,
    clients: 3,
    faultsMs: 1_500,
    workloads: ['pipelines'],
  } as const;
  const { violations, isVoid } = await run({ ...options, shape: SHAPE, faults });
  // A void run has too few successful operations to prove anything.
  expect(isVoid).toBe(false);
  return lawsOf(violations);
}

describe('with pipelined calls on one key', () => {
  test.each<[number, FaultName[]]>([
    [1, []],
    [2, ['crash', 'pause']],
    [3, ['cut', 'crash']],
  ])('all laws hold in seed %i, with the faults %j', async (seed, faults) => {
    expect(await lawsBroken(seed, faults)).toEqual([]);
  });

  test.each([38, 42, 53])(
    'all laws hold in seed %i, with the network and faults that the seed draws',
    async (seed) => {
      const options = {
        seed,
        nodes: 3,
        clients: 3,
        faultsMs: 3_000,
        workloads: ['pipelines'],
      } as const;
      expect((await run(options)).violations).toEqual([]);
    },
  );

  test('the planted defect "a get does not wait for writes" violates call-order', async () => {
    around(KeyOrder, 'follow', () => undefined);
    expect(await lawsBroken(1, [])).toEqual(['call-order']);
  });

  test('the planted defect "a LINEARIZABLE write is ordered only by its stamp" violates call-order', async () => {
    // Treat every write as a plain one, which its stamp orders, so that it waits for no other.
    around(KeyOrder, 'addWrite', (add, [write]) =>
      add(Object.defineProperty(write, 'writeKind', { value: 'stamped' })),
    );
    expect(await lawsBroken(5, [])).toEqual(['call-order']);
  });
});
