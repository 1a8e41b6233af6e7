// A write at ONE or LOCAL_QUORUM is acknowledged before a majority has it. Meanwhile a Paxos round
// or a stage on the other replicas may store the old value again, in a newer record. That changes
// nothing, so it must not replace the write.

import { describe, expect, test } from 'vitest';
import type { Kv } from '../../../src/client/api/types/kv.js';
import type { PutOptions } from '../../../src/client/api/types/options.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { REGION_ROUND_TRIP_MS } from '../../sim/world/regions.js';
import { inRegions } from '../regions/stage.js';
import { cutOff, heal } from './faults.js';
import { connectOnlyTo, keepDistantKeyUnstaged, resultOf } from './requests.js';

type Rival = (kv: Kv<string>, key: string) => Promise<unknown>;

/** Requests that need a majority, and leave the value of the key as it is. */
const RIVALS = {
  'a failed cas': (kv, key) => kv.cas(key, { expect: { value: 'other' } }, 'swapped'),
  'the check of a stage': (kv, key) =>
    kv.transaction().check(key, { value: 'old' }).put(`${key}/copy`, 'old').commit(),
  'the check of an intent': (kv, key) =>
    kv.transaction().check(key, { value: 'old' }).put(`distant/${key}`, 'old').commit(),
} satisfies Record<string, Rival>;

const RACES = 40;
const KEYS = Array.from({ length: RACES }, (_, at) => `k${at}`);

interface Race {
  /** The coordinators of the write and of its rival. */
  readonly via: readonly [string, string];
  readonly options: Pick<PutOptions, 'consistency' | 'zone' | 'timeoutMs'>;
  /** The rival starts up to this long before or after the write. */
  readonly spreadMs: number;
}

/** Races a put or a delete with the rival on many keys. Returns the keys that are still `old`. */
async function findLostWrites(sim: SimCluster, rival: Rival, race: Race): Promise<string[]> {
  keepDistantKeyUnstaged();
  const { via, options, spreadMs } = race;
  const { kv: writer } = await connectOnlyTo(sim, via[0]);
  const { kv: other } = await connectOnlyTo(sim, via[1]);
  for (const [at, key] of KEYS.entries()) {
    await writer.put(key, 'old', { consistency: 'ALL' });
    const write = () => (at % 2 ? writer.put(key, 'new', options) : writer.delete(key, options));
    await Promise.all([
      sim.sleep(spreadMs).then(write),
      sim.sleep((2 * spreadMs * at) / RACES).then(() => resultOf(rival(other, key))),
    ]);
  }
  // Long enough for every call to end, and for repairs to spread the newest records.
  await sim.sleep(10_000);
  const values = await other.getMany(KEYS, { consistency: 'ALL' });
  return KEYS.filter((_, at) => values[at] === 'old');
}

test.each(Object.entries(RIVALS))('a write at ONE outlasts %s', (_, rival) =>
  withSimCluster(3, {}, async (sim) => {
    const race = { via: ['n3', 'n1'], options: { consistency: 'ONE' }, spreadMs: 2 } as const;
    expect(await findLostWrites(sim, rival, race)).toEqual([]);
  }),
);

describe('a write at LOCAL_QUORUM outlasts the check of an intent from another region', () => {
  const options = { consistency: 'LOCAL_QUORUM', zone: 'east' } as const;
  const rival = RIVALS['the check of an intent'];

  test('although its timeout is too short for a round', () =>
    inRegions(3, async (sim) => {
      const race = {
        via: ['n1', 'n4'],
        options: { ...options, timeoutMs: 2 * REGION_ROUND_TRIP_MS },
        spreadMs: 2 * REGION_ROUND_TRIP_MS,
      } as const;
      expect(await findLostWrites(sim, rival, race)).toEqual([]);
    }));

  test('although its coordinator is stopped', () =>
    inRegions(3, async (sim) => {
      keepDistantKeyUnstaged();
      const { kv: writer } = await connectOnlyTo(sim, 'n1');
      const { kv: other } = await connectOnlyTo(sim, 'n4');
      await Promise.all(KEYS.map((key) => writer.put(key, 'old', { consistency: 'ALL' })));
      await sim.sleep(3_000);
      // The rivals start one after another, over two round trips. Then all keys are written.
      const spreadMs = 2 * REGION_ROUND_TRIP_MS;
      const rivals = KEYS.map((key, at) =>
        sim.sleep((spreadMs * at) / RACES).then(() => resultOf(rival(other, key))),
      );
      await sim.sleep(spreadMs);
      await Promise.all(KEYS.map((key) => writer.put(key, 'new', options)));
      sim.machine('n1').stop(/* graceMs */ 10_000);
      await Promise.all(rivals);
      await sim.sleep(10_000);
      expect(await other.getMany(KEYS)).toEqual(KEYS.map(() => 'new'));
    }));
});

// The manual lists this among the exceptions to the guarantees.
test.each([
  { rival: undefined, value: 'new' },
  { rival: RIVALS['a failed cas'], value: 'old' },
])('a write on a node that is cut off is lost only to a round: the key ends as $value', (row) =>
  withSimCluster(3, {}, async (sim) => {
    const { kv: writer } = await connectOnlyTo(sim, 'n3');
    const { kv: other } = await connectOnlyTo(sim, 'n1');
    await writer.put('k', 'old', { consistency: 'ALL' });
    cutOff(sim, 'n3');
    await writer.put('k', 'new', { consistency: 'ONE' });
    await sim.sleep(1_000);
    await row.rival?.(other, 'k');
    heal(sim);
    await sim.sleep(10_000);
    expect(await other.get('k', { consistency: 'ALL' })).toBe(row.value);
  }),
);
