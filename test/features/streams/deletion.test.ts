// Tests the deletion of streams, mostly while consumers run. `stream.delete` takes a position with a
// *mark*, after which the stream continues. Deleting all its keys ends a *life* of the stream. The
// next life starts at position 0 again, so a consumer must not apply its old checkpoint to it.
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
import {
  StreamReplacedError,
  StreamTrimmedError,
  type ConsumedEvent,
  type Kv,
  type TransactionContext,
} from '../../../src/index.js';
import { all, upTo } from '../../support/shared-store.js';
import { startClient } from '../apps/sim-client.js';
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

describe.each(Object.entries(DELETIONS))('after %s', (name, remove) => {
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
        (call) =>
          call.kind !== 'get' && (call.kind === 'commit' || Buffer.from(call.key).includes('#at/')),
      );
      const removing = remove(slow.kv);
      await slow.untilHeld();
      await using second = kv.stream('s').consume('c', { apply: appendToModel });
      await waitForLag(sim, second);
      slow.release();
      await removing;
      expect([await kv.get('model'), await all(kv.streams('').list())]).toEqual(['a', []]);
    }));

  test('a consumer whose first checkpoint write was delayed delivers nothing', () =>
    withThreeNodes(async (kv, sim) => {
      await kv.stream('s').append(['a']);
      const slow = await startHeldClient(sim, (call) => writesKey(call, '#consumer/'));
      const consumer = slow.kv.stream('s').consume('c', { apply: appendToModel });
      await slow.untilHeld();
      await remove(kv);
      slow.release();
      await sim.sleep(1_000);
      await consumer.stop();
      expect(await kv.get('model')).toBeUndefined();
      if (name !== 'stream.delete') expect(await kv.count('stream/')).toBe(0);
    }));
});

