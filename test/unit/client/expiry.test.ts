// Tests the SDK's expiry options against fake nodes, in virtual time. `cluster.script` says how the
// next calls are treated, and `cluster.sent` lists the calls. `runUntilResolved` advances the time
// until a promise resolves, and `runUntilSettled` returns the promise's value or error.

import { describe, expect, test } from 'vitest';
import type { Entry } from '../../../src/client/api/types/options.js';
import type { KvError } from '../../../src/core/errors.js';
import { decodeRecord, type RecordFields } from '../../../src/core/records/record.js';
import { FakeCluster } from './fake-cluster.js';
import { runUntilSettled, runUntilResolved } from './run-until.js';
import { DELETE } from '../../../src/index.js';

function recordsSent(cluster: FakeCluster): RecordFields[] {
  return cluster.sent
    .filter(({ kind }) => kind === 'put')
    .map(({ record }) => decodeRecord(record) as RecordFields);
}

async function gather<T>(items: AsyncIterable<T>): Promise<T[]> {
  const found: T[] = [];
  for await (const item of items) found.push(item);
  return found;
}

describe('a value that is put with ttlMs', () => {
  test('can be read, with its expiry, until it expires', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const written = await runUntilResolved(cluster, kv.put('k', 'v', { ttlMs: 60_000 }));
    const expiresAtMs = written.version.wallMs + 60_000;
    expect(written.expiresAtMs).toBe(expiresAtMs);
    const found = (keysOnly: boolean): Promise<Entry<string | undefined>[]> =>
      runUntilResolved(cluster, gather(kv.scan({ keysOnly })));
    expect(await runUntilResolved(cluster, kv.getEntry('k'))).toMatchObject({ expiresAtMs });
    expect(await found(false)).toMatchObject([{ keyText: 'k', value: 'v', expiresAtMs }]);
    expect(await found(true)).toMatchObject([{ keyText: 'k', expiresAtMs }]);
    await cluster.time.advance(60_000);
    expect(await runUntilResolved(cluster, kv.getEntry('k'))).toBeUndefined();
    expect(await found(false)).toEqual([]);
    expect(await found(true)).toEqual([]);
  });

  test('is sent as the same bytes in every attempt', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    cluster.script = [{ kind: 'hang', stores: false }];
    await runUntilResolved(cluster, kv.put('k', 'v', { ttlMs: 5 }));
    const [first, ...rest] = cluster.sent.map(({ record }) => record);
    expect(rest.length).toBeGreaterThan(0);
    for (const record of rest) expect(record).toEqual(first);
  });

  test('counts its ttlMs from the new version if it is stamped again, whereas an expiresAtMs stays', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    // This refusal makes the SDK stamp the write again. The outcome `none` says that it had no
    // effect.
    const refuse = { kind: 'refuse', code: 'CLOCK_DRIFT', outcome: 'none' } as const;
    cluster.script = [refuse];
    await runUntilResolved(cluster, kv.put('k', 'v', { ttlMs: 1_000 }));
    const [before, after] = recordsSent(cluster) as [RecordFields, RecordFields];
    expect(after.version.wallMs).toBeGreaterThan(before.version.wallMs);
    expect(after.expiresAtMs).toBe(after.version.wallMs + 1_000);
    const expiresAtMs = after.version.wallMs + 9_999;
    cluster.script = [refuse];
    await runUntilResolved(cluster, kv.put('k', 'v', { expiresAtMs }));
    const absolute = recordsSent(cluster).slice(2);
    expect(absolute.map((record) => record.expiresAtMs)).toEqual([expiresAtMs, expiresAtMs]);
  });

  test('may be part of a batch, where each item has its own ttlMs', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    await runUntilResolved(cluster, kv.putMany([['a', '1']], { ttlMs: 10 }));
    const results = await runUntilResolved(
      cluster,
      kv.batch([
        { type: 'put', key: 'b', value: '2', ttlMs: 20 },
        { type: 'put', key: 'c', value: '3' },
        { type: 'put', key: 'd', value: '4', expiresAtMs: 1 },
        { type: 'put', key: 'e', value: '5', ttlMs: 0 },
      ]),
    );
    const ttls = recordsSent(cluster).map(
      ({ expiresAtMs, version }) => expiresAtMs && expiresAtMs - version.wallMs,
    );
    expect(ttls).toEqual([10, 20, undefined]);
    expect(results.map((result) => result.ok || result.error.message)).toEqual([
      true,
      true,
      expect.stringMatching(/^expiresAtMs: is in the past/),
      'operations[3].ttlMs: must be a whole number from 1 to 315360000000, got 0',
    ]);
  });

  // 315,360,000,000 ms is the longest time to live, ten years. The time 2 ** 47 is far beyond that.
  test.each([
    [{ ttlMs: 0 }, /^ttlMs: must be a whole number from 1 to 315360000000, got 0/],
    [{ ttlMs: 1.5 }, /^ttlMs: must be a whole number/],
    [{ ttlMs: 315_360_000_001 }, /^ttlMs: must be a whole number/],
    [{ ttlMs: 1, expiresAtMs: 2 ** 47 }, /^ttlMs: cannot be combined with expiresAtMs/],
    [{ expiresAtMs: 1 }, /^expiresAtMs: is in the past, \d+ ms before the stamp/],
    [{ expiresAtMs: 2 ** 47 }, /^expiresAtMs: \d+ ms after the stamp of the write, the limit is/],
  ])('is refused before anything is sent if its options are %j', async (options, problem) => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const error = (await runUntilSettled(cluster, kv.put('k', 'v', options))) as KvError;
    expect(error).toMatchObject({ code: 'INVALID_ARGUMENT', outcome: 'none' });
    expect(error.message).toMatch(problem);
    expect(cluster.sent).toEqual([]);
  });
});

