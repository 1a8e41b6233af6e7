// Tests the SDK's page window, which limits the scan pages that a connection has in flight.
//
// `collectErrorCodes(count, atOnce, call)` makes `count` calls, and returns their distinct error
// codes. `withConditions` simulates three nodes, whose round trip applies from `applyConditions`.

import { expect, test } from 'vitest';
import { NodeCoordinator } from '../../../src/coordinator/coordinator.js';
import type { Kv } from '../../../src/index.js';
import { withSimCluster } from '../../sim/world/sim-cluster.js';
import { all } from '../../support/shared-store.js';
import { around } from '../transactions/interference.js';
import { collectErrorCodes, withConditions } from './laws.js';
import { callAtRate } from './storm.js';

/** Several times as many pages as the page window starts with. */
const SCANS = 200;

const scan = (kv: Kv<string>, prefix = 'a/', signal?: AbortSignal) =>
  all(kv.scan({ prefix, signal }));

test('with a round trip of 200 ms, 1,000 scans a second each take less than three round trips', () =>
  withConditions({ roundTripMs: 200 }, async (kv, sim, applyConditions) => {
    applyConditions();
    const ends = await callAtRate(sim, [kv], /* perSecond */ 1_000, /* seconds */ 3, () =>
      scan(kv),
    );
    expect(ends.filter(({ error }) => error)).toEqual([]);
    // The window has had two seconds to grow.
    const lastSecond = ends.filter(({ beganMs }) => beganMs > 2_000);
    expect(Math.max(...lastSecond.map(({ beganMs, endedMs }) => endedMs - beganMs))).toBeLessThan(
      600,
    );
  }));

test('a burst of scans succeeds within two round trips, although it exceeds the initial window', () =>
  withConditions({ roundTripMs: 100 }, async (kv, _, applyConditions) => {
    applyConditions();
    expect(await collectErrorCodes(SCANS, SCANS, () => scan(kv.with({ timeoutMs: 190 })))).toEqual(
      [],
    );
  }));

test('pages that wait for a permit fail with UNAVAILABLE if no node is reachable', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    for (const node of sim.world.nodes) node.crash(/* powerLoss */ false);
    await sim.sleep(100);
    expect(await collectErrorCodes(SCANS, SCANS, () => scan(kv))).toEqual(['UNAVAILABLE']);
  }));

test('pages that wait for a permit end at their deadline, or when they are canceled', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    for (const node of sim.world.nodes) node.pause();
    const controller = new AbortController();
    const beganMs = sim.wallMs;
    const timedOut = collectErrorCodes(SCANS, SCANS, () => scan(kv.with({ timeoutMs: 500 })));
    const canceled = collectErrorCodes(SCANS, SCANS, () => scan(kv, 'a/', controller.signal));
    await sim.sleep(10);
    controller.abort();
    expect([await canceled, await timedOut]).toEqual([['CANCELLED'], ['TIMED_OUT']]);
    expect(sim.wallMs - beganMs).toBeLessThan(1_000);
    for (const node of sim.world.nodes) node.resume();
    expect(await collectErrorCodes(SCANS, SCANS, () => scan(kv))).toEqual([]);
  }));

test.each(['fail', 'hang'])(
  'scans that %s for lack of replicas do not hold up scans of other keys',
  (fault) =>
    withSimCluster(3, {}, async (sim) => {
      const kv = await sim.connect();
      // Scans of `lost/` fail with NO_QUORUM, at once or after hanging.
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
      const withoutMajority = collectErrorCodes(SCANS, SCANS, () => scan(kv, 'lost/'));
      await sim.sleep(1);
      expect(await scan(kv.with({ timeoutMs: 2_500 }))).toEqual([]);
      await withoutMajority;
    }),
);

test('close waits for the pages that were requested before it', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    const scans = collectErrorCodes(SCANS, SCANS, () => scan(kv));
    await sim.sleep(0);
    await kv.close();
    expect(await scans).toEqual([]);
  }));
