// Watches of key groups on simulated clusters. `withTwoCells` runs six nodes: `replicas` are the
// three that store the group `42`, and `others` are the rest. A `WatchRecorder` collects the
// changes of a watch, also as `lines` of the form `key=value` or `reset`.
import { expect, test } from 'vitest';
import { createClientThrough } from '../../../src/client/connect-through.js';
import { NO_BYTES } from '../../../src/core/bytes.js';
import type { NodePage, NodeWatch } from '../../../src/io/messages/link.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { startClient } from '../apps/sim-client.js';
import { addingCells, withChangingCluster } from '../membership/changing-cluster.js';
import { WatchRecorder } from '../watch/watch-recorder.js';
import { THREE_NODES, withTwoCells } from './two-cells.js';

/** Waits until the watches have delivered all writes so far. */
async function catchUp(sim: SimCluster, watches: readonly WatchRecorder<string>[]): Promise<void> {
  const { wallMs } = sim;
  await sim.until(() => watches.every(({ resolvedMs }) => resolvedMs > wallMs));
}

/** Returns the keys and values that a consumer of the watch would hold. */
function replay({ changes }: WatchRecorder<string>): Map<string, string> {
  const state = new Map<string, string>();
  for (const change of changes) {
    if (change.type === 'reset') state.clear();
    if (change.type === 'put') state.set(change.keyText, change.value);
    if (change.type === 'delete') state.delete(change.keyText);
  }
  return state;
}

test('watches of a key group start, fail over and resume while the other cell is down', () =>
  withTwoCells(async ({ sim, kv, others }) => {
    for (const id of others) sim.machine(id).crash(/* powerLoss */ false);
    await kv.put('{42}a', '1', { consistency: 'ALL' });
    // These watches begin before their client knows that the cluster has key groups.
    const early = await startClient(
      sim,
      'early',
      /* send */ undefined,
      /* host */ undefined,
      /* timeOf */ undefined,
      // Returns the client before it has connected.
      createClientThrough,
    );
    const ranges = [{ prefix: '{42}' }, { key: '{42}a' }, { gte: '{42}a', lt: '{42}b' }];
    const watches = ranges.map((range) => new WatchRecorder(early.kv.watch(range)));
    // Wait for anti-entropy, after which a resume token is valid on the other replicas too.
    await sim.sleep(4_000);
    const tokens = watches.map(({ changes }) => changes.at(-1)?.token);
    // Crashes the node that serves the watches.
    await sim.until(() => sim.feeders.length > 0);
    sim.feeders[0]?.crash(/* powerLoss */ false);
    await kv.put('{42}a', '2');
    const resumed = ranges.map(
      (range, i) => new WatchRecorder(kv.watch({ ...range, from: tokens[i] })),
    );
    await catchUp(sim, [...watches, ...resumed]);
    for (const { lines } of watches) expect(lines).toEqual(['reset', '{42}a=1', '{42}a=2']);
    for (const { lines } of resumed) expect(lines).toEqual(['{42}a=2']);
  }));

test('the watches of many connections spread over the members of a cell', () =>
  withTwoCells(async ({ sim, replicas }) => {
    const watches = [];
    // Enough connections that each of the three replicas gets at least one.
    while (watches.length < 12)
      watches.push(new WatchRecorder((await sim.connect()).watch({ prefix: '{42}' })));
    await catchUp(sim, watches);
    await sim.until(() => sim.feeders.length >= 3);
    expect(sim.feeders.map(({ id }) => id)).toEqual(replicas.toSorted());
  }));

