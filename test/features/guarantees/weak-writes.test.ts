// A write at ONE or LOCAL_QUORUM is acknowledged before a majority has it. Meanwhile a Paxos round
// or a stage on the other replicas may store the old value again, in a newer record. That changes
// nothing, so it must not replace the write.

import { describe, expect, test } from 'vitest';
import type { Kv } from '../../../src/client/api/types/kv.js';
import type { PutOptions } from '../../../src/client/api/types/options.js';
import { idsOf } from '../../../src/core/members/member-list.js';
import { WRITE_DEFENSE_FEATURE } from '../../../src/core/paxos/missed-write.js';
import { isPlainRecord } from '../../../src/core/records/record.js';
import { DELETE } from '../../../src/index.js';
import { RecordCopy } from '../../../src/maintenance/copy-flow.js';
import { DISK_FULL } from '../../../src/replica/failure.js';
import { NodeFeatures } from '../../../src/replica/membership/node-features.js';
import { PromisedBallots } from '../../../src/replica/paxos/promised-ballots.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { REGION_ROUND_TRIP_MS } from '../../sim/world/regions.js';
import {
  KEY,
  PARTITION,
  replacing,
  replicating,
  withChangingCluster,
} from '../membership/changing-cluster.js';
import { inRegions } from '../regions/stage.js';
import { around } from '../transactions/interference.js';
import { cutOff, fillDisks, heal } from './faults.js';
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

/** Leaves n3 cut off, with a write of `k` at ONE that the rival on n1 and n2 has missed. An empty `old` stands for an absent key. */
async function missWrite(sim: SimCluster, rival: Rival, old = 'old') {
  keepDistantKeyUnstaged();
  const { kv: writer } = await connectOnlyTo(sim, 'n3');
  const { kv: other } = await connectOnlyTo(sim, 'n1');
  await (old === '' ? writer.delete('k', ALL) : writer.put('k', old, ALL));
  cutOff(sim, 'n3');
  const { version } = await writer.put('k', 'new', ONE);
  await sim.sleep(1_000);
  await rival(other, 'k');
  return { writer, other, version };
}

const ALL = { consistency: 'ALL' } as const;
const ONE = { consistency: 'ONE' } as const;
const failCas = RIVALS['a failed cas'];

describe('a write on a node that is cut off', () => {
  test.each(Object.entries(RIVALS))('outlasts %s and a restart, without any read', (_, rival) =>
    withSimCluster(3, {}, async (sim) => {
      const { other } = await missWrite(sim, rival);
      sim.machine('n3').crash(/* powerLoss */ true);
      heal(sim);
      await sim.sleep(60_000);
      sim.machine('n3').crash(/* powerLoss */ true);
      expect(await other.get('k')).toBe('new');
    }),
  );

  test.each(['ALL', 'LINEARIZABLE'] as const)(
    'is found by the first %s read that needs its node',
    (consistency) =>
      withSimCluster(3, {}, async (sim) => {
        const { other } = await missWrite(sim, failCas);
        around(PromisedBallots, 'collectUnsettled', () => []);
        heal(sim);
        await sim.sleep(5_000);
        if (consistency === 'LINEARIZABLE') sim.machine('n2').crash(/* powerLoss */ true);
        expect(await other.get('k', { consistency })).toBe('new');
      }),
  );

  test('is not skipped by a read with its version, or by a session that has seen it', () =>
    withSimCluster(3, {}, async (sim) => {
      const { writer, other, version } = await missWrite(sim, failCas);
      const session = writer.session();
      expect(await session.get('k')).toBe('new');
      const token = await session.token();
      const read = () => [
        other.get('k', { ...ONE, minVersion: version }),
        other.session({ token }).get('k'),
      ];
      expect(await Promise.all(read().map(resultOf))).toEqual(['STALE', 'STALE']);
      heal(sim);
      await sim.until(() => sim.node('n1').coordinator.canReach('n3'));
      expect(await Promise.all(read())).toEqual(['new', 'new']);
    }));

  test('is taken over when its node leaves the cluster', () =>
    withChangingCluster({}, async (sim) => {
      const { other } = await missWrite(sim, failCas);
      around(PromisedBallots, 'collectUnsettled', () => []);
      heal(sim);
      await sim.sleep(5_000);
      await sim.change(replacing('n3', 'n4'));
      expect(await other.get('k', ALL)).toBe('new');
    }));

  test.each<[string, string, (kv: Kv<string>) => Promise<unknown>]>([
    ['an update deletes it', '', (kv) => kv.atomic('k', () => DELETE)],
    ['an update of two keys deletes it', '', (kv) => kv.atomic(['k', 'b'], () => [DELETE, 'x'])],
    [
      'a transaction deletes it',
      '',
      (kv) => kv.transaction((tx) => tx.get('k').then(() => tx.delete('k'))),
    ],
    [
      'a transaction puts the old value',
      'old',
      (kv) => kv.transaction((tx) => tx.get('k').then(() => tx.put('k', 'old'))),
    ],
  ])('is replaced if %s, although the key looked that way', (_, old, write) =>
    withSimCluster(3, {}, async (sim) => {
      const { other } = await missWrite(sim, write, old);
      heal(sim);
      await sim.sleep(10_000);
      expect((await other.get('k', ALL)) ?? '').toBe(old);
    }),
  );
});

