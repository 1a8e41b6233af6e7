// Tests `consume` against a simulated cluster. Times are virtual.
//
// A consumer calls either `handle`, or `apply`, whose `tx` commits together with the checkpoint.
// `appendCommits(stream, 1, 3)` makes appends of one and three events, numbered from 0.
// `waitForLag` waits until a consumer has that many events left, by default none. `sim.until`
// returns the milliseconds that it waited. The callback of `startClient` sees each call of that
// client, and drops it unless it calls `link.send`.
//
// A stream's events are stored under `stream/NAME/#at/POSITION`, and a checkpoint under
// `stream/NAME/#consumer/CONSUMER`. A consumer's lock and settings are under `consumer/CONSUMER/#`.

import * as v from 'valibot';
import { describe, expect, test, vi } from 'vitest';
import { connectionOf, createClientThrough } from '../../../src/client/connect-through.js';
import {
  formatVersion,
  StreamTrimmedError,
  type ConsumedEvent,
  type Consumer,
  type Kv,
} from '../../../src/index.js';
import { all, HOUR_MS, upTo } from '../../support/shared-store.js';
import { startClient } from '../apps/sim-client.js';
import { appendCommits, withThreeNodes, waitForLag, writesKey } from './helpers.js';

const label = ({ stream, position }: ConsumedEvent<unknown>) => `${stream}@${position}`;

test('a consumer gets the old and new events of its own streams, and another consumer gets them again', () =>
  withThreeNodes(async (kv, sim) => {
    for (const name of ['issue', 'issue/1', 'issue/1/sub', 'other'])
      await appendCommits(kv.stream(name), 2);
    const seen: string[] = [];
    const handle = (event: ConsumedEvent<unknown>) => seen.push(label(event));
    const first = kv.streams('issue/').consume('first', { handle, concurrency: 1 });
    await waitForLag(sim, first);
    await kv.stream('issue/2').append([0]);
    await sim.until(() => seen.length === 5);
    await first.stop();
    await kv.stream('issue/1').append([2]);
    await using again = kv.streams('issue/').consume('first', { handle });
    await waitForLag(sim, again);
    expect(seen.splice(0).join(' ')).toBe(
      'issue/1@0 issue/1@1 issue/1/sub@0 issue/1/sub@1 issue/2@0 issue/1@2',
    );
    await using single = kv.stream('issue/1').consume('second', { handle });
    await waitForLag(sim, single);
    expect(seen).toEqual(['issue/1@0', 'issue/1@1', 'issue/1@2']);
  }));

test('an idle consumer only renews its lock, and still notices a new stream', () =>
  withThreeNodes(async (_, sim) => {
    const keys: string[] = [];
    const { kv } = await startClient(sim, 'idle', (call, link) => {
      keys.push(Buffer.from(call.key).toString());
      link.send(call);
    });
    await appendCommits(kv.stream('s'), 1);
    const consumer = kv.streams('').consume('c', { apply() {} });
    await sim.sleep(5_000);
    keys.length = 0;
    const spies = connectionOf(kv).map.nodes.map(({ link }) => vi.spyOn(link, 'fetchPage'));
    await sim.sleep(10_000);
    const pages = spies.flatMap((spy) => spy.mock.calls.map(([{ kind }]) => kind));
    expect(pages).not.toContain('scan');
    expect(new Set(keys)).toEqual(new Set(['consumer/c/#lock/stream/']));
    await appendCommits(kv.stream('t'), 1);
    await sim.until(() => keys.includes('stream/t/#consumer/c'));
    await consumer.stop();
  }));

