// Tests appends that are in flight while their stream is deleted, and streams whose keys no call can
// have left. Also counts the requests with which a call finds and checks the end of a stream.
//
// A *commit* is the key `stream/NAME/#at/POSITION` that holds the events of one append.
// `appendCommits(stream, 2, 1)` makes appends of two events and one event, numbered from 0.
// `startHeldClient` starts a client whose matching calls are held until `release`.

import { describe, expect, test, vi } from 'vitest';
import { connectionOf } from '../../../src/client/connect-through.js';
import { formatSortable } from '../../../src/client/patterns/pattern-context.js';
import type { Kv, Stream } from '../../../src/index.js';
import { all, upTo } from '../../support/shared-store.js';
import { startClient } from '../apps/sim-client.js';
import { eventsOf, appendCommits, startHeldClient, withThreeNodes, writesKey } from './helpers.js';

type Write = (kv: Kv<string>, event: string) => Promise<unknown>;

const keyAt = (position: number) => `stream/s/#at/${formatSortable(position)}`;

const append: Write = (kv, event) => kv.stream('s').append([event]);
const appendInCallback: Write = (kv, event) =>
  kv.transaction((tx) => tx.append(kv.stream('s'), [event]));

const WRITES: [string, Write][] = [
  ['an append', append],
  ['an append in a callback transaction', appendInCallback],
  [
    'an append in a conditional transaction',
    (kv, event) => kv.transaction().append(kv.stream('s'), [event]).commit(),
  ],
];

describe.each(WRITES)('%s that a deletion overtakes', (_, write) => {
  test.each([[[]], [[2, 3]]])('follows the new commits of the sizes %j', (sizes) =>
    withThreeNodes(async (kv, sim) => {
      const stream = kv.stream<number>('s');
      await appendCommits(stream, 2, 1);
      const slow = await startHeldClient(sim, (call) => writesKey(call, '#at/'));
      const writing = write(slow.kv, 'late');
      await slow.untilHeld();
      await stream.delete();
      await appendCommits(stream, ...sizes);
      slow.release();
      await writing;
      const events = [...upTo(sizes.length && 5), 'late'];
      const expected = events.map((event, index) => ({ position: 4 + index, event }));
      expect(await all(stream.read())).toMatchObject(expected);
      expect(await all(stream.read({ reverse: true }))).toMatchObject(expected.reverse());
    }),
  );
});

test.each([
  ['follows a gap', 5, undefined],
  ['lies inside another commit', 2, undefined],
  ['is of another life', 4, '0123456789abcdef'],
])('a last commit that %s fails every call, until the stream is deleted', (_, position, life) =>
  withThreeNodes(async (kv, sim) => {
    const stream = kv.stream<number>('s');
    await appendCommits(stream, 1, 3);
    await kv.put(keyAt(position), JSON.stringify({ events: [-1], life }));
    const stored = await all(kv.scan({ prefix: 'stream/' }));
    const damage = { advice: expect.stringContaining('kvctl stream repair s') };
    for (const [, write] of WRITES) await expect(write(kv, 'next')).rejects.toMatchObject(damage);
    await expect(stream.length()).rejects.toMatchObject(damage);
    await expect(stream.trim({ keepLast: 1 })).rejects.toMatchObject(damage);
    await expect(all(stream.read({ reverse: true }))).rejects.toMatchObject(damage);
    const [handle, onError] = [vi.fn(), vi.fn()];
    const consumer = stream.consume('c', { handle, onError });
    await sim.until(() => onError.mock.calls.length > 0);
    await consumer.stop();
    expect([handle.mock.calls, onError.mock.lastCall?.[0]]).toMatchObject([[], damage]);
    expect(await all(kv.scan({ prefix: 'stream/' }))).toEqual(stored);
    await stream.delete();
    await stream.append([9], { expected: 0 });
    const [event, ...others] = await all(stream.read());
    expect([event?.event, others]).toEqual([9, []]);
    expect(event?.position).toBeGreaterThan(Math.max(position + 1, 4));
  }),
);

test('an append changes nothing about an earlier gap, so the missing commit can be restored', () =>
  withThreeNodes(async (kv) => {
    const stream = kv.stream<number>('s');
    await appendCommits(stream, 1, 1, 1, 1);
    const saved = (await kv.get(keyAt(1))) as string;
    await kv.delete(keyAt(1));
    await stream.append([4]);
    await expect(all(stream.read())).rejects.toThrow('lacks the event at 1');
    await kv.put(keyAt(1), saved);
    expect(await eventsOf(stream.read())).toEqual(upTo(5));
  }));

test.each<[string, (stream: Stream<unknown>) => Promise<unknown>]>([
  ['one commit', (stream) => stream.append([0])],
  ['several commits', (stream) => appendCommits(stream as Stream<number>, 2, 1, 3)],
  [
    'large commits',
    async (stream) => {
      for (const _ of upTo(2)) await stream.append(['x'.repeat(400_000)]);
    },
  ],
  ['deleted commits', (stream) => stream.append([0]).then(() => stream.delete())],
  [
    'trimmed commits',
    (stream) =>
      appendCommits(stream as Stream<number>, 1, 1, 1).then(() => stream.trim({ keepLast: 1 })),
  ],
])('calls on a stream of %s need no extra request to check its end', (_, prepare) =>
  withThreeNodes(async (kv, sim) => {
    await prepare(kv.stream('s'));
    const requests: string[] = [];
    const client = await startClient(sim, 'c', (call, link) => {
      requests.push(call.kind);
      link.send(call);
    });
    for (const { link } of connectionOf(client.kv).map.nodes) {
      const fetchPage = link.fetchPage.bind(link);
      link.fetchPage = (request, signal) => (requests.push('scan'), fetchPage(request, signal));
    }
    const count = (call: Promise<unknown>) => call.then(() => requests.splice(0).join(' '));
    const stream = client.kv.stream('s');
    expect(await count(stream.length())).toBe('scan');
    expect(await count(all(stream.read({ reverse: true, limit: 1 })))).toBe('get scan');
    expect(await count(stream.append(['a']))).toBe('scan put');
    expect(await count(appendInCallback(client.kv, 'b'))).toMatch(/^scan (put|commit)$/);
    const from = (await kv.stream('s').length()) - 1;
    expect(await count(all(stream.read({ from })))).toBe('scan scan');
  }),
);

test('an append that loses four races scans for the end of the stream only once', () =>
  withThreeNodes(async (kv, sim) => {
    await appendCommits(kv.stream('s'), 1);
    let losses = 0;
    const client = await startClient(sim, 'c', (call, link) => {
      const winning = losses++ < 4 ? append(kv, 'winner') : Promise.resolve();
      void winning.then(() => link.send(call));
    });
    const scans = connectionOf(client.kv).map.nodes.map(({ link }) => vi.spyOn(link, 'fetchPage'));
    expect(await append(client.kv, 'loser')).toEqual({ appended: true, length: 6 });
    expect(scans.flatMap(({ mock }) => mock.calls)).toHaveLength(1);
  }));
