// A pattern, such as a queue or a stream, stores many keys. If its name or namespace has a key
// group, all those keys must belong to that group, so that only the group's replicas are needed.
//
// `withTwoCells` simulates six nodes. `replicas` are the three that store the group `42`, `others`
// are the rest, and `calledNodes` collects the nodes to which `kv` has sent a request.

import { EventEmitter } from 'node:events';
import { promisify } from 'node:util';
import { expect, test } from 'vitest';
import { quorateStore } from '../../../src/adapters/express-session.js';
import { KeyvQuorate } from '../../../src/adapters/keyv.js';
import { quorateDriver } from '../../../src/adapters/unstorage.js';
import { findGroup } from '../../../src/core/cluster/key-groups.js';
import { isReserved } from '../../../src/core/reserved-keys.js';
import type { Kv } from '../../../src/index.js';
import { ALL_RECORDS, userKeyOf } from '../../../src/replica/store/layout.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { all } from '../../support/shared-store.js';
import { withTwoCells } from './two-cells.js';

/**
 * Ids whose braces must not move a key into another group, including unbalanced and empty braces.
 */
const IDS = ['plain', '{1}', '{2}', '{3}', '{4}', '{', '{}', '}'];
const COUNT = IDS.length;

/** For each pattern, a function that uses most of its methods under the given name. */
const PATTERNS: Record<string, (kv: Kv<string>, name: string, sim: SimCluster) => Promise<void>> = {
  async keys(kv, name) {
    const keys = kv.namespace(`keys/${name}/`);
    await keys.putMany(IDS.map((id) => [id, '']));
    await keys.transaction(async (tx) => {
      for (const id of IDS) tx.put(id, `${await tx.get(id)}x`);
    });
    const { requestId } = await keys.transaction().put('{1}', 'y').put('{2}', 'y').commit();
    await keys.outcome(requestId);
    await keys.snapshot(IDS);
    expect(await all(keys.scan({ reverse: true, after: '}', pageSize: 2 }))).toHaveLength(
      COUNT - 1,
    );
    expect(await keys.count('')).toBe(COUNT);
    expect(await kv.deletePrefix(`keys/${name}`)).toBe(COUNT);
  },
  async stream(kv, name, sim) {
    const stream = kv.stream<string>(name);
    const applied = new Set<string>();
    const consumer = stream.consume(name, { apply: ({ event }) => void applied.add(event) });
    const first = stream.watch()[Symbol.asyncIterator]();
    const watched = first.next();
    for (const [expected, id] of IDS.entries()) await stream.append([id], { id, expected });
    expect(await watched).toMatchObject({ value: { position: 0 } });
    await first.return?.();
    await sim.until(() => applied.size === COUNT);
    expect(await consumer.status()).toMatchObject({ failing: 0 });
    await consumer.stop();
    await stream.redact(COUNT - 1, 'redacted');
    await stream.saveSnapshot({ state: 'state', length: COUNT });
    await stream.trim({ keepLast: 1 });
    expect(await all(stream.read({ from: COUNT - 1 }))).toMatchObject([{ event: 'redacted' }]);
    expect(await stream.loadSnapshot()).toMatchObject({ state: 'state' });
    expect(await all(kv.streams(name).list())).toMatchObject([{ name, length: COUNT }]);
    await stream.delete();
  },
  async queue(kv, name, sim) {
    const queue = kv.queue<string>(name);
    const handled: string[] = [];
    const handle = (id: string): void => {
      handled.push(id);
      if (id === '{1}') throw new Error('fails');
    };
    await queue.add('no id');
    const worker = queue.work(handle, { retries: 0, onError: () => {} });
    for (const id of IDS) await queue.add(id, { id, keepIdMs: 60_000, delayMs: id.length - 1 });
    await sim.until(() => handled.length === COUNT + 1);
    await worker.stop();
    expect(await all(queue.deadLetters())).toMatchObject([{ id: '{1}' }]);
    await queue.retry('{1}');
    expect(await queue.stats()).toMatchObject({ waiting: 1, dead: 0 });
  },
  async lock(kv, name, sim) {
    const held = await kv.lock(name);
    const next = kv.lock(name);
    await sim.sleep(300);
    await held.release();
    await (await next).release();
  },
  async election(kv, name) {
    const leadership = await kv.election(name).campaign('me');
    const leaders = kv.election(name).observe()[Symbol.asyncIterator]();
    expect(await leaders.next()).toMatchObject({ value: { value: 'me' } });
    await leaders.return?.();
    await leadership.resign();
  },
  async saga(kv, name) {
    const saga = kv.saga(name, [{ name: '{step}', run: () => 1 }]);
    const resuming = saga.resume();
    for (const id of IDS) expect(await saga.run(id, 0)).toMatchObject({ state: 'done' });
    await resuming.stop();
  },
  async crdts(kv, name) {
    const [counter, set, map] = [kv.mergingCounter(name), kv.mergingSet(name), kv.mergingMap(name)];
    for (const id of IDS) await Promise.all([counter.add(), set.add(id), map.set(id, 1)]);
    expect(await counter.get()).toBe(COUNT);
    expect(await set.values()).toEqual(new Set(IDS));
    expect((await map.entries()).size).toBe(COUNT);
  },
  async adapters(kv, name) {
    const options = { prefix: `adapter/${name}/` };
    const keyv = new KeyvQuorate(kv, options);
    const driver = quorateDriver(kv, options);
    const sessions = quorateStore({ Store: EventEmitter }, kv, options);
    for (const id of IDS) {
      await keyv.set(id, 'v');
      await driver.setItem(`item${id}`, 'v', {});
      await promisify(Reflect.get(sessions, 'set') as Function)(id, { cookie: {} });
    }
    await keyv.clear();
    // Keyv has cleared its own keys. Those of the other two adapters remain.
    expect(await kv.count(options.prefix)).toBe(2 * COUNT);
  },
};

