// When a node may serve: at its first start, after a restart, and after losing data. The nodes are
// real, and run in virtual time. `diskOf(id).restore()` without a backup empties a node's disk.
// `held` reads a key from one node alone. The last argument of `untilServing` is its time limit.

import { describe, expect, test } from 'vitest';
import { COMMIT_COUNTER_KEY, sealNumber } from '../../../src/replica/store/meta.js';
import type { SimDisk } from '../../sim/world/disk.js';
import { ScriptedCluster } from '../../sim/world/scripted-cluster.js';
import { textOf } from '../../sim/world/sorted-entries.js';

const SECOND = 1_000;
const MINUTE = 60 * SECOND;

/** A cluster of three that serves, with a record on every node. */
async function threeNodes(): Promise<ScriptedCluster> {
  const cluster = new ScriptedCluster(3);
  for (const id of cluster.ids) await cluster.start(id);
  await cluster.untilServing(cluster.ids, SECOND);
  expect(await cluster.put('n1', 'k', 'first')).toBe('stored');
  // Let gossip tell every node the commit counters of the others.
  await cluster.advance(3 * SECOND);
  return cluster;
}

function setCommitCounter(disk: SimDisk, counter: number): void {
  const entries = disk.backup();
  entries.set(textOf(COMMIT_COUNTER_KEY), sealNumber(COMMIT_COUNTER_KEY, counter));
  disk.restore(entries);
}

function damageLog(disk: SimDisk): void {
  disk.restore(disk.backup(), 'damaged');
}

describe('the first start', () => {
  test.each([
    [1, 3],
    [2, 3],
    [3, 3],
    [4, 3],
    [5, 3],
    [5, 5],
    [3, 1],
  ])('of %i nodes with %i replicas takes milliseconds', async (size, replication) => {
    const cluster = new ScriptedCluster(size, replication);
    for (const id of cluster.ids) await cluster.start(id);
    await cluster.untilServing(cluster.ids, 200);
    expect(await cluster.put('n1', 'k', 'v')).toBe('stored');
    expect(await cluster.get(cluster.ids.at(-1) ?? '', 'k')).toBe('v');
  });

  test('of three nodes, started one after the other, needs no operator', async () => {
    const cluster = new ScriptedCluster(3);
    await cluster.start('n1');
    await cluster.advance(MINUTE);
    await cluster.start('n2');
    await cluster.advance(MINUTE);
    expect(cluster.servingState('n1')).toMatch(
      /^waiting: it needs n3 to .*\. Start n3, or check their addresses\. If this node has had data, first .*volume is mounted.*never had data.*--trust-folder TOKEN/,
    );
    expect(await cluster.put('n1', 'k', 'v')).toBe('NO_QUORUM');
    await cluster.start('n3');
    await cluster.untilServing(['n1', 'n2', 'n3'], 2 * SECOND);
    expect(await cluster.put('n1', 'k', 'v')).toBe('stored');
  });

  test('of five replicas needs four of them', async () => {
    const cluster = new ScriptedCluster(5, /* replication */ 5);
    for (const id of ['n1', 'n2', 'n3']) await cluster.start(id);
    await cluster.advance(MINUTE);
    expect(cluster.serves('n1') || cluster.serves('n2') || cluster.serves('n3')).toBe(false);
    await cluster.start('n4');
    await cluster.untilServing(['n1', 'n2', 'n3', 'n4'], 2 * SECOND);
  });

  test('of three nodes waits for an operator if one never comes', async () => {
    const cluster = new ScriptedCluster(3);
    for (const id of ['n1', 'n2']) await cluster.start(id);
    await cluster.advance(10 * MINUTE);
    expect(cluster.servingState('n1')).toContain('it needs n3 to ');
    for (const id of ['n1', 'n2']) {
      await cluster.stop(id);
      await cluster.start(id, /* trustFolder */ true);
      expect(cluster.servingState(id)).toBe('serving');
    }
    await cluster.until(
      () => cluster.node('n1').connections.gossip.memberStatuses().length > 0,
      SECOND,
    );
    await cluster.advance(SECOND);
    expect(await cluster.put('n1', 'k', 'v')).toBe('stored');
    // The late node counts as new, because nobody remembers it.
    await cluster.start('n3');
    await cluster.untilServing(['n3'], SECOND);
  });

  test('continues after an interruption, whatever had been recorded', async () => {
    const cluster = new ScriptedCluster(3);
    for (const id of cluster.ids) await cluster.start(id);
    // Advance in small steps, to interrupt the start as soon as n1 serves.
    for (let ms = 0; ms < 200 && !cluster.serves('n1'); ms++) {
      await cluster.advance(0.5);
    }
    for (const id of cluster.ids) await cluster.stop(id);
    for (const id of cluster.ids) await cluster.start(id);
    await cluster.untilServing(cluster.ids, 2 * SECOND);
  });
});

