import { beforeAll, expect, test } from 'vitest';
import type { Kv } from '../../../src/index.js';
import { HOUR_MS, INVALID, sharedStore, upTo } from '../../support/shared-store.js';

const at = sharedStore();
const BRIEFLY = { timeoutMs: 100 };
let behind: Kv<string>;
let ahead: Kv<string>;

beforeAll(async () => {
  behind = await at.connect({ nodes: ['n1'], consistency: 'ONE' });
  ahead = await at.connect({ nodes: ['n2'], consistency: 'ONE' });
});

test('a session takes its writes and its reads, of deletes too, to a replica that is behind', async () => {
  const keys = ['written', 'read', 'deleted', 'other'];
  await at.kv.putMany(
    keys.map((key) => [key, 'old']),
    { consistency: 'ALL' },
  );
  at.store.partition('n1');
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
  await at.store.heal();
  expect(await Promise.all(keys.map((key) => second.get(key)))).toEqual([
    'new',
    'new',
    undefined,
    'old',
  ]);
});

test('keys that fit neither in memory nor in the token are read once at QUORUM', async () => {
  const first = ahead.session();
  await Promise.all(upTo(1_030).map((n) => first.put(`many/${n}`, 'v')));
  const token = await first.token();
  expect(token).toMatch(/^[\w-]{1,1024}$/);
  for (const session of [first, behind.session(token)]) {
    const needed = async (key: string) =>
      (await session.getEntry(key, { receipt: true }))?.receipt?.needed;
    expect([await needed('many/1029'), await needed('many/0'), await needed('many/0')]).toEqual([
      1, 2, 1,
    ]);
  }
});

test('no token is given that leaves out a write which only a minority has', async () => {
  at.store.partition('n1');
  const session = behind.with(BRIEFLY).session();
  await session.put('k'.repeat(2_000), 'v', { timeoutMs: 40_000 });
  await expect(session.token()).rejects.toMatchObject({ outcome: 'none' });
});

test('a replica that is cut off answers only within maxStaleMs', async () => {
  await at.kv.put('price', 'old', { consistency: 'ALL' });
  const session = behind.session({ maxStaleMs: HOUR_MS });
  expect((await session.getEntry('price', { receipt: true }))?.receipt?.needed).toBe(2);
  at.store.partition('n1');
  expect(await session.get('price')).toBe('old');
  await expect(session.get('price', { ...BRIEFLY, maxStaleMs: 0 })).rejects.toThrow();
});

test('a token that is cut short or of another namespace is refused', async () => {
  const session = at.kv.session();
  await session.get('k');
  const token = await session.token();
  const advice = expect.stringMatching(/start a new session/i);
  const refusal = expect.objectContaining({ ...INVALID, field: 'token', advice });
  for (const end of upTo(token.length))
    expect(() => at.kv.session(token.slice(0, end))).toThrow(refusal);
  expect(() => at.kv.namespace('other/').session(token)).toThrow(refusal);
});
