import { expect, test } from 'vitest';
import { NodeCoordinator } from '../../../src/coordinator/coordinator.js';
import type { Kv } from '../../../src/index.js';
import { withSimCluster } from '../../sim/world/sim-cluster.js';
import { all } from '../../support/shared-store.js';
import { around } from '../transactions/interference.js';
import { codesOf, withConditions } from './laws.js';
import { storm } from './storm.js';

/** Several times as many pages as the page window starts with. */
const SCANS = 200;

const scan = (kv: Kv<string>, prefix = 'a/', signal?: AbortSignal) =>
  all(kv.scan({ prefix, signal }));

test('scans from far away are not limited to what one replica queues', () =>
  withConditions({ roundTripMs: 200 }, async (kv, sim, constrain) => {
    constrain();
    const ends = await storm(sim, [kv], 1_000, 3, () => scan(kv));
    expect(ends.filter(({ error }) => error)).toEqual([]);
    const late = ends.filter(({ beganMs }) => beganMs > 2_000);
    expect(Math.max(...late.map(({ beganMs, endedMs }) => endedMs - beganMs))).toBeLessThan(600);
  }));

test('a burst of scans from far away does not wait for round trips', () =>
  withConditions({ roundTripMs: 100 }, async (kv, _, constrain) => {
    constrain();
    expect(await codesOf(200, 200, () => scan(kv.with({ timeoutMs: 190 })))).toEqual([]);
  }));

test('pages that wait for a slot report that no node is reachable', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    for (const node of sim.world.nodes) node.crash(false);
    await sim.sleep(100);
    expect(await codesOf(SCANS, SCANS, () => scan(kv))).toEqual(['UNAVAILABLE']);
  }));

test('pages that wait for a slot end at their deadline, or when they are canceled', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    for (const node of sim.world.nodes) node.pause();
    const controller = new AbortController();
    const beganMs = sim.wallMs;
    const timedOut = codesOf(SCANS, SCANS, () => scan(kv.with({ timeoutMs: 500 })));
    const canceled = codesOf(SCANS, SCANS, () => scan(kv, 'a/', controller.signal));
    await sim.sleep(10);
    controller.abort();
    expect([await canceled, await timedOut]).toEqual([['CANCELLED'], ['TIMED_OUT']]);
    expect(sim.wallMs - beganMs).toBeLessThan(1_000);
    for (const node of sim.world.nodes) node.resume();
    expect(await codesOf(SCANS, SCANS, () => scan(kv))).toEqual([]);
  }));

test.each(['fail', 'hang'])('scans that %s for lack of replicas hold up no others', (fault) =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    around(NodeCoordinator, 'page', async (page, given) => {
      const [request] = given;
      if (request.kind !== 'scan' || !String(Buffer.from(request.gte)).startsWith('lost/'))
        return page(...given);
      if (fault === 'hang') await sim.sleep(5_000);
      return {
        kind: 'failure',
        code: 'NO_QUORUM',
        outcome: 'none',
        message: 'needs 2 of 3',
      } as const;
    });
    const hopeless = codesOf(SCANS, SCANS, () => scan(kv, 'lost/'));
    await sim.sleep(1);
    expect(await scan(kv.with({ timeoutMs: 2_500 }))).toEqual([]);
    await hopeless;
  }),
);

test('close waits for the pages that were requested before it', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    const scans = codesOf(SCANS, SCANS, () => scan(kv));
    await sim.sleep(0);
    await kv.close();
    expect(await scans).toEqual([]);
  }));
