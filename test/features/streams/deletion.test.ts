// Tests the deletion of streams, mostly while consumers run. A *life* of a stream lasts from its
// first append to its deletion. The next life has the same name and starts at position 0 again, so
// a consumer must not apply its old checkpoint to it.
//
// Each append stores its events as one *commit*, under `stream/NAME/#at/POSITION`, with the id of
// its life. A consumer's checkpoint is under `stream/NAME/#consumer/CONSUMER`.
// `appendCommits(stream, 1, 3)` makes appends of one and three events, numbered from 0.
// `startHeldClient` starts a client whose matching calls are held until `release`. `waitForLag`
// waits until a consumer has caught up, and `sim.until` returns the virtual milliseconds that it
// waited.

import { describe, expect, test, vi } from 'vitest';
import { deleteByPrefix } from '../../../cli/commands/keys/del.js';
import { bytesCodec } from '../../../src/client/api/codecs/codec.js';
import { viewOf } from '../../../src/client/keys/view.js';
import { CommitLog } from '../../../src/client/patterns/streams/commit-log.js';
import type { ConsumedEvent, Kv, TransactionContext } from '../../../src/index.js';
import { all, upTo } from '../../support/shared-store.js';
import {
  eventsOf,
  appendCommits,
  startHeldClient,
  withThreeNodes,
  waitForLag,
  writesKey,
} from './helpers.js';

const DELETIONS: Record<string, (kv: Kv<string>) => Promise<unknown>> = {
  'stream.delete': (kv) => kv.stream('s').delete(),
  deletePrefix: (kv) => kv.deletePrefix('stream/s/#'),
  'kvctl del --prefix': (kv) =>
    deleteByPrefix(
      kv.withCodec(bytesCodec),
      [Buffer.from('stream/')],
      new AbortController().signal,
    ),
};

/** Appends each event to the key `model`, which so shows every event that was applied, in order. */
async function appendToModel({ event }: ConsumedEvent<unknown>, tx: TransactionContext<string>) {
  tx.put('model', `${(await tx.get('model')) ?? ''}${event as string}`);
}

describe.each(Object.entries(DELETIONS))('after %s', (_, remove) => {
  test.each(['handle', 'apply'])(
    'a call of %s that is still running does not make the consumer skip events of the new stream',
    (kind) =>
      withThreeNodes(async (kv, sim) => {
        const [seen, onError] = [[] as unknown[], vi.fn()];
        let isRecreated = false;
        const call = async ({ event }: ConsumedEvent<unknown>) => {
          seen.push(event);
          await sim.until(() => isRecreated);
        };
        await kv.stream('s').append(['old']);
        await using consumer = kv.stream('s').consume('c', { [kind]: call, onError });
        await sim.until(() => seen.length > 0);
        await remove(kv);
        await kv.stream('s').append(['a', 'b'], { expected: 0 });
        isRecreated = true;
        await waitForLag(sim, consumer);
        expect([seen, onError.mock.calls]).toEqual([['old', 'a', 'b'], []]);
      }),
  );

  test('no event is applied again, even if the deletes of the commits are delayed', () =>
    withThreeNodes(async (kv, sim) => {
      await kv.stream('s').append(['a']);
      const first = kv.stream('s').consume('c', { apply: appendToModel });
      await waitForLag(sim, first);
      await first.stop();
      const slow = await startHeldClient(
        sim,
        (call) => call.kind !== 'get' && Buffer.from(call.key).includes('#at/'),
      );
      const removing = remove(slow.kv);
      await slow.untilHeld();
      await using second = kv.stream('s').consume('c', { apply: appendToModel });
      await waitForLag(sim, second);
      slow.release();
      await removing;
      expect([await kv.get('model'), await kv.count('stream/')]).toEqual(['a', 0]);
    }));

  test('a consumer whose first checkpoint write was delayed delivers nothing, and leaves no key', () =>
    withThreeNodes(async (kv, sim) => {
      await kv.stream('s').append(['a']);
      const slow = await startHeldClient(sim, (call) => writesKey(call, '#consumer/'));
      const consumer = slow.kv.stream('s').consume('c', { apply: appendToModel });
      await slow.untilHeld();
      await remove(kv);
      slow.release();
      await sim.sleep(1_000);
      await consumer.stop();
      expect([await kv.get('model'), await kv.count('stream/')]).toEqual([undefined, 0]);
    }));
});

