// Tests trims and redactions, and how reads, schemas and listings behave on trimmed streams. The
// cluster is simulated.
//
// A *commit* is the key `stream/NAME/#at/POSITION` that holds the events of one append. A trim
// replaces a commit of the last hour with an empty placeholder, which expires after an hour, and
// deletes older commits. Position 0 keeps a placeholder forever. `appendCommits(stream, 1, 3)`
// makes appends of one and three events, numbered from 0. `setClocks` moves all clocks ahead. That
// quarantines each node until it has pinged its peers again, hence the sleep after it. The callback
// of `startClient` sees each call of that client, and drops it unless it calls `link.send`.

import fc from 'fast-check';
import * as v from 'valibot';
import { describe, expect, expectTypeOf, test } from 'vitest';
import { json, StreamTrimmedError, type TransactionContext } from '../../../src/index.js';
import { all, HOUR_MS, INVALID, upTo } from '../../support/shared-store.js';
import { startClient } from '../apps/sim-client.js';
import { eventsOf, appendCommits, withThreeNodes, setClocks, writesKey } from './helpers.js';

/** The error of a call that names a position before `oldest`. */
const trimmedTo = (oldest: number) => ({ ...INVALID, oldest, name: 'KvError' });

test('after random appends and trims, a stream reads like an array without its first items', () =>
  withThreeNodes(async (kv) => {
    const step = fc.record({
      size: fc.integer({ min: 1, max: 4 }),
      keepLast: fc.option(fc.nat(6), { nil: undefined }),
      from: fc.option(fc.nat(14), { nil: undefined }),
      limit: fc.option(fc.integer({ min: 1, max: 6 }), { nil: undefined }),
      reverse: fc.boolean(),
    });
    let count = 0;
    const property = fc.asyncProperty(
      fc.array(step, { minLength: 4, maxLength: 6 }),
      async (steps) => {
        const stream = kv.stream<number>(`s${count++}`);
        let [oldest, length] = [0, 0];
        for (const { size, keepLast, from, limit, reverse } of steps) {
          await stream.append(upTo(size).map(() => length++));
          if (keepLast !== undefined) {
            const removed = Math.max(length - keepLast - oldest, 0);
            oldest += removed;
            expect(await stream.trim({ keepLast })).toEqual({ removed, oldest });
          }
          expect(await stream.length()).toBe(length);
          const reading = all(stream.read({ from, limit, reverse }));
          if (from !== undefined && from < oldest) {
            await expect(reading).rejects.toMatchObject(trimmedTo(oldest));
            continue;
          }
          const left = upTo(length).slice(oldest);
          const positions = reverse
            ? left.filter((each) => each <= (from ?? length)).reverse()
            : left.filter((each) => each >= (from ?? 0));
          const events = positions
            .slice(0, limit)
            .map((position) => ({ position, event: position }));
          expect(await reading).toMatchObject(events);
        }
      },
    );
    await fc.assert(property, { seed: 1, numRuns: 25 });
  }));

