import { expect, onTestFinished, test, vi } from 'vitest';
import { KvError } from '../../../src/core/errors.js';
import type { Kv } from '../../../src/index.js';
import { startTestStore } from '../../../src/testing/test-store.js';

test('a lock is taken and released although contention has evicted both requests from its deduplication table', async () => {
  await using store = await startTestStore();
  // The prototype of every `Kv`, so that the spy also sees the calls that the lock makes.
  const kvPrototype = Object.getPrototypeOf(store.kv) as { cas: Kv<unknown>['cas'] };
  const { cas } = kvPrototype;
  const spy = vi.spyOn(kvPrototype, 'cas');
  onTestFinished(() => spy.mockRestore());
  // Makes the next compare-and-set take effect, but fail as if its key had forgotten it.
  const forgetNext = () =>
    spy.mockImplementationOnce(async function (this: Kv<unknown>, ...args) {
      await cas.apply(this, args);
      throw new KvError('REFUSED', 'it came too late', { outcome: 'unknown' });
    });
  forgetNext();
  const lock = await store.kv.lock('x');
  forgetNext();
  expect(await lock.release()).toBe(true);
  // The lock is free again.
  expect(await store.kv.tryLock('x')).toBeDefined();
});
