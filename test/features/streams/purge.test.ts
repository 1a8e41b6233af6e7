// Tests `streams.purge`, which removes the keys of deleted streams, and so frees their positions.
//
// A deletion leaves a *mark* at the stream's end. `appendCommits(stream, 2, 1)` makes appends of two
// events and one event, numbered from 0.

import { expect, test, vi } from 'vitest';
import { HOUR_MS, INVALID, upTo } from '../../support/shared-store.js';
import { startClient } from '../apps/sim-client.js';
import {
  appendCommits,
  eventsOf,
  jumpToHour,
  purge,
  startHeldClient,
  waitForLag,
  withThreeNodes,
  writesKey,
} from './helpers.js';

test('a purge removes all keys of the streams that were deleted long enough ago', () =>
  withThreeNodes(async (kv, sim) => {
    for (const name of ['live', 'old', 'recent', 'reused'])
      await appendCommits(kv.stream(name), 2, 1);
    // These are more checkpoints than fit in one transaction.
    await kv.putMany(upTo(40).map((n) => [`stream/old/#consumer/${n}`, '{"position":1}'] as const));
    for (const name of ['old', 'reused']) await kv.stream(name).delete();
    await kv.stream('reused').append([9]);
    await jumpToHour(sim, 3);
    await kv.stream('recent').delete();
    await expect(kv.streams('').purge({ olderThanMs: HOUR_MS })).rejects.toMatchObject(INVALID);
    expect(await purge(kv)).toEqual({ purged: 1, kept: 1, live: 2 });
    expect(await kv.count('stream/old/')).toBe(0);
    expect(await kv.stream('old').append([0])).toEqual({ appended: true, length: 1 });
    expect(await eventsOf(kv.stream('reused').read())).toEqual([9]);
  }));

test('a purge finishes an interrupted deletion, and a later one removes its keys', () =>
  withThreeNodes(async (kv, sim) => {
    await appendCommits(kv.stream('s'), 1, 1, 1);
    const { kv: crashing } = await startClient(sim, 'crashing', (call, link) => {
      if (call.kind !== 'put' || !writesKey(call, '0001')) link.send(call);
    });
    await expect(crashing.stream('s').delete()).rejects.toMatchObject({ outcome: 'unknown' });
    await jumpToHour(sim, 3);
    for (const _ of upTo(2)) expect(await purge(kv)).toMatchObject({ kept: 1 });
    await jumpToHour(sim, 5);
    expect([await purge(kv), await kv.count('')]).toMatchObject([{ purged: 1 }, 0]);
  }));

test('an append that follows an old mark keeps a purge from removing it', () =>
  withThreeNodes(async (kv, sim) => {
    await appendCommits(kv.stream('s'), 1);
    await kv.stream('s').delete();
    await jumpToHour(sim, 3);
    const slow = await startHeldClient(sim, (call) => call.kind === 'put');
    const appending = slow.kv.stream('s').append([0]);
    await slow.untilHeld();
    expect(await purge(kv)).toMatchObject({ kept: 1 });
    slow.release();
    expect(await appending).toEqual({ appended: true, length: 3 });
  }));

test.each([false, true])(
  'a watch and a consumer of a long deleted stream get its next events (purged: %s)',
  (isPurged) =>
    withThreeNodes(async (kv, sim) => {
      const stream = kv.stream<number>('s');
      const [seen, onError] = [[] as number[], vi.fn()];
      await using consumer = stream.consume('c', { handle: (at) => seen.push(at.event), onError });
      await appendCommits(stream, 1);
      await waitForLag(sim, consumer);
      await stream.delete();
      const watching = stream.watch()[Symbol.asyncIterator]();
      const next = watching.next().catch((error: unknown) => error);
      await jumpToHour(sim, 3);
      if (isPurged) expect(await purge(kv)).toMatchObject({ purged: 1 });
      // An append that fails still renews the mark, which the watch then sees by itself.
      await stream.append([0], { expected: 1 });
      await sim.sleep(500);
      await stream.append([1, 2, 3]);
      expect(await next).toMatchObject({ value: { position: isPurged ? 0 : 2, event: 1 } });
      await watching.return?.();
      await waitForLag(sim, consumer);
      // The jump of the clocks costs the consumer its lock, which is an error without a position.
      expect([seen, onError.mock.calls.filter(([, at]) => at)]).toEqual([[0, 1, 2, 3], []]);
    }),
);