/** Lists the keys on these nodes' disks, including deleted ones. */
function listStoredKeys(sim: SimCluster, ids: readonly string[]): Buffer[] {
  const entries = ids.flatMap((id) => sim.machine(id).disk.entries(ALL_RECORDS));
  return entries.map(([storeKey]) => Buffer.from(userKeyOf(storeKey)));
}

const groupOf = (key: Buffer): string => Buffer.from(findGroup(key) ?? []).toString();

test.each([
  // Each row: what has the group, the namespace, and the pattern's name. The first braces count.
  ['name', 'app/', 'a{42}b'],
  ['namespace', '{42}/', '{7}'],
])('every pattern stays in the group that its %s specifies', (_, namespace, name) =>
  withTwoCells(async ({ sim, kv, replicas, others, calledNodes }) => {
    for (const [pattern, run] of Object.entries(PATTERNS)) {
      await run(kv.namespace(namespace), name, sim);
      expect(
        others.filter((id) => calledNodes.has(id)),
        pattern,
      ).toEqual([]);
    }
    const keys = listStoredKeys(sim, replicas).filter((key) => !isReserved(key));
    expect(new Set(keys.map(groupOf))).toEqual(new Set(['42']));
    expect(listStoredKeys(sim, others).map(String)).toEqual([]);
  }),
);

test('every pattern works with only a majority of the replicas of its group', () =>
  withTwoCells(async ({ sim, kv, replicas, others }) => {
    for (const id of [...others, ...replicas.slice(0, 1)])
      sim.machine(id).crash(/* powerLoss */ false);
    for (const run of Object.values(PATTERNS)) await run(kv, '{42}', sim);
    // The unclosed brace also matches other groups, such as `{420}`, whose replicas are down.
    await expect(kv.count('keys/{42', { timeoutMs: 200 })).rejects.toMatchObject({
      retryable: true,
    });
  }));

test('a pattern without a key group finds all its keys, whatever braces their ids have', () =>
  withTwoCells(async ({ sim, kv, others }) => {
    for (const name of ['plain', '{unclosed'])
      for (const run of Object.values(PATTERNS)) await run(kv, name, sim);
    expect(listStoredKeys(sim, others)).not.toEqual([]);
  }));

test('a key can close the brace that its namespace opened, and the id of a saga run can name a group', () =>
  withTwoCells(async ({ sim, kv, others }) => {
    const users = kv.namespace('user/{');
    // These keys are in the groups 420, 421 and so on, so the count needs both cells.
    await users.putMany(Array.from({ length: 20 }, (_, i) => [`42${i}}/cart`, '']));
    expect(await users.count('42')).toBe(20);
    for (const id of others) sim.machine(id).crash(/* powerLoss */ false);
    await users.put('42}/cart', '');
    expect(await users.count('42}')).toBe(1);
    const saga = kv.saga('buy', [{ name: 'pay', run: () => 1 }]);
    expect(await saga.run('{42}', 0)).toMatchObject({ state: 'done' });
  }));