test('watches stay exact, missing no put or delete, while the cluster grows from three nodes to nine', () =>
  withChangingCluster({ ...THREE_NODES, spares: 6 }, async (sim) => {
    const kv = await sim.connect();
    const groups = Array.from({ length: 12 }, (_, i) => `user/{${i}}/`);
    // The last two prefixes span several groups.
    const prefixes = [...groups, 'user/{1', ''];
    const keys = groups.map((group) => `${group}name`);
    const watches = new Map([
      ...prefixes.map((prefix) => [prefix, new WatchRecorder(kv.watch({ prefix }))] as const),
      ...keys.map((key) => [key, new WatchRecorder(kv.watch({ key }))] as const),
    ]);
    const stored = new Map<string, string>();
    let round = 0;
    const write = async (group: string): Promise<void> => {
      for (const key of [`${group}name`, `${group}kept${round}`, `${group}${round}`]) {
        await kv.put(key, String(round));
        stored.set(key, String(round));
      }
      await kv.delete(`${group}${round - 1}`);
      stored.delete(`${group}${round - 1}`);
    };
    const writeRound = async (): Promise<void> => {
      round++;
      await Promise.all([...groups.map(write), sim.sleep(200)]);
    };
    const expectExact = async (): Promise<void> => {
      await catchUp(sim, [...watches.values()]);
      for (const [prefix, seen] of watches)
        expect(replay(seen), prefix).toEqual(
          new Map([...stored].filter(([key]) => key.startsWith(prefix))),
        );
    };
    await writeRound();
    await expectExact();
    await sim.begin(addingCells('n4 n5 n6 n7 n8 n9'));
    do await writeRound();
    while (sim.world.members.layout.isChanging);
    await expectExact();
    await writeRound();
    await expectExact();
    expect(new Set(keys.flatMap((key) => kv.preferenceOf(key))).size).toBe(9);
    for (const key of keys) {
      // Every watch starts with a reset. It resets again only if its key has moved to another cell.
      const resets = watches.get(key)?.lines.filter((line) => line === 'reset');
      const hasMoved = !kv.preferenceOf(key).includes('n1');
      expect(resets, key).toHaveLength(hasMoved ? 2 : 1);
    }
  }));

test('a client that computes no partitions can watch a group on any of its replicas', () =>
  withTwoCells(async ({ sim, kv, replicas, others }) => {
    // Sends one raw watch request to the node `id`. By default, it names no partitions, and has no
    // token, so it starts a new watch with the keys that exist.
    const poll = (id = '', more: Partial<NodeWatch> = {}) => {
      // '0' follows '/', so this is the range of the prefix `{42}/`.
      const range = {
        gte: Buffer.from('{42}/'),
        lt: Buffer.from('{42}0'),
        reverse: false,
        limit: 100,
      };
      const watch = {
        fromNow: false,
        waitMs: 0,
        keysOnly: false,
        partitions: NO_BYTES,
        token: NO_BYTES,
      };
      const call = { level: 'QUORUM', zone: '', timeoutMs: 0, traceparent: NO_BYTES } as const;
      const request = { kind: 'watch', ...range, ...watch, ...call, ...more } as const;
      return sim.node(id).coordinator.page(request, sim.deadlineOn(id));
    };
    /**
     * Returns the bitmap of a node's partitions. A range that starts at the first key needs all
     * partitions, so the node refuses it, and names its own in the error (proto/README.md).
     */
    const askForPartitions = async (id = '') => {
      const error = JSON.stringify(await poll(id, { gte: NO_BYTES }));
      return Buffer.from(/has only (\S+);/.exec(error)?.[1] ?? '', 'base64');
    };
    const oneEntry = { entries: { length: 1 } };
    await kv.put('{42}/a', '', { consistency: 'ALL' });
    for (const id of replicas) expect(await poll(id)).toMatchObject(oneEntry);
    // A node of the other cell refuses, unless the request is limited to its own partitions.
    expect(await poll(others[0])).toMatchObject({ code: 'INVALID_ARGUMENT' });
    const elsewhere = { partitions: await askForPartitions(others[0]) };
    expect(await poll(others[0], elsewhere)).toMatchObject({ entries: [] });

    // A token continues the watch, so only the new key is returned. The same token works whether
    // the request names no partitions, or all those of the node.
    const { token } = (await poll(replicas[0])) as NodePage;
    await kv.put('{42}/b', '', { consistency: 'ALL' });
    for (const partitions of [NO_BYTES, await askForPartitions(replicas[0])])
      expect(await poll(replicas[0], { token, partitions })).toMatchObject(oneEntry);
  }));