describe('a node that comes back', () => {
  test('with its data folder serves at once if its peers are there, and soon if one is missing', async () => {
    const cluster = await threeNodes();
    const incarnation = Buffer.from(cluster.node('n1').replica.incarnation);
    await cluster.stop('n1');
    await cluster.start('n1');
    await cluster.untilServing(['n1'], 50);
    expect(Buffer.from(cluster.node('n1').replica.incarnation)).toEqual(incarnation);
    await cluster.stop('n3');
    await cluster.stop('n1');
    await cluster.start('n1');
    await cluster.untilServing(['n1'], 1_100);
    await cluster.advance(SECOND);
    expect(await cluster.get('n1', 'k')).toBe('first');
  });

  test('and reaches no other node serves its data after half a minute', async () => {
    const cluster = await threeNodes();
    for (const id of cluster.ids) await cluster.stop(id);
    await cluster.start('n1');
    await cluster.advance(29 * SECOND);
    expect(cluster.servingState('n1')).toBe(
      'waiting: it has just started, and is waiting to hear from n2, n3',
    );
    await cluster.untilServing(['n1'], 2 * SECOND);
    expect(await cluster.held('n1', 'k')).toBe('first');
  });

  test.each(['an empty folder', 'an older folder', 'a damaged log', 'a store that does not open'])(
    'with %s is rebuilt before it serves, in an incarnation that the others have recorded',
    async (what) => {
      const cluster = await threeNodes();
      await cluster.stop('n3');
      const older = cluster.diskOf('n3').backup();
      await cluster.start('n3');
      await cluster.untilServing(['n3'], SECOND);
      const incarnation = Buffer.from(cluster.node('n3').replica.incarnation);
      expect(await cluster.put('n1', 'k', 'second')).toBe('stored');
      expect(await cluster.put('n1', 'other', 'new')).toBe('stored');
      await cluster.advance(3 * SECOND);
      await cluster.stop('n3');
      if (what === 'an empty folder') cluster.diskOf('n3').restore();
      else if (what === 'an older folder') cluster.diskOf('n3').restore(older);
      else if (what === 'a damaged log') damageLog(cluster.diskOf('n3'));
      else cluster.diskOf('n3').unreadable = true;

      await cluster.stop('n2');
      await cluster.start('n3');
      await cluster.advance(5 * SECOND);
      expect(cluster.servingState('n3')).toMatch(
        /^refilling: .*to be rebuilt it needs n2\. .*not mounted.*If the data of n2 will never come back, restart n3 once/,
      );
      // One source is not enough: it may lack what n3 had acknowledged together with n2.
      expect(await cluster.get('n1', 'k')).toBe('NO_QUORUM');

      await cluster.start('n2');
      await cluster.untilServing(['n3'], 5 * SECOND);
      expect(await cluster.held('n3', 'k')).toBe('second');
      expect(await cluster.held('n3', 'other')).toBe('new');
      const next = Buffer.from(cluster.node('n3').replica.incarnation);
      expect(Buffer.compare(next, incarnation)).toBeGreaterThan(0);
      for (const id of ['n1', 'n2']) {
        const remembered = cluster.node(id).replica.peerMemory.of('n3');
        expect(Buffer.from(remembered?.incarnation ?? [])).toEqual(next);
      }
      // A restart changes nothing.
      await cluster.stop('n3');
      await cluster.start('n3');
      await cluster.untilServing(['n3'], SECOND);
      expect(Buffer.from(cluster.node('n3').replica.incarnation)).toEqual(next);
    },
  );

  test.each([0, 1])(
    'without a commit that its peers remember is rebuilt, even if it meets them only after %i further starts',
    async (starts) => {
      const cluster = await threeNodes();
      const rememberedCounter = cluster.node('n2').replica.peerMemory.of('n3')?.commitCounter ?? 0;
      await cluster.stop('n3');
      // A torn log, as after any crash. But this part of it had been synced.
      setCommitCounter(cluster.diskOf('n3'), rememberedCounter - 1);
      await cluster.stop('n1');
      await cluster.stop('n2');
      for (let i = 0; i < starts; i++) {
        await cluster.start('n3');
        await cluster.untilServing(['n3'], MINUTE);
        await cluster.stop('n3');
      }
      await cluster.start('n3');
      await cluster.untilServing(['n3'], MINUTE);
      // New commits raise n3's counter past the remembered one, which must not hide the loss.
      for (let i = 0; i < 5; i++) {
        const commit = cluster.node('n3').replica.introductions.persist();
        await cluster.advance(10);
        await commit;
      }
      await cluster.start('n1');
      await cluster.start('n2');
      await cluster.until(() => !cluster.serves('n3'), SECOND);
      expect(cluster.servingState('n3')).toMatch(
        /^refilling: n[12] remembers it at commit \d+, which/,
      );
      await cluster.untilServing(['n3'], 5 * SECOND);
    },
  );

  test('with an old data folder is recognized, even if the cluster was idle', async () => {
    const cluster = await threeNodes();
    const incarnation = Buffer.from(cluster.node('n3').replica.incarnation);
    await cluster.stop('n3');
    const older = cluster.diskOf('n3').backup();
    await cluster.start('n3');
    await cluster.advance(3 * SECOND);
    await cluster.stop('n3');
    cluster.diskOf('n3').restore(older);
    await cluster.start('n3');
    await cluster.untilServing(['n3'], 2 * SECOND);
    const next = Buffer.from(cluster.node('n3').replica.incarnation);
    expect(Buffer.compare(next, incarnation)).toBeGreaterThan(0);
  });

  test('after losing its data refuses all requests, and says why', async () => {
    const cluster = await threeNodes();
    await cluster.stop('n2');
    await cluster.stop('n3');
    cluster.diskOf('n3').restore();
    await cluster.start('n3');
    await cluster.advance(SECOND);
    const { replica } = cluster.node('n3');
    const why = { kind: 'refused', code: 'UNAVAILABLE', message: expect.stringContaining('n1') };
    // Any RPC will do. This one asks for the horizons of all partitions.
    const request = { partitions: new Uint8Array(32).fill(0xff), placementVersion: 1 };
    expect(await replica.callRpc('horizons', request, Infinity)).toMatchObject(why);
    expect(cluster.servingState('n3')).toContain(
      'its data folder was empty, but n1 knows that it has run before',
    );
    expect(replica.connected).toBe(false);
  });
});