test('a checkpoint that is left from a deleted stream is ignored, and the new events get new ids', () =>
  withThreeNodes(async (kv, sim) => {
    const ids = new Set<string>();
    const start = () => kv.stream('s').consume('c', { handle: (_, { id }) => ids.add(id) });
    await appendCommits(kv.stream('s'), 2);
    const first = start();
    await waitForLag(sim, first);
    await first.stop();
    // Deletes the commits, but not the checkpoint.
    await kv.deletePrefix('stream/s/#at');
    await appendCommits(kv.stream('s'), 2);
    expect(await first.status()).toMatchObject({ lag: 2 });
    await using second = start();
    await waitForLag(sim, second);
    expect(ids.size).toBe(4);
  }));

test('a consumer keeps its position through trims, redactions and a restore that rewrites every key', () =>
  withThreeNodes(async (kv, sim) => {
    const stream = kv.stream('s');
    const restore = async () => {
      const entries = await all(kv.scan({ prefix: 'stream/' }));
      await stream.delete();
      await kv.putMany(entries.map(({ key, value }) => [key, value] as const));
    };
    const changes = [
      () => stream.redact(0, '?'),
      () => stream.trim({ keepLast: 0 }),
      restore,
      restore,
    ];
    const lives = new Set<string | undefined>();
    for (const [n, change] of changes.entries()) {
      await stream.append([n]);
      const consumer = stream.consume('c', { apply: appendToModel });
      await waitForLag(sim, consumer);
      await consumer.stop();
      await change();
      lives.add((await kv.get(`stream/s/#at/000000000000000${n}`))?.match(/"life":"\w+"/)?.[0]);
    }
    // Each event was applied once, and all commits had the same life id.
    expect([await kv.get('model'), ...lives]).toEqual(['0123', expect.any(String)]);
  }));

test('a checkpoint written by 0.8.0 stays valid until its stream is created again', () =>
  withThreeNodes(async (kv, sim) => {
    await kv.putMany([
      // Release 0.8.0 stored no life ids.
      ['stream/s/#at/0000000000000000', '{"events":["a","b"]}'],
      ['stream/s/#consumer/c', '{"position":1}'],
      ['consumer/c/#stream/s/#', '{"stream":"s"}'],
    ]);
    await kv.stream('s').append(['c']);
    await using consumer = kv.stream('s').consume('c', { apply: appendToModel, from: 'now' });
    await waitForLag(sim, consumer);
    await kv.deletePrefix('stream/s/#at');
    await kv.stream('s').append(['d']);
    await waitForLag(sim, consumer);
    expect(await kv.get('model')).toBe('bcd');
  }));

test('a partly deleted stream is not taken for a new one if an older SDK wrote its last commit', () =>
  withThreeNodes(async (kv, sim) => {
    const olderKey = 'stream/s/#at/0000000000000001';
    await kv.stream('s').append(['a']);
    // An older SDK omits the life id. Once this commit is deleted, the last commit has one again.
    await kv.put(olderKey, '{"events":["b"]}');
    await using consumer = kv.stream('s').consume('c', { apply: appendToModel, onError() {} });
    await waitForLag(sim, consumer);
    await kv.delete(olderKey);
    expect(await consumer.status()).toMatchObject({ lag: 0 });
  }));

test('a stream that is created again does not wait for the backoff of a failing old event', () =>
  withThreeNodes(async (kv, sim) => {
    const stream = kv.stream('s');
    const handle = vi.fn(({ event }) => event === 'good' || Promise.reject(new Error('bad')));
    await using _ = stream.consume('c', { handle, onError() {} });
    await stream.append(['bad']);
    // After six failures, the backoff is several seconds.
    await sim.until(() => handle.mock.calls.length === 6);
    await stream.delete();
    await stream.append(['good']);
    expect(await sim.until(() => handle.mock.calls.length === 7)).toBeLessThan(500);
  }));