describe('apply', () => {
  test("sees the earlier events' writes without tx, and may stop its consumer", () =>
    withThreeNodes(async (kv, sim) => {
      await appendCommits(kv.stream('s'), 4);
      const consumer: Consumer = kv.stream('s').consume('c', {
        async apply({ position }, tx) {
          tx.put(`model/${position}`, `${await kv.count('model/')}`);
          if (position === 2) await consumer.stop();
        },
      });
      await waitForLag(sim, consumer, /* lag */ 1);
      expect(await kv.getMany(['model/2', 'model/3'])).toEqual(['2', undefined]);
    }));

  test.each<[string, (kv: Kv<string>) => Promise<unknown>]>([
    ['get', (kv) => kv.get('last')],
    ['scan', async (kv) => (await all(kv.scan({ prefix: 'last' })))[0]?.value],
    ['snapshot', async (kv) => (await kv.snapshot(['last']))[0]?.value],
    ['session', (kv) => kv.session().get('last')],
    [
      'cached',
      (kv) => kv.cached({ key: 'last' }).then((copy) => copy.close().then(() => copy.get('last'))),
    ],
  ])('never acts on a %s that has missed the write of an earlier event', (_, readLast) =>
    withThreeNodes(async (kv, sim) => {
      using warn = vi.spyOn(process, 'emitWarning');
      await appendCommits(kv.stream('s'), 9);
      await using consumer = kv.stream('s').consume('c', {
        async apply({ position }, tx) {
          // Only some events read. One of them throws if its read is outdated.
          const last = [2, 3, 7].includes(position) ? await readLast(kv) : undefined;
          if (position === 7 && last !== '6') throw new Error('outdated');
          if (last !== undefined) tx.put(`seen/${position}`, last as string);
          tx.put('last', `${position}`);
        },
      });
      await waitForLag(sim, consumer);
      expect(await kv.getMany(['seen/2', 'seen/3', 'seen/7'])).toEqual(['1', '2', '6']);
      expect(warn).not.toHaveBeenCalled();
    }),
  );

  test('applies events in one transaction as long as they read only through tx', () =>
    withThreeNodes(async (kv, sim) => {
      await appendCommits(kv.stream('s'), 5);
      const transactions = new Set<unknown>();
      await using consumer = kv.stream('s').consume('c', {
        async apply({ position }, tx) {
          transactions.add(tx);
          await tx.getMany(['sum', `model/${position}`]);
          tx.put('sum', `${Number((await tx.get('sum')) ?? 0) + 1}`);
        },
      });
      await waitForLag(sim, consumer);
      expect([await kv.get('sum'), transactions.size]).toEqual(['5', 1]);
    }));

  test('may write 31 keys for each event, even if it modifies the event and catches errors', () =>
    withThreeNodes(async (kv, sim) => {
      // A transaction has 32 keys, and the checkpoint takes one of them.
      await kv.stream('s').append([31, 12, 12, 12, 31].map((keys) => ({ keys })));
      await using consumer = kv.stream<{ keys: number }>('s').consume('c', {
        apply({ position, event }, tx) {
          try {
            while (event.keys > 0) tx.put(`model/${position}/${event.keys--}`, '');
          } catch {}
        },
      });
      await waitForLag(sim, consumer);
      expect(await kv.count('model/')).toBe(31 + 12 + 12 + 12 + 31);
    }));

  test('stops at an event that fails, reports why, and continues once the event is redacted', () =>
    withThreeNodes(async (kv, sim) => {
      await kv.stream('bad').append([1, 2, 'three', 4]);
      await kv.stream('good').append([10, 20]);
      const onError = vi.fn();
      await using consumer = kv.streams('', { schema: v.number() }).consume('sum', {
        apply: async ({ event }, tx) =>
          tx.put('sum', `${Number((await tx.get('sum')) ?? 0) + event}`),
        onError,
      });
      await waitForLag(sim, consumer, /* lag */ 2);
      await sim.until(() => onError.mock.calls.length > 1);
      // 1 + 2 + 10 + 20. After the redaction, 3 and 4 are added.
      expect(await kv.get('sum')).toBe('33');
      const at = { stream: 'bad', position: 2 };
      expect(onError).toHaveBeenLastCalledWith(expect.any(Error), at);
      expect(await consumer.status()).toMatchObject({
        failing: 1,
        lastError: { ...at, message: expect.stringContaining('does not match the schema') },
      });
      await kv.stream('bad').redact(2, 3);
      await waitForLag(sim, consumer);
      expect([await kv.get('sum'), (await consumer.status()).failing]).toEqual(['40', 0]);
    }));
});

test('many streams that fail slowly do not delay a healthy one', () =>
  withThreeNodes(async (kv, sim) => {
    for (const n of upTo(6)) await appendCommits(kv.stream(`bad/${n}`), 2);
    const seen: string[] = [];
    await using _ = kv.streams('').consume('c', {
      concurrency: 2,
      async handle(event) {
        seen.push(label(event));
        if (event.stream === 'good') return;
        await sim.sleep(1_000);
        throw new Error('timed out');
      },
      onError() {},
    });
    // By now, all six bad streams have failed, and are being retried.
    await sim.until(() => seen.length > 8);
    await appendCommits(kv.stream('good'), 1);
    expect(await sim.until(() => seen.includes('good@0'))).toBeLessThan(100);
    expect(seen.filter((each) => each.endsWith('@1'))).toEqual([]);
  }));

