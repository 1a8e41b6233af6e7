// Behavior that web frameworks depend on, such as Nuxt and Next.js.

import { AsyncLocalStorage } from 'node:async_hooks';
import { afterAll, afterEach, beforeAll, expect, test, vi } from 'vitest';
import mountDriver from '../../../src/adapters/unstorage.js';
import { connectionOf } from '../../../src/client/connect-through.js';
import { connect, createClient, type Kv } from '../../../src/index.js';
import { systemRandom } from '../../../src/io/ports/random.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { INVALID } from '../../support/shared-store.js';

let cluster: InProcessCluster;
beforeAll(async () => {
  cluster = await InProcessCluster.start(3);
});
afterAll(() => cluster[Symbol.asyncDispose]());
afterEach(() => vi.restoreAllMocks());

const options = () => ({ endpoints: cluster.endpoints, timeoutMs: 40_000 });

test('an unstorage driver that is mounted by name opens its own connection, and closes it on dispose', async () => {
  await using kv = await connect(options());
  const driver = mountDriver({ ...options(), driver: 'quorate/unstorage', prefix: 'm/', ttl: 600 });
  const close = vi.spyOn(Object.getPrototypeOf(kv) as Kv<string>, 'close');
  await Promise.all([driver.setItem('a', 'b'), driver.dispose()]);
  expect(close).toHaveBeenCalledOnce();
  expect(await kv.getEntry('m/a')).toMatchObject({ value: 'b', expiresAtMs: expect.any(Number) });
  // Neither a missing identity file nor a connection in place of options is accepted.
  await expect(mountDriver({ identity: 'none.pem' }).getItem('a')).rejects.toMatchObject(INVALID);
  expect(() => mountDriver(kv as object)).toThrow('quorateDriver');
});

// Next.js fails a build if a page reads the wall clock or randomness
// (src/io/ports/detached-ports.ts).
test("no read uses the wall clock or randomness in its caller's async context", async () => {
  // The store of `render` is set only in the caller's async context, as while Next.js renders a
  // page.
  const render = new AsyncLocalStorage<true>();
  const uses: unknown[] = [];
  const record =
    <A extends unknown[], R>(original: (...args: A) => R) =>
    (...args: A) => {
      if (render.getStore()) uses.push(new Error('used').stack);
      return original(...args);
    };
  const [now, random] = [record(Date.now), record(Math.random)];
  const bytes = record(systemRandom.bytes.bind(systemRandom));
  vi.spyOn(Date, 'now').mockImplementation(now);
  vi.spyOn(Math, 'random').mockImplementation(random);
  vi.spyOn(systemRandom, 'bytes').mockImplementation(bytes);
  await render.run(true, async () => {
    await using kv = createClient(options());
    await Promise.all([kv.get('a'), kv.count('a'), kv.snapshot(['a', 'b'])]);
    await (await kv.cached({ key: 'a' })).close();
  });
  expect(uses).toEqual([]);
});

test('requests without a key take turns among the members', async () => {
  await using kv = await connect(options());
  const { router, map } = connectionOf(kv);
  // The index of the member that gets the next request without a key: the first replica of its
  // partition.
  const next = () => map.placement?.preference[router.nextPartition(/* nowMs */ 0)]?.[0];
  expect(Array.from({ length: 6 }, next)).toEqual([1, 2, 0, 1, 2, 0]);
});