describe('stream.delete', () => {
  test('does not cause events to be applied again while scans still show the deleted commits', () =>
    withThreeNodes(async (kv, sim) => {
      await kv.stream('s').append(['a']);
      await kv.stream('s').append(['b']);
      const log = new CommitLog(viewOf(kv), 's');
      // What the consumer's next three scans for the last commit will find, although it is deleted.
      const commits = [await log.get(1), await log.get(0), await log.get(0)];
      await kv.stream('s').delete();
      await kv.stream('s').saveSnapshot({ state: 'makes the consumer list the stream', length: 0 });
      // A scan does not see a committed transaction until its intents are resolved.
      using findLast = vi.spyOn(CommitLog.prototype, 'findLast');
      for (const commit of commits) findLast.mockResolvedValueOnce(commit);
      await using _ = kv.stream('s').consume('c', { apply: appendToModel });
      await sim.until(() => findLast.mock.calls.length > commits.length);
      await sim.sleep(1_000);
      expect(await kv.get('model')).toBeUndefined();
    }));

  test('stops with REFUSED, and keeps the new event, if an append arrives between its steps', () =>
    withThreeNodes(async (kv) => {
      const stream = kv.stream<number>('s');
      // One step deletes 64 commits, so this deletion takes two.
      await appendCommits(stream, ...upTo(70).fill(1));
      const [deleted] = await Promise.allSettled([stream.delete(), stream.append([70])]);
      expect(deleted).toMatchObject({ reason: { code: 'REFUSED', outcome: 'unknown' } });
      expect(await eventsOf(stream.read())).toEqual([70]);
    }));

  // One step deletes the first commit, the last, 64 commits between them, and 27 checkpoints.
  test.each([0, 1, 2, 66, 150])(
    'removes all keys of a stream with %i commits and 40 consumers, and no key of another stream',
    (count) =>
      withThreeNodes(async (kv) => {
        const stream = kv.stream<number>('s');
        await appendCommits(kv.stream('s/sub'), 1);
        await appendCommits(stream, ...upTo(count).fill(1));
        await stream.saveSnapshot({ state: 'old', length: count });
        await stream.trim({ keepLast: 100 });
        await kv.putMany(
          upTo(40).map((n) => [`stream/s/#consumer/${n}`, '{"position":1}'] as const),
        );
        await stream.delete();
        expect(await kv.count('')).toBe(1);
      }),
  );

  test('runs in call order with the appends of its connection, and can be called from a handler', () =>
    withThreeNodes(async (kv, sim) => {
      const stream = kv.stream('s');
      await Promise.all([stream.append(['old']), stream.delete(), stream.append(['new'])]);
      expect(await all(stream.read())).toMatchObject([{ position: 0, event: 'new' }]);
      const consumer = stream.consume('c', { handle: () => stream.delete() });
      await waitForLag(sim, consumer);
      await consumer.stop();
      expect(await kv.count('stream/')).toBe(0);
    }));

  test('leaves a trimmed stream if it is interrupted, and can be repeated', () =>
    withThreeNodes(async (kv, sim) => {
      const stream = kv.stream<number>('s');
      await appendCommits(stream, 1, 1, 1, 1);
      // The deletion times out, because its call for the commit at position 2 is never released.
      const slow = await startHeldClient(sim, (call) => Buffer.from(call.key).includes('0002'));
      await expect(slow.kv.stream('s').delete()).rejects.toMatchObject({ outcome: 'unknown' });
      await stream.append([4]);
      expect(await eventsOf(stream.read())).toEqual([4]);
      await stream.delete();
      expect(await kv.count('')).toBe(0);
    }));

  test.each(upTo(4))(
    'does not damage a stream that was deleted and created again after its first %i writes',
    (writes) =>
      withThreeNodes(async (kv, sim) => {
        const stream = kv.stream<number>('s');
        await appendCommits(stream, 1, 1, 1, 1);
        let count = 0;
        const slow = await startHeldClient(sim, (call) => call.kind !== 'get' && count++ >= writes);
        const deleting = slow.kv.stream('s').delete();
        await slow.untilHeld();
        await stream.delete();
        await appendCommits(stream, 1, 1, 1, 1);
        slow.release();
        await deleting;
        expect(await eventsOf(stream.read())).toEqual(upTo(4));
      }),
  );

  test('rejects with a message about the deletion if it is canceled', () =>
    withThreeNodes(async (kv) => {
      const controller = new AbortController();
      const deleting = kv.stream('s').delete({ signal: controller.signal });
      controller.abort('enough');
      await expect(deleting).rejects.toMatchObject({
        code: 'CANCELLED',
        message: 'The caller canceled the deletion.',
        outcome: 'none',
        cause: 'enough',
      });
    }));

  test('is refused if another client appends meanwhile', () =>
    withThreeNodes(async (kv, sim) => {
      await appendCommits(kv.stream('s'), 1);
      const slow = await startHeldClient(sim, ({ kind }) => kind === 'commit');
      const deleting = slow.kv.stream('s').delete();
      await slow.untilHeld();
      await kv.stream('s').append([1]);
      slow.release();
      await expect(deleting).rejects.toMatchObject({ code: 'REFUSED', outcome: 'none' });
      expect(await eventsOf(kv.stream('s').read())).toEqual([0, 1]);
    }));
});

test.each([false, true])(
  'a read fails if the stream mixes commits from before and after a deletion (reverse: %s)',
  (reverse) =>
    withThreeNodes(async (kv) => {
      await appendCommits(kv.stream('s'), 1, 1, 1);
      // Deletes only the first commit, so that the append starts a new life before two old commits.
      await kv.delete('stream/s/#at/0000000000000000');
      await kv.stream('s').append([0], { expected: 0 });
      await expect(all(kv.stream('s').read({ reverse }))).rejects.toThrow('created again');
    }),
);