test('a consumer reports trimmed events once, and continues after them', () =>
  withThreeNodes(async (kv, sim) => {
    await appendCommits(kv.stream('part'), 1, 1, 3);
    await appendCommits(kv.stream('whole'), 2);
    await kv.stream('part').trim({ before: 3 });
    await kv.stream('whole').trim({ keepLast: 0 });
    const [seen, errors]: [string[], unknown[]] = [[], []];
    await using consumer = kv.streams('').consume('c', {
      concurrency: 1,
      handle: (event) => seen.push(label(event)),
      onError: (error) => errors.push(error),
    });
    await waitForLag(sim, consumer);
    expect(seen).toEqual(['part@3', 'part@4']);
    expect(errors[0]).toBeInstanceOf(StreamTrimmedError);
    expect(errors).toMatchObject([
      { stream: 'part', position: 0, oldest: 3 },
      { stream: 'whole', position: 0, oldest: 2 },
    ]);
    // Three events of `part`, and two of `whole`.
    expect(await consumer.status()).toMatchObject({ missed: 5, failing: 0 });
  }));

test('a consumer continues after the gap that an interrupted trim has left', () =>
  withThreeNodes(async (kv, sim) => {
    await appendCommits(kv.stream('s'), 1, 1, 1, 1);
    // The trim removes positions 1 and 2, but its write to position 0 is lost.
    const { kv: crashing } = await startClient(sim, 'crashing', (call, link) => {
      if (!writesKey(call, '#at/0000000000000000')) link.send(call);
    });
    await expect(crashing.stream('s').trim({ keepLast: 1 })).rejects.toThrow();
    const [handle, onError] = [vi.fn(), vi.fn()];
    await using consumer = kv.stream('s').consume('c', { handle, onError });
    await waitForLag(sim, consumer);
    expect(handle.mock.calls).toMatchObject([
      [{ position: 0 }, {}],
      [{ position: 3 }, {}],
    ]);
    expect(onError.mock.calls).toMatchObject([[{ position: 1, oldest: 3 }, {}]]);
  }));

test('an idle consumer reports an outage, and resumes after it', () =>
  withThreeNodes(async (kv, sim) => {
    const [handle, onError] = [vi.fn(), vi.fn()];
    await using _ = kv.stream('s').consume('c', { handle, onError, leaseMs: 1_000 });
    await sim.sleep(500);
    for (const id of ['n1', 'n2']) sim.machine(id).pause();
    await sim.until(() => onError.mock.calls.length > 0);
    for (const id of ['n1', 'n2']) sim.machine(id).resume();
    await appendCommits(kv.stream('s'), 1);
    await sim.until(() => handle.mock.calls.length === 1);
    expect(onError.mock.calls[0]).toMatchObject([
      { message: expect.stringContaining('lock') },
      undefined,
    ]);
  }));

test('the backoff starts over after each event that succeeds', () =>
  withThreeNodes(async (kv, sim) => {
    await appendCommits(kv.stream('s'), 10);
    let calls = 0;
    await using _ = kv.stream('s').consume('c', {
      handle: () => calls++ % 2 === 1 || Promise.reject(new Error('busy')),
      onError() {},
    });
    // Each of the ten events fails once. A backoff that kept growing would take much longer.
    expect(await sim.until(() => calls === 20)).toBeLessThan(3_000);
  }));

test('instances with overlapping prefixes share their progress', () =>
  withThreeNodes(async (kv, sim) => {
    await appendCommits(kv.stream('ab'), 3);
    const handle = vi.fn(() => sim.sleep(100));
    await using first = kv.streams('a').consume('c', { handle });
    await using _ = (await sim.connect()).streams('ab').consume('c', { handle });
    await waitForLag(sim, first);
    // The instances hold different locks, so each may handle each of the three events once.
    expect(handle.mock.calls.length).toBeLessThanOrEqual(6);
  }));

