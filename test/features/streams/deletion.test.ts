import { describe, expect, test, vi } from 'vitest';
import { deleteByPrefix } from '../../../cli/commands/keys/del.js';
import { bytesCodec } from '../../../src/client/api/codecs/codec.js';
import { viewOf } from '../../../src/client/keys/view.js';
import { CommitLog } from '../../../src/client/patterns/streams/commit-log.js';
import type { ConsumedEvent, Kv, TransactionContext } from '../../../src/index.js';
import { all, upTo } from '../../support/shared-store.js';
import { eventsOf, fill, holding, scene, untilLag, writesKey } from './helpers.js';

const DELETIONS: Record<string, (kv: Kv<string>) => Promise<unknown>> = {
  'stream.delete': (kv) => kv.stream('s').delete(),
  deletePrefix: (kv) => kv.deletePrefix('stream/s/#'),
  'kvctl del --prefix': (kv) =>
    deleteByPrefix(kv.withCodec(bytesCodec), Buffer.from('stream/'), new AbortController().signal),
};

async function apply({ event }: ConsumedEvent<unknown>, tx: TransactionContext<string>) {
  tx.put('model', `${(await tx.get('model')) ?? ''}${event as string}`);
}

describe.each(Object.entries(DELETIONS))('after %s', (_, remove) => {
  test.each(['handle', 'apply'])(
    'a running %s does not move the position of the next life',
    (kind) =>
      scene(async (kv, sim) => {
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
        await untilLag(sim, consumer);
        expect([seen, onError.mock.calls]).toEqual([['old', 'a', 'b'], []]);
      })(),
  );

  test(
    'no event is applied again, however late the commits go',
    scene(async (kv, sim) => {
      await kv.stream('s').append(['a']);
      const first = kv.stream('s').consume('c', { apply });
      await untilLag(sim, first);
      await first.stop();
      const slow = await holding(
        sim,
        (call) => call.kind !== 'get' && Buffer.from(call.key).includes('#at/'),
      );
      const removing = remove(slow.kv);
      await slow.untilHeld();
      await using second = kv.stream('s').consume('c', { apply });
      await untilLag(sim, second);
      slow.release();
      await removing;
      expect([await kv.get('model'), await kv.count('stream/')]).toEqual(['a', 0]);
    }),
  );

  test(
    'a checkpoint that is created late delivers nothing, and leaves no key',
    scene(async (kv, sim) => {
      await kv.stream('s').append(['a']);
      const slow = await holding(sim, (call) => writesKey(call, '#consumer/'));
      const consumer = slow.kv.stream('s').consume('c', { apply });
      await slow.untilHeld();
      await remove(kv);
      slow.release();
      await sim.sleep(1_000);
      await consumer.stop();
      expect([await kv.get('model'), await kv.count('stream/')]).toEqual([undefined, 0]);
    }),
  );
});

test(
  'a checkpoint that outlives its stream counts for nothing, and events get new ids',
  scene(async (kv, sim) => {
    const ids = new Set<string>();
    const start = () => kv.stream('s').consume('c', { handle: (_, { id }) => ids.add(id) });
    await fill(kv.stream('s'), 2);
    const first = start();
    await untilLag(sim, first);
    await first.stop();
    await kv.deletePrefix('stream/s/#at');
    await fill(kv.stream('s'), 2);
    expect(await first.status()).toMatchObject({ lag: 2 });
    await using second = start();
    await untilLag(sim, second);
    expect(ids.size).toBe(4);
  }),
);

test(
  'a life survives trims, redactions, and a restore that gives every key a new version',
  scene(async (kv, sim) => {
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
      const consumer = stream.consume('c', { apply });
      await untilLag(sim, consumer);
      await consumer.stop();
      await change();
      lives.add((await kv.get(`stream/s/#at/000000000000000${n}`))?.match(/"life":"\w+"/)?.[0]);
    }
    expect([await kv.get('model'), ...lives]).toEqual(['0123', expect.any(String)]);
  }),
);

test(
  'a stream and a checkpoint of 0.8.0 keep their position, until the next life',
  scene(async (kv, sim) => {
    await kv.putMany([
      ['stream/s/#at/0000000000000000', '{"events":["a","b"]}'],
      ['stream/s/#consumer/c', '{"position":1}'],
      ['consumer/c/#stream/s/#', '{"stream":"s"}'],
    ]);
    await kv.stream('s').append(['c']);
    await using consumer = kv.stream('s').consume('c', { apply, from: 'now' });
    await untilLag(sim, consumer);
    await kv.deletePrefix('stream/s/#at');
    await kv.stream('s').append(['d']);
    await untilLag(sim, consumer);
    expect(await kv.get('model')).toBe('bcd');
  }),
);

test(
  'a life that an older SDK has continued is not taken for a new one while it is being deleted',
  scene(async (kv, sim) => {
    const olderKey = 'stream/s/#at/0000000000000001';
    await kv.stream('s').append(['a']);
    await kv.put(olderKey, '{"events":["b"]}');
    await using consumer = kv.stream('s').consume('c', { apply, onError() {} });
    await untilLag(sim, consumer);
    await kv.delete(olderKey);
    expect(await consumer.status()).toMatchObject({ lag: 0 });
  }),
);

