// The law `later-write-wins`. In the workload `write-pairs`, a client writes a key through one API,
// sees the write succeed, and writes the key again. The second write must win despite clock skew.
//
// `run` simulates a cluster, and returns the violations of its laws, the guarantees that it checks.
// `EARLIER_WRITES` has the APIs for the first write. `around(Class, 'method', f)` replaces a method
// until the test ends, and passes `f` the original method, the arguments and the instance.

import { describe, expect, test } from 'vitest';
import { Connection } from '../../../src/client/connection/connection.js';
import { OutcomeQuery } from '../../../src/client/requests/requests.js';
import { LocalReplica } from '../../../src/replica/local-replica.js';
import { around } from '../../features/transactions/interference.js';
import type { Violation } from '../check/evidence.js';
import { lawsOf } from '../check/laws.js';
import { EARLIER_WRITES, WritePairs } from '../clients/write-pairs.js';
import { run } from '../run.js';
import type { FaultName } from '../world/faults.js';

/** One data center, whose clocks differ by far more than a write takes. */
const SHAPE = {
  tempo: { delayMs: 0.3, grainMs: 0, tailChance: 0 },
  disk: { syncMs: 1, readMs: 0.1, walkMs: 0.5, openMs: 20 },
  replication: 3,
  skewMs: 200,
  thinkMs: 10,
  faultGapMs: 100,
  upgrades: false,
};

async function findViolations(seed: number, faults: FaultName[]): Promise<readonly Violation[]> {
  const options = {
    seed,
    nodes: 3,
    clients: 3,
    faultsMs: 600,
    workloads: ['write-pairs'],
  } as const;
  const { violations, isVoid } = await run({ ...options, shape: SHAPE, faults });
  // A void run has too few successful operations to prove anything.
  expect(isVoid).toBe(false);
  return violations;
}

describe('a write that follows a successful write of the same connection', () => {
  test('wins, whichever API made the first write', async () => {
    // Record which APIs the run really used for a first write.
    const judged = new Set<string>();
    around(WritePairs, 'judge', (judge, _, { pairs }) => {
      for (const { earlier } of pairs) judged.add(earlier);
      return judge();
    });
    expect(await findViolations(1, [])).toEqual([]);
    expect(judged).toEqual(new Set(Object.keys(EARLIER_WRITES)));
  });

  test('wins while nodes crash, pause and are cut off', async () => {
    expect(await findViolations(2, ['crash', 'pause', 'cut'])).toEqual([]);
  });

  test('loses with the planted defect "the clock ignores the response to an outcome query"', async () => {
    // `observe` advances the client's clock past a version. Skip it while the SDK handles the
    // response to its query whether an earlier write took effect.
    let isQuery = false;
    // The coordinators would otherwise refuse the low stamps, and so hide the defect.
    around(LocalReplica, 'peekHeader', () => undefined);
    around(Connection, 'observe', (observe, [version]) => (isQuery ? undefined : observe(version)));
    around(OutcomeQuery, 'onResponse', (onResponse, given) => {
      isQuery = true;
      onResponse(...given);
      isQuery = false;
    });
    expect(lawsOf(await findViolations(1, []))).toEqual(['later-write-wins']);
  });
});
