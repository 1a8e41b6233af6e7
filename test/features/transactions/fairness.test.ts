// The order in which the SDK sends the commits of one connection, and when it hedges a slow commit.

import { describe, expect, test } from 'vitest';
import { COMMIT_WINDOW } from '../../../src/core/load/tuning.js';
import { RESULT_CODES } from '../../../src/core/paxos/dedup-table.js';
import { encodeVersion, ZERO_VERSION } from '../../../src/core/records/version.js';
import type { Kv } from '../../../src/index.js';
import { SUCCESS_RESPONSE, type NodeResponse } from '../../../src/io/messages/link.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { upTo } from '../../support/shared-store.js';
import { FakeCluster, type Behavior } from '../../unit/client/fake-cluster.js';
import { withoutGuards } from './interference.js';

function commit(kv: Kv<string>, ...keys: string[]) {
  return keys.reduce((tx, key) => tx.put(key, 'v'), kv.transaction()).commit();
}

/** Makes the fake node respond to its nth call 10 ms after the previous one. */
function delayed(n: number): Behavior {
  return { kind: 'serve', delayMs: 20 + 10 * n };
}

describe('a transaction keeps its position among the commits of its connection', () => {
  // The SDK sends 256 commits at once (`COMMIT_WINDOW`). The early transaction takes one of those
  // permits, so `later/255` is the first that has to wait.
  const APPLIED = {
    ...SUCCESS_RESPONSE,
    result: RESULT_CODES.applied,
    version: encodeVersion(ZERO_VERSION),
  };
  const ABORTED = { ...SUCCESS_RESPONSE, result: RESULT_CODES.never };

  /**
   * Begins `early`, and then a backlog of other transactions. The node ends one commit every 10 ms,
   * the first with `response`. Returns the first keys of the commits that are sent meanwhile.
   */
  async function sentAfter(early: string[][], response: NodeResponse): Promise<string[]> {
    const cluster = new FakeCluster(1, 1);
    const kv = await cluster.connect();
    const node = cluster.node('n1');
    node.script = upTo(4).map(delayed);
    // Only the first four commits end during the test.
    node.behavior = delayed(100);
    let responses = 0;
    cluster.execute = () => (responses++ === 0 ? response : APPLIED);
    for (const keys of early) void commit(kv, ...keys);
    await cluster.time.advance(1);
    for (const n of upTo(COMMIT_WINDOW.calls + 10)) void commit(kv, `later/${n}`);
    await cluster.time.advance(60);
    return cluster.sent.slice(COMMIT_WINDOW.calls).map(({ key }) => key);
  }

  test('while it waits for a key', async () => {
    const sent = await sentAfter([['a'], ['b', 'a']], APPLIED);
    expect(sent).toEqual(['later/255', 'b', 'later/256', 'later/257']);
  });

  test('when it is aborted and starts again', async () => {
    const sent = await sentAfter([['a']], ABORTED);
    expect(sent).toEqual(['later/255', 'a', 'later/256', 'later/257']);
  });
});

/** Plays a scene on three nodes with a round trip of 500 ms between them. A commit takes four. */
function play(scene: (kv: Kv<string>, sim: SimCluster) => Promise<void>): Promise<void> {
  // Turns off stages and guarded accepts, which would save round trips.
  withoutGuards();
  return withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    for (const from of upTo(3)) for (const to of upTo(3)) sim.world.network.delay(from, to, 250);
    await scene(kv, sim);
  });
}

describe('when commits are slow', () => {
  /** The client's host in the simulated network. The nodes are the hosts 0 to 2. */
  const CLIENT = 3;

  test.each([
    { name: 'the first commit', earlierCommits: 0 },
    { name: 'a later commit', earlierCommits: 1 },
  ])('$name is not hedged if its node begins to lag by 150 ms', ({ earlierCommits }) =>
    play(async (kv, sim) => {
      if (earlierCommits > 0) await commit(kv, 'earlier');
      const committing = commit(kv, 'a', 'b');
      // Host 0 is n1, the coordinator. It begins to lag while the commit is running.
      await sim.sleep(earlierCommits > 0 ? 10 : 1_000);
      sim.world.network.delay(CLIENT, 0, 150);
      await sim.until(() => kv.cluster().members.some(({ lagging }) => lagging));
      expect(await committing).toMatchObject({ committed: true });
      expect(kv.cluster().hedgedRequests).toBe(0);
    }),
  );

  test('a commit is hedged within 2.5 s if its node stops responding', () =>
    play(async (kv, sim) => {
      await commit(kv, 'earlier');
      sim.world.network.cut(CLIENT, 0);
      const committing = commit(kv, 'a', 'b');
      expect(await sim.until(() => kv.cluster().hedgedRequests > 0)).toBeLessThan(2_500);
      expect(await committing).toMatchObject({ committed: true });
    }));
});
