// A session never reads a value older than one that it has read or written, even at ONE. The tests
// cut n1 off, so that the client `behind` misses the writes of the client `ahead`.
//
// A session's token carries the versions that it has seen, so that another client can resume it. A
// receipt's `needed` is the number of replicas that a read needed: 1 at ONE, and 2 at QUORUM.

import { beforeAll, expect, test } from 'vitest';
import type { Kv } from '../../../src/index.js';
import { HOUR_MS, INVALID, sharedStore, upTo } from '../../support/shared-store.js';

const shared = sharedStore();
const BRIEFLY = { timeoutMs: 100 };
let behind: Kv<string>;
let ahead: Kv<string>;

beforeAll(async () => {
  behind = await shared.connect({ nodes: ['n1'], consistency: 'ONE' });
  ahead = await shared.connect({ nodes: ['n2'], consistency: 'ONE' });
});

test('a resumed session refuses values older than those it has read, written or seen deleted', async () => {
  const keys = ['written', 'read', 'deleted', 'other'];
  await shared.kv.putMany(
    keys.map((key) => [key, 'old']),
    { consistency: 'ALL' },
  );
  shared.store.partition('n1');
  await ahead.put('read', 'new', { consistency: 'QUORUM' });
  await ahead.delete('deleted', { consistency: 'QUORUM' });
  const first = ahead.session();
  await first.put('written', 'new');
  expect([await first.get('read'), await first.get('deleted')]).toEqual(['new', undefined]);

  const second = behind.session(await first.token());
  expect(await behind.getMany(keys)).toEqual(['old', 'old', 'old', 'old']);
  expect(await second.get('other')).toBe('old');
  await Promise.all(
    keys.slice(0, 3).map((key) => expect(second.get(key, BRIEFLY)).rejects.toThrow()),
  );
  await shared.store.heal();
  expect(await Promise.all(keys.map((key) => second.get(key)))).toEqual([
    'new',
    'new',
    undefined,
    'old',
  ]);
});

test('a key that a session no longer remembers is read once at QUORUM, and then at ONE again', async () => {
  const first = ahead.session();
  // A session remembers 1,024 keys.
  await Promise.all(upTo(1_030).map((n) => first.put(`many/${n}`, 'v')));
  const token = await first.token();
  expect(token).toMatch(/^[\w-]{1,1024}$/);
  for (const session of [first, behind.session(token)]) {
    const replicasNeeded = async (key: string) =>
      (await session.getEntry(key, { receipt: true }))?.receipt?.needed;
    expect([
      await replicasNeeded('many/1029'),
      await replicasNeeded('many/0'),
      await replicasNeeded('many/0'),
    ]).toEqual([1, 2, 1]);
  }
});

test('token fails if a write does not fit in the token, and cannot reach a majority either', async () => {
  shared.store.partition('n1');
  const session = behind.with(BRIEFLY).session();
  // A token has at most 1,024 characters. A write that it cannot list must reach a majority
  // instead.
  await session.put('k'.repeat(2_000), 'v', { timeoutMs: 40_000 });
  await expect(session.token()).rejects.toMatchObject({ outcome: 'none' });
});

test('a session reads from a replica that is cut off only within maxStaleMs', async () => {
  await shared.kv.put('price', 'old', { consistency: 'ALL' });
  const session = behind.session({ maxStaleMs: HOUR_MS });
  // The first read needs a majority. For `maxStaleMs` after it, one replica is enough.
  expect((await session.getEntry('price', { receipt: true }))?.receipt?.needed).toBe(2);
  shared.store.partition('n1');
  expect(await session.get('price')).toBe('old');
  await expect(session.get('price', { ...BRIEFLY, maxStaleMs: 0 })).rejects.toThrow();
});

test('a token that is cut short or of another namespace is refused', async () => {
  const session = shared.kv.session();
  await session.get('k');
  const token = await session.token();
  const advice = expect.stringMatching(/start a new session/i);
  const refusal = expect.objectContaining({ ...INVALID, field: 'token', advice });
  for (const end of upTo(token.length))
    expect(() => shared.kv.session(token.slice(0, end))).toThrow(refusal);
  expect(() => shared.kv.namespace('other/').session(token)).toThrow(refusal);
});