test('a single instance that regains its lock repeats a call that still hangs', () =>
  withThreeNodes(async (kv, sim) => {
    await appendCommits(kv.stream('s'), 1);
    const handle = vi.fn().mockReturnValueOnce(new Promise(() => {}));
    const options = { handle, concurrency: 1, leaseMs: 300, onError() {} };
    await using consumer = kv.stream('s').consume('c', options);
    await sim.until(() => handle.mock.calls.length > 0);
    // Makes the consumer lose its lock.
    await kv.deletePrefix('consumer/c/#lock/');
    await waitForLag(sim, consumer);
    expect(handle).toHaveBeenCalledTimes(2);
  }));

test('stop does not wait for a call that has been hanging since the lock was lost', () =>
  withThreeNodes(async (kv, sim) => {
    await appendCommits(kv.stream('s'), 1);
    const handle = vi.fn().mockReturnValueOnce(new Promise(() => {}));
    const consumer = kv.stream('s').consume('c', { handle, leaseMs: 300, onError() {} });
    await sim.until(() => handle.mock.calls.length > 0);
    await kv.deletePrefix('consumer/c/#lock/');
    await waitForLag(sim, consumer);
    let isStopped = false;
    void consumer.stop({ timeoutMs: 20_000 }).then(() => (isStopped = true));
    expect(await sim.until(() => isStopped)).toBeLessThan(1_000);
  }));

describe("from: 'now'", () => {
  test('skips what was appended before the call, and nothing after it', () =>
    withThreeNodes(async (kv, sim) => {
      for (const n of upTo(40)) await appendCommits(kv.stream(`s/${n}`), 1, 1);
      await kv.stream('s/9').trim({ keepLast: 1 });
      const [seen, onError] = [[] as string[], vi.fn()];
      const handle = (event: ConsumedEvent<unknown>) => seen.push(label(event));
      await using consumer = kv.streams('s/').consume('c', { from: 'now', handle, onError });
      await Promise.all([
        kv.stream('s/9').append([2]),
        kv.stream('s/new').append([0]),
        kv.transaction((tx) => tx.append(kv.stream('s/8'), [2])),
        kv.stream('s/7').redact(1, 'rewritten'),
      ]);
      expect((await consumer.status()).lag).toBeLessThanOrEqual(3);
      await waitForLag(sim, consumer);
      expect(seen.toSorted()).toEqual(['s/8@2', 's/9@2', 's/new@0']);
      expect(onError).not.toHaveBeenCalled();
    }));

  test.each([
    { first: 'now', from: 'beginning', positions: [0, 1, 2] },
    { first: 'now', from: undefined, positions: [0, 1, 2] },
    { first: 'now', from: 'now', positions: [1, 2] },
    { first: undefined, from: 'now', positions: [2] },
  ] as const)(
    'is decided per prefix: after $first on one prefix, $from on another delivers $positions',
    ({ first, from, positions }) =>
      withThreeNodes(async (kv, sim) => {
        const seen: number[] = [];
        const handle = ({ position }: ConsumedEvent<unknown>) => seen.push(position);
        await kv.stream('user/1').append([0]);
        await kv.streams('click/').consume('c', { from: first, handle }).stop();
        await kv.stream('user/1').append([1]);
        const stopped = kv.streams('user/').consume('c', { from, handle });
        await stopped.stop();
        await kv.stream('user/1').append([2]);
        expect((await stopped.status()).lag).toBe(positions.length);
        await using consumer = kv.streams('user/').consume('c', { from, handle });
        await waitForLag(sim, consumer);
        expect(seen).toEqual(positions);
      }),
  );

  test.each(['beginning', 'now'] as const)(
    'as stored by 0.9.0 still applies to its prefixes if the consumer restarts with from: %s',
    (from) =>
      withThreeNodes(async (kv, sim) => {
        await kv.stream('user/1').append([0]);
        // Writes the keys that 0.9.0 stored for a consumer that started `from: 'now'` at this
        // version.
        const { version } = await kv.put('moment', '');
        await kv.putMany([
          ['consumer/c/#start', JSON.stringify({ after: formatVersion(version) })],
          ['consumer/c/#stream/click/', '{"prefix":"click/"}'],
          ['consumer/c/#stream/user/', '{"prefix":"user/"}'],
        ]);
        await kv.stream('user/1').append([1]);
        const handle = vi.fn();
        await using consumer = kv.streams('user/').consume('c', { from, handle });
        expect((await consumer.status()).lag).toBeLessThanOrEqual(1);
        await waitForLag(sim, consumer);
        expect(handle.mock.calls).toMatchObject([[{ position: 1 }, {}]]);
      }),
  );

  test.each([
    { first: 'now', second: 'now', positions: [1, 2] },
    { first: 'now', second: undefined, positions: [1, 2] },
    { first: undefined, second: 'now', positions: [0, 1, 2] },
  ] as const)(
    'counts only at the first start: $first and then $second delivers $positions',
    ({ first, second, positions }) =>
      withThreeNodes(async (kv, sim) => {
        const seen: number[] = [];
        const handle = ({ position }: ConsumedEvent<unknown>) => seen.push(position);
        await appendCommits(kv.stream('s'), 1);
        await kv.stream('s').consume('c', { from: first, handle }).stop();
        await appendCommits(kv.stream('s'), 1, 1);
        await using next = (await sim.connect()).stream('s').consume('c', { from: second, handle });
        await waitForLag(sim, next);
        expect(seen).toEqual(positions);
      }),
  );

  test.each([-HOUR_MS, HOUR_MS])(
    "uses the cluster's time, even on an unconnected client whose clock is off by %i ms",
    (skewMs) =>
      withThreeNodes(async (kv, sim) => {
        await appendCommits(kv.stream('s'), 1);
        await sim.sleep(100);
        sim.world.clockOf(sim.world.shape.nodes).setSkew(skewMs);
        const { kv: lazy } = await startClient(
          sim,
          'lazy',
          /* send */ undefined,
          /* host */ undefined,
          /* timeOf */ undefined,
          // Returns the client before it has connected.
          createClientThrough,
        );
        const handle = vi.fn();
        await using consumer = lazy.stream('s').consume('c', { from: 'now', handle });
        await lazy.stream('s').append([1]);
        await waitForLag(sim, consumer);
        expect(handle.mock.calls).toMatchObject([[{ position: 1 }, {}]]);
      }),
  );
});