describe('a trim', () => {
  test('by age uses the time of the append, and removes both the events and their keys', () =>
    withThreeNodes(async (kv, sim) => {
      const stream = kv.stream<string>('s');
      for (const event of ['old', 'older', 'old too']) await stream.append([event]);
      setClocks(sim, 3 * HOUR_MS);
      await sim.sleep(3_000);
      await stream.redact(2, 'old but rewritten');
      await stream.append(['young', 'young too']);
      expect(await stream.trim({ olderThanMs: 2 * HOUR_MS })).toEqual({ removed: 3, oldest: 3 });
      await stream.trim({ before: 4 });
      const stored = () => all(kv.namespace('stream/s/#at/').scan());
      expect((await stored()).map(({ value }) => value).join()).not.toMatch(/old|"young"/);
      setClocks(sim, 5 * HOUR_MS);
      await sim.sleep(3_000);
      expect((await stored()).map(({ keyText }) => Number(keyText))).toEqual([0, 3]);
      expect(await stream.append(['x'], { expected: 0 })).toEqual({ appended: false, length: 5 });
    }));

  test('that was interrupted leaves no gap, and any later one finishes it', () =>
    withThreeNodes(async (kv, sim) => {
      const stream = kv.stream<number>('s');
      await appendCommits(stream, 1, 1, 1, 2);
      const { kv: crashing } = await startClient(sim, 'crashing', (call, link) => {
        if (!writesKey(call, '#at/0000000000000001')) link.send(call);
      });
      const trim = crashing.stream('s').trim({ keepLast: 1 });
      await expect(trim).rejects.toMatchObject({ outcome: 'unknown' });
      expect(await eventsOf(stream.read())).toEqual([4]);
      expect(await stream.append([9], { expected: 2 })).toEqual({ appended: false, length: 5 });
      expect(await stream.trim({ keepLast: 100 })).toEqual({ removed: 0, oldest: 4 });
      const values = (await all(kv.scan({ prefix: 'stream/s/#at/' }))).map(({ value }) => value);
      // Three placeholders, and the last commit, in which a 0 has replaced the trimmed event 3.
      expect(values).toEqual(['', '', '', expect.stringContaining('[0,4]')]);
    }));

  test('removes a commit that another trim rewrites at the same time', () =>
    withThreeNodes(async (kv, sim) => {
      await appendCommits(kv.stream('s'), 1, 3, 1);
      const held: (() => void)[] = [];
      const [cutting, removing] = await Promise.all(
        ['cutting', 'removing'].map((name) =>
          startClient(sim, name, (call, link) => {
            const isRace = held.length < 2 && writesKey(call, '#at/0000000000000001');
            if (isRace) held.push(() => link.send(call));
            else link.send(call);
          }),
        ),
      );
      // The commit at position 1 holds the events 1 to 3. One trim cuts it, and the other removes
      // it.
      const cut = cutting?.kv.stream('s').trim({ before: 2 });
      await sim.until(() => held.length === 1);
      const removal = removing?.kv.stream('s').trim({ before: 4 });
      await sim.until(() => held.length === 2);
      for (const send of held) await sim.sleep(5).then(send);
      await Promise.all([cut, removal]);
      await expect(all(kv.stream('s').read({ from: 2 }))).rejects.toMatchObject(trimmedTo(4));
    }));

  test('deletes no key while an earlier key has events, because older SDKs would append there', () =>
    withThreeNodes(async (kv, sim) => {
      await appendCommits(kv.stream('s'), 1, 1, 1, 1);
      setClocks(sim, 3 * HOUR_MS);
      await sim.sleep(3_000);
      const { kv: crashing } = await startClient(sim, 'crashing', (call, link) => {
        if (!writesKey(call, '#at/0000000000000001')) link.send(call);
      });
      await expect(crashing.stream('s').trim({ keepLast: 1 })).rejects.toThrow();
      setClocks(sim, 6 * HOUR_MS);
      await sim.sleep(3_000);
      // Position 1 still has its event, so no later key may have been deleted or have expired.
      expect(await kv.count('stream/s/#at/')).toBe(4);
    }));

  test('leaves a placeholder at position 0 even if that commit was deleted manually', () =>
    withThreeNodes(async (kv) => {
      const stream = kv.stream<number>('s');
      await appendCommits(stream, 1, 1, 1);
      await kv.delete('stream/s/#at/0000000000000000');
      await stream.trim({ before: 1 });
      expect(await stream.append([9], { expected: 0 })).toEqual({ appended: false, length: 3 });
    }));

  test('does not disturb a watcher that is up to date, and is reported to one that is not', () =>
    withThreeNodes(async (kv) => {
      const stream = kv.stream<number>('s');
      await appendCommits(stream, 1, 2);
      await stream.trim({ before: 1 });
      const [quick, slow] = [1, 2].map(() => stream.watch()[Symbol.asyncIterator]());
      for (const watcher of [quick, slow])
        for (const event of [1, 2]) expect((await watcher?.next())?.value).toMatchObject({ event });
      await stream.redact(2, -2);
      for (const event of [3, 4]) {
        await stream.trim({ keepLast: 0 });
        await stream.append([event]);
        expect((await quick?.next())?.value).toMatchObject({ position: event, event });
      }
      await expect(slow?.next()).rejects.toMatchObject({ ...trimmedTo(4), position: 3 });
    }));

  test('makes a repeated append fail if it has removed the commit with that id', () =>
    withThreeNodes(async (kv) => {
      const stream = kv.stream<number>('s');
      const repeat = () => stream.append([0], { expected: 0, id: 'first' });
      await repeat();
      await stream.trim({ keepLast: 0 });
      expect(await repeat()).toEqual({ appended: true, length: 1 });
      await stream.append([1]);
      await stream.trim({ keepLast: 0 });
      await expect(repeat()).rejects.toBeInstanceOf(StreamTrimmedError);
    }));

  test('needs exactly one valid rule, and stores nothing for an empty stream', () =>
    withThreeNodes(async (kv) => {
      const stream = kv.stream('s');
      for (const options of [{}, { keepLast: 1, before: 0 }, { keepLast: -1 }, { before: 1 }])
        await expect(stream.trim(options)).rejects.toMatchObject(INVALID);
      expect(await stream.trim({ keepLast: 0 })).toEqual({ removed: 0, oldest: 0 });
      expect(await kv.count('')).toBe(0);
    }));
});

