// `kvctl stream repair` on keys that no call of this release leaves: those of races in 0.11.0, of
// partial restores, and of deletions by hand. Each event is the text `LIFE POSITION`.

import { expect, test } from 'vitest';
import {
  applyRepair,
  listRemovedEvents,
  planRepair,
} from '../../../cli/commands/coordination/stream-repair.js';
import { formatSortable } from '../../../src/client/patterns/pattern-context.js';
import { bytesCodec, type Kv, type KvError } from '../../../src/index.js';
import { createStream } from '../../sim/world/seed.js';
import { all, upTo } from '../../support/shared-store.js';
import { appendCommits, eventsOf, waitForLag, withThreeNodes } from './helpers.js';

type Key = readonly [string, string];

const at = (start: number, value: string): Key => [`at/${formatSortable(start)}`, value];
const commit = (life: string, start: number, count = 1): Key =>
  at(start, JSON.stringify({ events: upTo(count).map((n) => `${life}${start + n}`), life }));
const trimPoint = (start: number): Key => [
  'at-oldest',
  JSON.stringify({ oldest: start, start, cleared: start }),
];
const mark = (start: number): Key =>
  at(start, '{"events":[0],"trimmed":1,"deleted":true,"life":"a"}');

async function repair(kv: Kv<string>, keep?: number) {
  const plan = await planRepair(kv.withCodec(bytesCodec), 's', keep, () => {});
  const removed = await eventsOf(listRemovedEvents(plan));
  if (!plan.isIntact) await applyRepair(plan);
  return { removed: removed.join(' '), isIntact: plan.isIntact };
}

test.each<[string, Key[], number | undefined, string, string]>([
  ['one late append', [commit('a', 3)], undefined, 'a3', ''],
  ['two late appends', [commit('a', 3), commit('a', 4)], undefined, 'a3 a4', ''],
  ['a late append after a gap', [commit('b', 0), commit('a', 3)], 0, 'b0', 'a3'],
  ['the same, keeping that append', [commit('b', 0), commit('a', 3)], 3, 'a3', 'b0'],
  ['a late append at the end', [commit('b', 0, 3), commit('a', 3)], 0, 'b0 b1 b2', 'a3'],
  ['one inside the last commit', [commit('b', 0, 2), commit('a', 1)], 0, 'b0 b1', 'a1'],
  [
    'one inside an earlier commit',
    [commit('b', 0, 3), commit('a', 1), commit('b', 3)],
    0,
    'b0 b1 b2 b3',
    'a1',
  ],
  [
    'one behind a trimmed stream',
    [trimPoint(2), at(0, ''), commit('b', 2), commit('a', 7)],
    2,
    'b2',
    'a7',
  ],
  [
    'a key deleted in the middle',
    [commit('a', 0), commit('a', 2), commit('a', 3)],
    2,
    'a2 a3',
    'a0',
  ],
  ['a lost trim point', [at(0, ''), at(1, ''), commit('a', 2)], undefined, 'a2', ''],
  ['the same, at a mark', [commit('a', 0), mark(1), commit('a', 2)], undefined, 'a2', 'a0'],
  ["an earlier stream's trim point", [trimPoint(9), commit('b', 0)], undefined, 'b0', ''],
  ['only the remains of a trim', [trimPoint(9), at(0, '')], undefined, '', ''],
])('after %s, a read names the command, which mends the stream', (_, keys, keep, kept, removed) =>
  withThreeNodes(async (kv) => {
    await kv.namespace('stream/s/#').putMany(keys);
    const stream = kv.stream<string>('s');
    const readAll = async () => {
      await stream.length();
      const events = await eventsOf(stream.read());
      expect(await eventsOf(stream.read({ reverse: true }))).toEqual(events.toReversed());
      return events.join(' ');
    };
    await expect(readAll()).rejects.toMatchObject({
      advice: expect.stringContaining('kvctl stream repair s'),
    });
    if (keep !== undefined)
      await expect(repair(kv)).rejects.toMatchObject({
        advice: expect.stringContaining(`--keep ${keep} `),
      });
    expect(await repair(kv, keep)).toEqual({ removed, isIntact: false });
    expect(await readAll()).toBe(kept);
    await stream.append(['next']);
    expect(await readAll()).toBe(`${kept} next`.trim());
    expect((await repair(kv)).isIntact).toBe(true);
  }),
);