/** A deletion may remove a commit before its append has learned that it was chosen. */
function expectOvertaken(error: unknown): void {
  expect(error).toMatchObject({ code: 'REFUSED', outcome: 'unknown' });
}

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
      await kv.deletePrefix('stream/');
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
  test('takes one position, after which nothing from before it applies', () =>
    withThreeNodes(async (kv) => {
      const stream = kv.stream<number, string>('s');
      await appendCommits(stream, 2, 1);
      await stream.saveSnapshot({ state: 'old', length: 2 });
      // The second deletion finds the stream empty, and takes no position.
      for (const _ of upTo(2)) await stream.delete();
      expect([await stream.length(), await stream.loadSnapshot()]).toEqual([4, undefined]);
      expect(await all(kv.streams('').list())).toEqual([]);
      for (const events of [[], [7]]) {
        if (events.length > 0) await stream.append(events);
        expect(await eventsOf(stream.read())).toEqual(events);
        expect(await eventsOf(stream.read({ reverse: true }))).toEqual(events);
        for (const old of [1, 2, 3]) {
          const calls = [
            () => all(stream.read({ from: old })),
            () => all(stream.read({ from: old, reverse: true })),
            () => all(stream.read({ before: old, reverse: true })),
            () => all(stream.watch({ from: old })),
            () => stream.saveSnapshot({ state: 'old', length: old }),
            () => stream.redact(old, 0),
          ];
          for (const call of calls) await expect(call()).rejects.toThrow(StreamReplacedError);
          expect(await stream.append([0], { expected: old })).toMatchObject({ appended: false });
          expect(await stream.trim({ before: old })).toEqual({ removed: 0, oldest: 4 });
        }
      }
      expect(await all(kv.streams('').list())).toEqual([{ name: 's', oldest: 4, length: 5 }]);
    }));

  test('lets exactly one append with expected: 0 follow it, in any way', () =>
    withThreeNodes(async (kv) => {
      const stream = kv.stream<number>('s');
      const first = { expected: 0 };
      const ways = [
        async () => (await stream.append([1], first)).appended,
        async () => (await kv.transaction().append(stream, [1], first).commit()).committed,
        () =>
          kv
            .transaction((tx) => tx.append(stream, [1], first))
            .then(
              () => true,
              () => false,
            ),
      ];
      await stream.append([0]);
      for (const way of ways) {
        await stream.delete();
        expect(await Promise.all([way(), way()])).toEqual([true, false]);
      }
      await stream.delete();
      for (const id of ['a', 'a', 'b'])
        expect(await stream.append([1], { ...first, id })).toEqual({
          appended: id === 'a',
          length: 9,
        });
    }));

  test('makes a consumer report exactly the events that it has missed', () =>
    withThreeNodes(async (kv, sim) => {
      const stream = kv.stream('s');
      const run = async (name: string) => {
        const onError = vi.fn();
        const consumer = stream.consume(name, { apply: appendToModel, onError });
        await stream.append([name]);
        await waitForLag(sim, consumer);
        await consumer.stop();
        return { consumer, errors: onError.mock.calls.map(([error]) => error as unknown) };
      };
      await run('a');
      await stream.delete();
      const { consumer, errors } = await run('a');
      expect(errors).toEqual([]);
      for (const events of [['x', 'x'], ['x']]) {
        await stream.append(events);
        await stream.delete();
      }
      expect(await consumer.status()).toMatchObject({ lag: 0, missed: 3 });
      expect((await run('a')).errors).toEqual([expect.any(StreamTrimmedError)]);
      expect(await consumer.status()).toMatchObject({ lag: 0, missed: 3 });
      // A new consumer starts after the last mark.
      const other = await run('b');
      expect([other.errors, await other.consumer.status()]).toMatchObject([[], { missed: 0 }]);
      expect(await kv.get('model')).toBe('aaaab');
    }));

  test('fails a snapshot whose write it overtakes', () =>
    withThreeNodes(async (kv, sim) => {
      await appendCommits(kv.stream('s'), 2);
      const slow = await startHeldClient(sim, (call) => writesKey(call, '#snapshot/'));
      const saving = slow.kv.stream('s').saveSnapshot({ state: 'old', length: 2 });
      await slow.untilHeld();
      await kv.stream('s').delete();
      slow.release();
      await expect(saving).rejects.toThrow(StreamReplacedError);
      expect(await kv.stream('s').loadSnapshot()).toBeUndefined();
    }));

  test('is no rollback for a new consumer that has found the last commit before it', () =>
    withThreeNodes(async (kv, sim) => {
      await appendCommits(kv.stream('s'), 1, 1);
      const reader = await startHeldClient(sim, ({ key }) =>
        Buffer.from(key).includes('#at-oldest'),
      );
      const deleter = await startHeldClient(sim, (call) => call.kind === 'put');
      const onError = vi.fn();
      await using consumer = reader.kv.stream('s').consume('c', { apply: appendToModel, onError });
      await reader.untilHeld();
      const deleting = deleter.kv.stream('s').delete();
      await deleter.untilHeld();
      reader.release();
      await kv.stream('s').append(['a']);
      await waitForLag(sim, consumer);
      deleter.release();
      await deleting;
      expect([await kv.get('model'), onError.mock.calls]).toEqual(['a', []]);
    }));

  test.each([0, 1, 2, 20])(
    'erases all %i commits and the snapshot, and nothing of another stream',
    (count) =>
      withThreeNodes(async (kv) => {
        const stream = kv.stream('s');
        await kv.stream('s/sub').append(['kept']);
        for (const _ of upTo(count)) await stream.append(['secret']);
        await stream.saveSnapshot({ state: 'secret', length: count });
        await stream.trim({ keepLast: 10 });
        await stream.delete();
        const stored = (await all(kv.scan({ prefix: '' }))).map(({ value }) => value).join();
        expect(stored.match(/secret|kept/g)).toEqual(['kept']);
      }),
  );

  test('runs in call order with the appends of its connection, and can be called from a handler', () =>
    withThreeNodes(async (kv, sim) => {
      const stream = kv.stream('s');
      await Promise.all([stream.append(['old']), stream.delete(), stream.append(['new'])]);
      expect(await all(stream.read())).toMatchObject([{ position: 2, event: 'new' }]);
      await using consumer = stream.consume('c', { handle: () => stream.delete() });
      await waitForLag(sim, consumer);
      expect(await stream.length()).toBe(4);
    }));

  test('has emptied the stream if it is interrupted, and can be repeated', () =>
    withThreeNodes(async (kv, sim) => {
      const stream = kv.stream<number>('s');
      await appendCommits(stream, 1, 1, 1, 1);
      // The deletion times out, because its call for the commit at position 2 is never released.
      const slow = await startHeldClient(sim, (call) => Buffer.from(call.key).includes('0002'));
      await expect(slow.kv.stream('s').delete()).rejects.toMatchObject({ outcome: 'unknown' });
      expect(await eventsOf(stream.read())).toEqual([]);
      await stream.delete();
      expect([await stream.length(), await kv.get('stream/s/#at/0000000000000002')]).toEqual([
        5,
        '',
      ]);
    }));

  test.each([1, 2, 3, 4])(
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

  test('also erases an append of another client that overtakes it', () =>
    withThreeNodes(async (kv, sim) => {
      await appendCommits(kv.stream('s'), 1);
      const slow = await startHeldClient(sim, ({ kind }) => kind === 'commit');
      const deleting = slow.kv.stream('s').delete();
      await slow.untilHeld();
      await kv.stream('s').append([1]);
      slow.release();
      await deleting;
      expect([await eventsOf(kv.stream('s').read()), await kv.stream('s').length()]).toEqual([
        [],
        3,
      ]);
    }));

  test('goes on although appends overtake it for longer than its timeout', () =>
    withThreeNodes(async (kv, sim) => {
      const stream = kv.stream('s');
      await stream.append([0]);
      const untilMs = sim.wallMs + 1_000;
      const client = await startClient(sim, 'deleting', (call, link) => {
        if (call.kind !== 'commit' || sim.wallMs > untilMs) return link.send(call);
        void stream.append([0]).then(() => link.send(call));
      });
      await client.kv.with({ timeoutMs: 300 }).stream('s').delete();
      expect(await eventsOf(stream.read())).toEqual([]);
    }));

  test.each([1, 4])('does not starve beside %i busy appenders', (count) =>
    withThreeNodes(async (kv, sim) => {
      const over = new AbortController();
      let length = 0;
      const appenders = upTo(count).map(async (n) => {
        const stream = (await startClient(sim, `a${n}`)).kv.stream('s');
        const append = async () => ({ length } = await stream.append(upTo(1 + (length % 3))));
        while (!over.signal.aborted) await append().catch(expectOvertaken);
      });
      for (const _ of upTo(5)) {
        const before = length;
        await sim.until(() => length > before + 10);
        await kv.stream('s').delete();
      }
      over.abort();
      await Promise.all(appenders);
      expect(JSON.parse((await kv.get('stream/s/#at-oldest'))!)).toMatchObject({ deletions: 5 });
    }),
  );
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