test('a redaction replaces one event, and deletes the snapshot only if that includes the event', () =>
  withThreeNodes(async (kv) => {
    const stream = kv.stream<number, string>('s');
    await appendCommits(stream, 4, 1);
    await stream.saveSnapshot({ state: 'secret', length: 2 });
    await Promise.all([stream.redact(2, -2), stream.redact(3, -3)]);
    expect(await stream.loadSnapshot()).toBeDefined();
    await stream.redact(1, -1);
    expect(await stream.loadSnapshot()).toBeUndefined();
    expect(await eventsOf(stream.read())).toEqual([0, -1, -2, -3, 4]);
    await expect(stream.redact(5, 0)).rejects.toThrow('has no event at 5');
    // The caller of this trim may still rely on the deleted snapshot.
    await expect(stream.trim({ before: 1 })).rejects.toMatchObject({ code: 'REFUSED' });
    await stream.saveSnapshot({ state: 'clean', length: 2 });
    expect(await stream.trim({ before: 1 })).toEqual({ removed: 1, oldest: 1 });
    await expect(stream.redact(0, 0)).rejects.toMatchObject(trimmedTo(1));
  }));

test('a redaction can replace, but not delete, the snapshot that trimmed events depend on', () =>
  withThreeNodes(async (kv) => {
    const stream = kv.stream<number, string>('s');
    await appendCommits(stream, 3);
    await stream.saveSnapshot({ state: 'secret', length: 3 });
    await stream.trim({ before: 2 });
    await expect(stream.redact(2, 0)).rejects.toMatchObject({ ...INVALID, field: 'snapshot' });
    expect(await eventsOf(stream.read())).toEqual([2]);
    const redact = (length: number) =>
      stream.redact(2, 0, { snapshot: { state: 'clean', length } });
    // A snapshot must cover the trimmed events, and must not be ahead of the stream.
    for (const length of [1, 4]) await expect(redact(length)).rejects.toMatchObject(INVALID);
    await redact(3);
    expect(await stream.loadSnapshot()).toEqual({ state: 'clean', length: 3 });
  }));