test('a handler is not called again while the checkpoint cannot be written', () =>
  withThreeNodes(async (kv, sim) => {
    await appendCommits(kv.stream('s'), 1);
    const [handle, onError] = [vi.fn(), vi.fn()];
    const client = await startClient(sim, 'c', (call, link) => {
      if (handle.mock.calls.length === 0 || !writesKey(call, '#consumer/')) link.send(call);
    });
    const stream = client.kv.with({ timeoutMs: 200 }).stream('s');
    await using _ = stream.consume('c', { handle, onError });
    await sim.until(() => onError.mock.calls.length > 6);
    expect(handle).toHaveBeenCalledOnce();
  }));

test('stop waits for the running call, saves its position, and hands over at once', () =>
  withThreeNodes(async (kv, sim) => {
    await appendCommits(kv.stream('s'), 2);
    const seen: string[] = [];
    const first = kv.stream('s').consume('c', {
      async handle({ position }, { signal }) {
        seen.push(`first began ${position}`);
        await sim.sleep(1_000);
        seen.push(`first ended, aborted: ${signal.aborted}`);
      },
    });
    await sim.until(() => seen.length > 0);
    await using _ = (await sim.connect()).stream('s').consume('c', {
      handle: ({ position }) => seen.push(`second got ${position}`),
    });
    await first.stop();
    expect(await sim.until(() => seen.length === 3)).toBeLessThan(500);
    expect(seen).toEqual(['first began 0', 'first ended, aborted: false', 'second got 1']);
  }));

test('a handler may stop its own consumer, and bad options are refused at once', () =>
  withThreeNodes(async (kv, sim) => {
    await appendCommits(kv.stream('s'), 3);
    const consumer: Consumer = kv.stream('s').consume('c', { handle: () => consumer.stop() });
    await waitForLag(sim, consumer, /* lag */ 2);
    const apply = vi.fn();
    for (const options of [{}, { apply, handle: apply }, { apply, concurrency: 0 }])
      expect(() => kv.streams('').consume('c', options)).toThrow(/^(options|concurrency): /);
    expect(() => kv.streams('').consume('', { apply })).toThrow('name: ');
    expect(() => kv.streams('').consume('c', { apply, from: 0 as never })).toThrow('from: ');
    await expect(consumer.stop({ timeoutMs: -1 })).rejects.toThrow('timeoutMs: ');
    expect(() => kv.streams('a#')).toThrow('prefix: ');
  }));
