// Checks the documented size limits on three real nodes: the largest request succeeds, and a larger
// one is refused. `expectRefusal` expects an error that names the given limit.

import { afterAll, afterEach, beforeAll, expect, test } from 'vitest';
import { connect, type Kv } from '../../../../src/index.js';
import { ProcessCluster } from '../../../support/process-cluster.js';
import { collect } from '../../../support/set-access.js';
import { askAs } from '../../../support/unary-calls.js';
import { expectRefusal, MIB, TIMEOUTS, times, waitUntilIdle } from './fixture.js';

let cluster: ProcessCluster;
let kv: Kv<string>;

beforeAll(async () => {
  cluster = await ProcessCluster.start(3);
  kv = await connect({ endpoints: cluster.endpoints, ...TIMEOUTS });
});
afterEach(() => waitUntilIdle(cluster.endpoints));
afterAll(async () => {
  await kv.close();
  await cluster[Symbol.asyncDispose]();
});

const longestKey = (name: string): string => name.padEnd(4_096, '.');

function putAll(keys: readonly string[], value: string) {
  return keys.reduce((tx, key) => tx.put(key, value), kv.transaction());
}

test.each(['QUORUM', 'ALL', 'LINEARIZABLE'] as const)(
  'a put at %s takes the longest key, value, time to live and timeout together',
  async (consistency) => {
    const [key, value] = [longestKey(consistency), 'v'.repeat(MIB)];
    // Ten years, and one minute.
    const [ttlMs, timeoutMs] = [3_650 * 86_400_000, 60_000];
    await kv.put(key, value, { consistency, ttlMs, timeoutMs });
    await expectRefusal(() => kv.put(`${key}.`, '', { consistency }), 4_096);
    await expectRefusal(() => kv.put(key, `${value}.`, { consistency }), MIB);
    await expectRefusal(() => kv.put(key, '', { consistency, ttlMs: ttlMs + 1 }), ttlMs);
    await expectRefusal(
      () => kv.put(key, '', { consistency, timeoutMs: timeoutMs + 1 }),
      timeoutMs,
    );
    expect((await kv.get(key, { consistency })) === value).toBe(true);
  },
);

test('with --max-value-bytes, every kind of write replaces a value of 2 MiB', async () => {
  await using large = await ProcessCluster.start(3, ['--max-value-bytes', String(2 * MIB)]);
  await using largeKv = await connect({ endpoints: large.endpoints, ...TIMEOUTS });
  const [key, first, second] = [longestKey(''), 'a'.repeat(2 * MIB), 'b'.repeat(2 * MIB)];
  await largeKv.put(key, first);
  expect((await largeKv.cas(key, { expect: { value: first } }, second)).swapped).toBe(true);
  await largeKv.atomic(key, () => first);
  expect((await largeKv.transaction().put(key, 'c'.repeat(MIB)).commit()).committed).toBe(true);
  await expectRefusal(() => largeKv.put(key, `${first}.`), 2 * MIB);
  await waitUntilIdle(large.endpoints);
});

test('a transaction takes 32 of the longest keys with 1 MiB of new values', async () => {
  const keys = times(32, (n) => longestKey(`tx/${n}`));
  const value = 'v'.repeat(MIB / 32);
  expect((await putAll(keys, value).commit()).committed).toBe(true);
  await kv.atomic(keys, (values) => values.map((one) => one?.toUpperCase()));
  await expectRefusal(() => putAll([...keys, 'more'], '').commit(), 32);
  await expectRefusal(() => putAll(keys, `${value}.`).commit(), MIB);
  await expectRefusal(() => kv.snapshot([...keys, 'more']), 32);
  const entries = await kv.snapshot(keys);
  expect(entries.filter((entry) => entry?.value === value.toUpperCase()).length).toBe(32);
});

test('a snapshot reads 32 values of 1 MiB', async () => {
  const keys = times(32, (n) => `large/${n}`);
  for (const key of keys) await kv.put(key, 'v'.repeat(MIB));
  const entries = await kv.snapshot(keys);
  expect(entries.map((entry) => entry?.value.length)).toEqual(times(32, () => MIB));
});

test('a transaction replaces 4 MiB of old values', async () => {
  const keys = times(32, (n) => `old/${n}`);
  for (const key of keys) await kv.put(key, 'v'.repeat(MIB / 8));
  expect((await putAll(keys, 'small').commit()).committed).toBe(true);
  expect(await kv.getMany(keys)).toEqual(times(32, () => 'small'));
});

test('a unary batch takes 10,000 operations, and a scan page 10,000 keys', () =>
  askAs(/* identity */ '', cluster.node('n1').endpoint, async (node) => {
    const value = Buffer.from('v');
    const batchOf = (kind: 'put' | 'get', count: number) =>
      node.batch(
        times(count, (n) => ({
          kind,
          key: Buffer.from(`batch/${n}`),
          ...(kind === 'put' && { value }),
        })),
      );
    expect((await batchOf('put', 10_000)).filter(({ code }) => code === undefined).length).toBe(
      10_000,
    );
    expect((await batchOf('get', 10_000)).filter(({ found }) => found).length).toBe(10_000);
    await expectRefusal(() => batchOf('put', 10_001), 10_000);

    const prefix = Buffer.from('batch/');
    expect((await node.scan({ prefix, limit: 10_000 })).entries.length).toBe(10_000);
    await expectRefusal(() => node.scan({ prefix, limit: 10_001 }), 10_000);
    expect((await collect(kv.scan({ prefix, pageSize: 10_000 }))).length).toBe(10_000);
    await expectRefusal(() => collect(kv.scan({ prefix, pageSize: 10_001 })), 10_000);
  }));

test('a unary batch carries 4 MiB, and returns up to 2 MiB of values', () =>
  askAs(/* identity */ '', cluster.node('n1').endpoint, async (node) => {
    const keys = times(4, (n) => Buffer.from(`bytes/${n}`));
    const putEach = (bytes: number) =>
      node.batch(keys.map((key) => ({ kind: 'put', key, value: Buffer.alloc(bytes) })));
    expect((await putEach(MIB)).filter(({ code }) => code === undefined).length).toBe(4);
    const results = await node.batch(keys.map((key) => ({ kind: 'get', key })));
    // Two values of 1 MiB fill the response. The other two gets fail, and name the limit.
    expect(results.filter(({ found }) => found).length).toBe(2);
    expect(results.filter(({ message }) => message.includes(`${2 * MIB} bytes`)).length).toBe(2);
    await expect(putEach(2 * MIB)).rejects.toThrow('larger than max');
  }));

test('a step of a saga can change 30 keys, but not 31', async () => {
  const saga = kv.saga<number>('wide', [
    {
      name: 'put',
      run: ({ input, tx }) => void times(input, (n) => tx.put(`step/${input}/${n}`, 'v')),
    },
  ]);
  expect(await saga.run('fits', 30)).toMatchObject({ state: 'done' });
  expect(await saga.run('exceeds', 31)).toMatchObject({
    state: 'undone',
    error: expect.stringContaining('the limit is 30'),
  });
  expect(await kv.count('step/')).toBe(30);
});

test('the id of a job has up to 256 bytes', async () => {
  const [queue, id] = [kv.queue('ids'), 'i'.repeat(256)];
  expect(await queue.add('data', { id })).toBe(id);
  await expectRefusal(() => queue.add('data', { id: `${id}.` }), 256);
});