describe('a delete', () => {
  test('is refused if it has a ttlMs', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const options: object = { ttlMs: 1 };
    const error = (await runUntilSettled(cluster, kv.delete('k', options))) as KvError;
    expect(error.message).toBe('ttlMs: is only for puts: a delete does not expire');
  });
});

/** Creates a cluster in which the key `n` has the value 5, and expires in a minute. */
async function createExpiringKey() {
  const cluster = new FakeCluster();
  const kv = await cluster.connect();
  const { expiresAtMs } = await runUntilResolved(cluster, kv.put('n', '5', { ttlMs: 60_000 }));
  const readExpiry = async () => (await runUntilResolved(cluster, kv.getEntry('n')))?.expiresAtMs;
  return { cluster, kv, expiresAtMs, readExpiry };
}

describe('a value that expires and is changed in place', () => {
  test('keeps its expiry when a counter adds to it', async () => {
    const { cluster, kv, expiresAtMs, readExpiry } = await createExpiringKey();
    expect(await runUntilResolved(cluster, kv.counter('n').add(2))).toBe(7);
    expect(await readExpiry()).toBe(expiresAtMs);
    await cluster.time.advance(60_000);
    expect(await runUntilResolved(cluster, kv.counter('n').add())).toBe(1);
    expect(await readExpiry()).toBeUndefined();
  });

  test('gets the ttlMs of atomic, even if the value stays the same', async () => {
    const { cluster, kv, expiresAtMs, readExpiry } = await createExpiringKey();
    await cluster.time.advance(1_000);
    const touch = kv.atomic('n', (value) => value, { ttlMs: 60_000 });
    expect(await runUntilResolved(cluster, touch)).toMatchObject({ value: '5', changed: true });
    expect(await readExpiry()).toBeGreaterThanOrEqual((expiresAtMs ?? 0) + 1_000);
    // With ttlMs, the callback can still delete the key, and an absent key stays unchanged.
    const removed = kv.atomic('n', () => DELETE, { ttlMs: 1_000 });
    expect(await runUntilResolved(cluster, removed)).toMatchObject({ changed: true });
    const absent = kv.atomic('n', (value) => value, { ttlMs: 1_000 });
    expect(await runUntilResolved(cluster, absent)).toMatchObject({ changed: false });
  });
});