describe('a node whose store is damaged, and whose data has no other replica,', () => {
  test.each(['unreadable', 'damaged'] as const)(
    'does not start if its store is %s, unless an operator trusts the folder',
    async (how) => {
      const cluster = new ScriptedCluster(1);
      await cluster.start('n1');
      await cluster.untilServing(['n1'], SECOND);
      expect(await cluster.put('n1', 'k', 'v')).toBe('stored');
      await cluster.stop('n1');
      if (how === 'damaged') damageLog(cluster.diskOf('n1'));
      else cluster.diskOf('n1').unreadable = true;
      for (let attempt = 0; attempt < 2; attempt++) {
        await expect(cluster.start('n1')).rejects.toMatchObject({
          code: 'STORE_FAILED',
          advice: expect.stringContaining('--trust-folder') as string,
        });
      }
      await cluster.start('n1', /* trustFolder */ true);
      await cluster.untilServing(['n1'], SECOND);
      expect(await cluster.get('n1', 'k')).toBe('v');
    },
  );
});

describe('two replicas of a key that have both lost data', () => {
  test('do not start empty without an operator if their stores cannot be opened', async () => {
    const cluster = await threeNodes();
    for (const id of cluster.ids) {
      await cluster.stop(id);
      cluster.diskOf(id).unreadable = id !== 'n1';
    }
    for (const id of ['n2', 'n3']) await cluster.start(id);
    await cluster.advance(MINUTE);
    for (const id of ['n2', 'n3']) expect(cluster.servingState(id)).toMatch(/^refilling: /);
    await cluster.start('n1');
    await cluster.advance(MINUTE);
    expect(await cluster.get('n1', 'k')).toBe('NO_QUORUM');
    expect(cluster.servingState('n2')).toMatch(/^refilling: .*n3 has also lost data/);
  });

  test('advise mounting their volumes while they copy, and --trust-folder only afterwards', async () => {
    const cluster = await threeNodes();
    const emptied = ['n2', 'n3'];
    for (const id of emptied) await cluster.stop(id);
    for (const id of emptied) cluster.diskOf(id).restore();
    for (const id of emptied) await cluster.start(id);
    const untilSaid = (text: string) =>
      cluster.until(() => cluster.servingState('n2').includes(text), MINUTE);
    await untilSaid('If their folders still exist');
    expect(cluster.servingState('n2')).toMatch(/rebuilt from n1, .*n3 has also lost data/);
    await untilSaid('--trust-folder');
    expect(await cluster.held('n2', 'k')).toBe('first');
  });

  test.each([
    ['two emptied folders', ['n2', 'n3']],
    ['three damaged ones', ['n1', 'n2', 'n3']],
  ])('serve again once an operator has followed their advice: %s', async (what, ids) => {
    const cluster = await threeNodes();
    for (const id of ids) await cluster.stop(id);
    for (const id of ids) {
      if (what === 'two emptied folders') cluster.diskOf(id).restore();
      else damageLog(cluster.diskOf(id));
    }
    for (const id of ids) await cluster.start(id);
    // All waiting nodes must name the same node to restart with --trust-folder. The last one needs
    // no restart.
    for (let step = 1; step < ids.length; step++) {
      await cluster.advance(MINUTE);
      const waiting = ids.filter((id) => !cluster.serves(id));
      const advised = waiting.map(
        (id) => /restart (n\d) once with/.exec(cluster.servingState(id))?.[1],
      );
      expect(advised).toEqual(waiting.map(() => waiting[0]));
      await cluster.stop(waiting[0] ?? '');
      await cluster.start(waiting[0] ?? '', /* trustFolder */ true);
    }
    await cluster.untilServing(cluster.ids, 10 * SECOND);
    for (const id of cluster.ids) expect(await cluster.held(id, 'k')).toBe('first');
  });
});

test("a member that is misrouted to a clone does not stop the clone's original", async () => {
  const cluster = await threeNodes();
  const staging = new ScriptedCluster(3, /* replication */ 3, /* beside */ cluster);
  for (const id of cluster.ids) await cluster.stop(id);
  for (const id of cluster.ids) staging.diskOf(id).restore(cluster.diskOf(id).backup());
  for (const id of staging.ids) await staging.start(id);
  for (const id of ['n1', 'n2']) await cluster.start(id);
  await cluster.untilServing(['n1', 'n2'], MINUTE);

  // When n3 dials n1, it reaches the n1 of the clone.
  cluster.misroute('n3', 'n1', staging);
  await cluster.start('n3');
  await cluster.advance(5 * SECOND);
  expect(cluster.node('n1').refusalOf('n3')?.code).toBe('LOCKED');
  expect(cluster.servingState('n1')).toBe('serving');
  expect(await cluster.get('n1', 'k')).toBe('first');
});