test('whatever keys a stream has, one repair makes it usable, and prints each event that it removes', () =>
  withThreeNodes(async (root) => {
    for (const seed of upTo(Number(process.env['REPAIR_SEEDS'] ?? 40))) {
      const random = createStream(seed, 'repairs');
      const kv = root.namespace(`${seed}/`);
      const keys = upTo(7).flatMap((start): Key[] => {
        if (random.chance(0.4)) return [];
        if (random.chance(0.2)) return [random.chance(0.5) ? at(start, '') : mark(start)];
        return [commit(random.pick(['a', 'a', 'a', 'b']), start, random.pick([1, 1, 2]))];
      });
      const trimmed = random.chance(0.3) ? [trimPoint(random.below(9))] : [];
      await kv.namespace('stream/s/#').putMany([commit('a', 7), ...keys, ...trimmed]);
      const { removed } = await repair(kv).catch(({ advice }: KvError) =>
        repair(kv, Number(random.pick([...advice.matchAll(/--keep (\d+)/g)])[1])),
      );
      const stream = kv.stream<string>('s');
      await stream.append(['next']);
      const events = await eventsOf(stream.read());
      expect(events.at(-1), `seed ${seed}`).toBe('next');
      expect(await eventsOf(stream.read({ reverse: true }))).toEqual(events.toReversed());
      expect((await repair(kv)).isIntact, `seed ${seed}`).toBe(true);
      if (trimmed.length > 0) continue;
      const stored = keys.flatMap(([, value]) => value.match(/[ab]\d/g) ?? []);
      expect([...events, ...removed.split(' ')]).toEqual(expect.arrayContaining(stored));
    }
  }));

test.each<[string, Key[]]>([
  ['a gap', [commit('a', 0), commit('a', 2)]],
  ['only a placeholder', [at(0, '')]],
])('the status of a consumer shows a stream with %s as failing, until the repair', (_, keys) =>
  withThreeNodes(async (kv, sim) => {
    await kv.namespace('stream/s/#').putMany(keys);
    await using consumer = kv.streams('').consume('c', { handle() {}, onError() {} });
    expect(await consumer.status()).toMatchObject({
      failing: 1,
      lastError: { stream: 's', message: expect.stringContaining('kvctl stream repair s') },
    });
    await repair(kv, keys.length > 1 ? 0 : undefined);
    await waitForLag(sim, consumer);
    expect(await consumer.status()).toMatchObject({ failing: 0 });
  }),
);

test('after a repair has shortened a stream, a consumer gets the events that take the free positions', () =>
  withThreeNodes(async (kv, sim) => {
    const [stream, seen] = [kv.stream<number>('s'), [] as number[]];
    await appendCommits(stream, 1, 1, 1);
    await using consumer = stream.consume('c', {
      handle: ({ event }) => seen.push(event),
      onError() {},
    });
    await waitForLag(sim, consumer);
    await kv.delete(`stream/s/#${at(1, '')[0]}`);
    await repair(kv, 0);
    await stream.append([10, 11, 12]);
    await waitForLag(sim, consumer);
    expect(seen).toEqual([0, 1, 2, 10, 11, 12]);
  }));

test.each([
  ['keeps the snapshot of the same life', 'a', 1],
  ['removes the snapshot of another life', 'b', undefined],
])('a repair that keeps the later part %s', (_, life, state) =>
  withThreeNodes(async (kv) => {
    const snapshot: Key = ['snapshot/last', '{"state":1,"length":3}'];
    await kv.namespace('stream/s/#').putMany([commit(life, 0), commit('a', 3), snapshot]);
    await repair(kv, 3);
    expect((await kv.stream('s').loadSnapshot())?.state).toBe(state);
  }),
);

test('a repair changes no healthy stream, and removes a snapshot that is beyond the end', () =>
  withThreeNodes(async (kv) => {
    const stream = kv.stream('s');
    await expect(repair(kv)).rejects.toThrow('there is no stream "s"');
    const steps = [
      () => stream.append([0, 1, 2]),
      () => stream.trim({ before: 1 }),
      () => stream.delete(),
      () => stream.append([4]),
      () => stream.saveSnapshot({ state: 1, length: 5 }),
    ];
    for (const step of steps) {
      await step();
      expect(await repair(kv)).toEqual({ removed: '', isIntact: true });
    }
    await kv.put('stream/s/#snapshot/last', '{"state":1,"length":6}');
    await repair(kv);
    expect([await stream.loadSnapshot(), (await all(stream.read())).length]).toEqual([
      undefined,
      1,
    ]);
  }));