test('the write of a former replica outlasts a round between the final comparison and the copy', () =>
  withChangingCluster({ zones: ['', '', '', ''], replication: 4 }, async (sim) => {
    const key = KEY.toString();
    const { kv } = await connectOnlyTo(sim, 'n1');
    await kv.put(key, 'old', ALL);
    const leaving = idsOf(sim.world.members.layout.replicasOf(PARTITION)).slice(-1);
    await sim.store(leaving, key, 'new');
    const held: (() => void)[] = [];
    around(RecordCopy, 'send', (send, given) => {
      if (held.length < 3) held.push(() => send(...given));
      else send(...given);
    });
    const change = sim.change(replicating(3));
    await sim.until(() => held.length === 3);
    await failCas(kv, key);
    await sim.sleep(10);
    for (const send of held) send();
    await change;
    expect(await kv.get(key, ALL)).toBe('new');
  }));

test('the delete of an absent key reports no change', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    const unchanged = { version: undefined, changed: false };
    expect(await kv.atomic('a', () => DELETE)).toMatchObject(unchanged);
    expect(await kv.atomic(['a', 'b'], () => [DELETE, DELETE])).toMatchObject({
      ...unchanged,
      versions: [undefined, undefined],
    });
  }));

test('a session reads on while a replica is down, after rounds that changed nothing', () =>
  withSimCluster(3, {}, async (sim) => {
    const { kv } = await connectOnlyTo(sim, 'n1');
    await kv.put('k', 'old', ALL);
    sim.machine('n3').crash(/* powerLoss */ true);
    const session = kv.session();
    for (let round = 0; round < 3; round++) {
      await failCas(kv, 'k');
      expect(await session.get('k')).toBe('old');
    }
  }));

function withoutDefense(): void {
  around(NodeFeatures, 'featuresSupportedBy', (list, [id]) =>
    list(id)?.filter((name) => name !== WRITE_DEFENSE_FEATURE),
  );
  around(PromisedBallots, 'checkWrite', (check, [call, current]) =>
    check(call, current && isPlainRecord(current) ? undefined : current),
  );
}

describe('during an upgrade, the coordinator defends a write for replicas of the old release', () => {
  test('against the round of another node', () =>
    withSimCluster(3, {}, async (sim) => {
      withoutDefense();
      const race = { via: ['n3', 'n1'], options: ONE, spreadMs: 2 } as const;
      expect(await findLostWrites(sim, failCas, race)).toEqual([]);
    }));

  test('against its own ballot lease', () =>
    withSimCluster(3, {}, async (sim) => {
      withoutDefense();
      const { kv } = await connectOnlyTo(sim, 'n1');
      await kv.put('k', 'old', ALL);
      // n3 misses the rounds that take the lease, and so is the only one to store the write.
      let isBehind = true;
      around(PromisedBallots, 'checkWrite', (check, [call, current], self) => {
        if (!isBehind || self !== sim.node('n3').replica.promises) return check(call, current);
        isBehind = !isPlainRecord(call.record);
        return isBehind ? DISK_FULL : check(call, current);
      });
      for (let round = 0; round < 3; round++) await failCas(kv, 'k');
      await kv.put('k', 'new', ONE);
      await sim.sleep(10_000);
      expect(await kv.get('k', ALL)).toBe('new');
    }));
});

test('a round gets past the holders of a write although the replica without it has a full disk', () =>
  withSimCluster(3, { antiEntropyMs: 3_600_000 }, async (sim) => {
    const { kv } = await connectOnlyTo(sim, 'n1');
    await kv.put('k', 'old', ALL);
    await sim.store(['n2', 'n3'], 'k', 'new');
    fillDisks(sim, 'n1', /* hasReserve */ false);
    sim.machine('n3').disk.slowness = 20;
    expect(await failCas(kv, 'k')).toMatchObject({ swapped: false, found: { value: 'new' } });
    expect(sim.node('n1').coordinator.counters.rounds).toBeLessThan(5);
  }));