test(
  'the next life does not wait for the retry of a failing event',
  scene(async (kv, sim) => {
    const stream = kv.stream('s');
    const handle = vi.fn(({ event }) => event === 'good' || Promise.reject(new Error('bad')));
    await using _ = stream.consume('c', { handle, onError() {} });
    await stream.append(['bad']);
    await sim.until(() => handle.mock.calls.length === 6);
    await stream.delete();
    await stream.append(['good']);
    expect(await sim.until(() => handle.mock.calls.length === 7)).toBeLessThan(500);
  }),
);

describe('stream.delete', () => {
  test(
    'lets no event be applied again while scans still show its commits',
    scene(async (kv, sim) => {
      await kv.stream('s').append(['a']);
      await kv.stream('s').append(['b']);
      const log = new CommitLog(viewOf(kv), 's');
      const commits = [await log.get(1), await log.get(0), await log.get(0)];
      await kv.stream('s').delete();
      await kv.stream('s').saveSnapshot({ state: 'makes the walk find the stream', length: 0 });
      // A scan does not see a committed transaction until its intents are resolved.
      using findLast = vi.spyOn(CommitLog.prototype, 'findLast');
      for (const commit of commits) findLast.mockResolvedValueOnce(commit);
      await using _ = kv.stream('s').consume('c', { apply });
      await sim.until(() => findLast.mock.calls.length > commits.length);
      await sim.sleep(1_000);
      expect(await kv.get('model')).toBeUndefined();
    }),
  );

  test(
    'does not delete an append that arrives between its steps',
    scene(async (kv) => {
      const stream = kv.stream<number>('s');
      await fill(stream, ...upTo(70).fill(1));
      const [deleted] = await Promise.allSettled([stream.delete(), stream.append([70])]);
      expect(deleted).toMatchObject({ reason: { code: 'REFUSED', outcome: 'unknown' } });
      expect(await eventsOf(stream.read())).toEqual([70]);
    }),
  );

  test.each([0, 1, 2, 66, 150])(
    'leaves no key of %i commits and 40 consumers, and spares other streams',
    (count) =>
      scene(async (kv) => {
        const stream = kv.stream<number>('s');
        await fill(kv.stream('s/sub'), 1);
        await fill(stream, ...upTo(count).fill(1));
        await stream.saveSnapshot({ state: 'old', length: count });
        await stream.trim({ keepLast: 100 });
        await kv.putMany(
          upTo(40).map((n) => [`stream/s/#consumer/${n}`, '{"position":1}'] as const),
        );
        await stream.delete();
        expect(await kv.count('')).toBe(1);
      })(),
  );

  test(
    'takes its turn among the appends of its connection, also from a handler',
    scene(async (kv, sim) => {
      const stream = kv.stream('s');
      await Promise.all([stream.append(['old']), stream.delete(), stream.append(['new'])]);
      expect(await all(stream.read())).toEqual([{ position: 0, event: 'new' }]);
      const consumer = stream.consume('c', { handle: () => stream.delete() });
      await untilLag(sim, consumer);
      await consumer.stop();
      expect(await kv.count('stream/')).toBe(0);
    }),
  );

  test(
    'leaves a trimmed stream if it is interrupted, and can be repeated',
    scene(async (kv, sim) => {
      const stream = kv.stream<number>('s');
      await fill(stream, 1, 1, 1, 1);
      const slow = await holding(sim, (call) => Buffer.from(call.key).includes('0002'));
      await expect(slow.kv.stream('s').delete()).rejects.toMatchObject({ outcome: 'unknown' });
      await stream.append([4]);
      expect(await eventsOf(stream.read())).toEqual([4]);
      await stream.delete();
      expect(await kv.count('')).toBe(0);
    }),
  );

  test.each(upTo(4))('spares the next life if it is overtaken after %i writes', (writes) =>
    scene(async (kv, sim) => {
      const stream = kv.stream<number>('s');
      await fill(stream, 1, 1, 1, 1);
      let count = 0;
      const slow = await holding(sim, (call) => call.kind !== 'get' && count++ >= writes);
      const deleting = slow.kv.stream('s').delete();
      await slow.untilHeld();
      await stream.delete();
      await fill(stream, 1, 1, 1, 1);
      slow.release();
      await deleting;
      expect(await eventsOf(stream.read())).toEqual(upTo(4));
    })(),
  );

  test(
    'says that it was canceled, whichever request was running',
    scene(async (kv) => {
      const controller = new AbortController();
      const deleting = kv.stream('s').delete({ signal: controller.signal });
      controller.abort('enough');
      await expect(deleting).rejects.toMatchObject({
        code: 'CANCELLED',
        message: 'The caller canceled the deletion.',
        outcome: 'none',
        cause: 'enough',
      });
    }),
  );

  test(
    'is refused if another client appends meanwhile',
    scene(async (kv, sim) => {
      await fill(kv.stream('s'), 1);
      const slow = await holding(sim, ({ kind }) => kind === 'commit');
      const deleting = slow.kv.stream('s').delete();
      await slow.untilHeld();
      await kv.stream('s').append([1]);
      slow.release();
      await expect(deleting).rejects.toMatchObject({ code: 'REFUSED', outcome: 'none' });
      expect(await eventsOf(kv.stream('s').read())).toEqual([0, 1]);
    }),
  );
});

test.each([false, true])('a read never joins two lives (reverse: %s)', (reverse) =>
  scene(async (kv) => {
    await fill(kv.stream('s'), 1, 1, 1);
    await kv.delete('stream/s/#at/0000000000000000');
    await kv.stream('s').append([0], { expected: 0 });
    await expect(all(kv.stream('s').read({ reverse }))).rejects.toThrow('created again');
  })(),
);
