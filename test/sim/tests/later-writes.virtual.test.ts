// The law `later-write-wins`. In the workload `write-pairs`, a client writes a key through one API,
// sees the write succeed, and writes the key again. The second write must win despite clock skew.

import { describe, expect, test } from 'vitest';
import { Connection } from '../../../src/client/connection/connection.js';
import { OutcomeQuery } from '../../../src/client/requests/requests.js';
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
  expect(isVoid).toBe(false);
  return violations;
}

describe('a write that follows a successful write of the same connection', () => {
  test('wins, whichever API made the first write', async () => {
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
    let isQuery = false;
    around(Connection, 'observe', (observe, [version]) => (isQuery ? undefined : observe(version)));
    around(OutcomeQuery, 'onResponse', (onResponse, given) => {
      isQuery = true;
      onResponse(...given);
      isQuery = false;
    });
    expect(lawsOf(await findViolations(1, []))).toEqual(['later-write-wins']);
  });
});