test.each([
  ['replaced by a shorter one', { snapshot: { state: 2, length: 2 } }],
  ['deleted, and followed by a shorter one', {}],
])('a trim is refused while the snapshot that it may rely on is %s', (_, options) =>
  withThreeNodes(async (kv) => {
    const stream = kv.stream<number, number>('s');
    await appendCommits(stream, 4);
    await stream.saveSnapshot({ state: 4, length: 4 });
    await stream.redact(0, 0, options);
    await stream.saveSnapshot({ state: 3, length: 3 });
    await expect(stream.trim({ before: 4 })).rejects.toMatchObject({ code: 'REFUSED' });
    await stream.saveSnapshot({ state: 4, length: 4 });
    expect(await stream.trim({ before: 4 })).toEqual({ removed: 4, oldest: 4 });
  }),
);

test('paging backward ends with an empty page, whether or not the stream is trimmed', () =>
  withThreeNodes(async (kv) => {
    const stream = kv.stream<number>('s');
    await appendCommits(stream, 3, 1);
    const pages = () =>
      Promise.all(
        [undefined, 2, 0].map((before) =>
          eventsOf(stream.read({ reverse: true, before, limit: 2 })),
        ),
      );
    expect(await pages()).toEqual([[3, 2], [1, 0], []]);
    await stream.trim({ keepLast: 2 });
    expect(await pages()).toEqual([[3, 2], [], []]);
  }));

test("a stream's schema rejects invalid events on every write, but a Kv's schema does not apply", () =>
  withThreeNodes(async (kv) => {
    const schema = v.pipe(v.number(), v.minValue(0), v.transform(Math.round));
    const stream = kv.stream('s', { schema });
    await stream.append([1.4]);
    await expect(stream.append([1, -1])).rejects.toMatchObject({ field: 'events[1]' });
    await expect(stream.redact(0, -1)).rejects.toMatchObject({ field: 'replacement' });
    await expect(kv.transaction((tx) => tx.append(stream, [-1]))).rejects.toMatchObject(INVALID);
    expect(await eventsOf(stream.read())).toEqual([1]);
    await kv.withCodec(json(schema)).stream('s').append([-1]);
    await expect(all(stream.read())).rejects.toThrow('the event at 1 of the stream "s": does not');
    expect(() => kv.stream('s', schema as never)).toThrow('{ schema }');
  }));

test('streams of Kvs with different codecs have one type, and give a consumer the type of their Kv', () =>
  withThreeNodes(async (kv) => {
    const streams = [kv.stream<number>('a'), kv.stream<number>('b')];
    streams.push(kv.withCodec(json<boolean>()).stream<number>('c'));
    // `map` passes an index, which must not be taken for the options.
    type Opener = (name: string, index: number) => unknown;
    expectTypeOf(kv.stream.bind(kv)).toExtend<Opener>();
    expectTypeOf(kv.queue.bind(kv)).toExtend<Opener>();
    const consumer = kv.stream<number>('a').consume('c', {
      apply: (_, tx) => expectTypeOf(tx).toEqualTypeOf<TransactionContext<string>>(),
    });
    await consumer.stop();
    expect(await streams[2]?.length()).toBe(0);
  }));

test('kv.streams lists each stream once, whatever their names and sizes', () =>
  withThreeNodes(async (kv) => {
    const long = upTo(300).map((n): [string, string] => [
      `stream/a/long/#at/${`${n}`.padStart(16, '0')}`,
      '{"events":[1]}',
    ]);
    await kv.putMany([...long, ['stream/a/not a stream', '']]);
    for (const name of ['a', 'a/!', 'a/long/$', 'a/ü', 'b']) await kv.stream(name).append([1, 2]);
    await kv.stream('a/ü').trim({ keepLast: 1 });
    expect(await all(kv.streams('a/').list())).toEqual([
      { name: 'a/!', oldest: 0, length: 2 },
      { name: 'a/long', oldest: 0, length: 300 },
      { name: 'a/long/$', oldest: 0, length: 2 },
      { name: 'a/ü', oldest: 1, length: 2 },
    ]);
  }));
