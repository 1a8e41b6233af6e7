// Tests `startTestStore`, the in-process cluster for the tests of applications. `shared` is one
// with three nodes, in the zones z1 to z3. `advance` moves its clock, and `partition('n1')` cuts n1
// off from the other nodes.

import { expect, test, vi } from 'vitest';
import { hasKeyGroups } from '../../../src/core/cluster/cluster-id.js';
import { connect } from '../../../src/index.js';
import { startTestStore } from '../../../src/testing/test-store.js';
import { HOUR_MS, INVALID, sharedStore } from '../../support/shared-store.js';

const shared = sharedStore();

test('advancing the clock expires values at once, and keeps locks and all nodes working', async () => {
  const { kv, store } = shared;
  await using lock = await kv.lock('held', { ttlMs: HOUR_MS });
  await kv.put('short', 'v', { ttlMs: HOUR_MS });
  await store.advance(30 * 24 * HOUR_MS);
  await kv.put('long', 'v', { ttlMs: HOUR_MS, consistency: 'ALL' });
  expect([await kv.getMany(['short', 'long']), lock.held]).toEqual([[undefined, 'v'], true]);
});

test('advancing the clock by years frees no lock or leadership', async () => {
  const { kv, store } = shared;
  const rival = await shared.connect();
  await using lock = await kv.lock('kept', { ttlMs: HOUR_MS });
  await using leader = await kv.election('chief', { ttlMs: HOUR_MS }).campaign('me');
  await store.advance(1_000 * 24 * HOUR_MS);
  expect(await rival.tryLock('kept')).toBeUndefined();
  expect([await rival.count('election/'), leader.held]).toEqual([1, true]);
  expect(await lock.release()).toBe(true);
});

test('a store has key groups only if asked, and keeps them after a restart', async () => {
  await using store = await startTestStore({ keyGroups: true });
  await store.kv.put('user/{42}/cart', 'v');
  await store.kill('n1');
  await store.restart('n1');
  const kv = await store.connect();
  expect(await kv.count('user/{42}/')).toBe(1);
  expect([kv, shared.kv].map((each) => hasKeyGroups(each.cluster().id))).toEqual([true, false]);
  await expect(startTestStore({ keyGroups: 'no' as never })).rejects.toMatchObject(INVALID);
});

test('a killed node does not respond, and has its data after a restart', async () => {
  const { kv, store } = shared;
  await kv.put('kept', 'v', { consistency: 'ALL' });
  await store.kill('n2');
  await expect(kv.get('kept', { consistency: 'ALL', timeoutMs: 100 })).rejects.toThrow();
  expect(await kv.get('kept')).toBe('v');
  await store.restart('n2');
  expect(await kv.get('kept', { consistency: 'LOCAL_ONE', zone: 'z2' })).toBe('v');
});

test.each(['n1', 'n3'])('a new store commits transactions right after %s is killed', async (id) => {
  await using store = await startTestStore({ nodes: 3 });
  await store.kill(id);
  expect(await store.kv.transaction().put('k', 'v').commit()).toMatchObject({ committed: true });
});

test('only the larger side of a network partition has a quorum', async () => {
  const [few, many] = [
    await shared.connect({ nodes: ['n1'] }),
    await shared.connect({ nodes: ['n2'] }),
  ];
  shared.store.partition('n1');
  await many.put('side', 'many');
  expect(await few.get('side', { consistency: 'ONE' })).toBeUndefined();
  await expect(few.get('side', { timeoutMs: 100 })).rejects.toThrow();
  await shared.store.heal();
  expect(await few.get('side')).toBe('many');
});

test('a store starts, serves ordinary connections and closes under fake timers', async () => {
  vi.useFakeTimers({
    now: 0,
    toFake: ['Date', 'setTimeout', 'clearTimeout', 'setInterval', 'clearInterval', 'performance'],
  });
  try {
    await using store = await startTestStore();
    await using kv = await connect({ endpoints: store.endpoints, connectTimeoutMs: 40_000 });
    await kv.put('k', 'v', { timeoutMs: 40_000 });
    expect(await store.kv.get('k')).toBe('v');
  } finally {
    vi.useRealTimers();
  }
});

test('wrong arguments are refused', async () => {
  await expect(startTestStore({ nodes: 0 })).rejects.toMatchObject(INVALID);
  await expect(shared.store.advance(-1)).rejects.toMatchObject(INVALID);
  expect(() => shared.store.partition('n4')).toThrow('not one of n1, n2, n3');
  expect(() => shared.store.partition('n1', ['n1', 'n2'])).toThrow('twice');
});
