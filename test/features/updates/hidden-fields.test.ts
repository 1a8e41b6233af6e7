// Tests where the hidden fields and the stored forms of objects go when an update moves, copies or
// replaces them (src/client/docs/updates.md). The schemas hide `hash` and `h`, and read a `price`
// of 150 as 1.5. A *complete* object has no hidden fields, so its spread copies cannot be
// recognized.
//
// In the large tables, each row has a name, the schema, the stored value, the update, and the
// expected stored value or error.
//
// A _hidden field_ is stored, but omitted by the schema. A _spread copy_ is `{ ...object }`: the
// SDK recognizes it by a tracking symbol, which only objects with hidden fields carry. A _clone_
// has no such symbol. An object has _moved_ if the update writes it elsewhere and removes the
// original. Then its hidden fields follow it. An update that may lose data fails
// instead of warning.

import { inspect } from 'node:util';
import * as v from 'valibot';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { json, jsonCodec, type Codec, type TransactionContext } from '../../../src/index.js';
import { startTestStore, type TestStore } from '../../../src/testing/test-store.js';
import { HOUR_MS, upTo } from '../../support/shared-store.js';
import { type Loose } from './update-texts.js';

let store: TestStore;
let namespaces = 0;
beforeAll(async () => {
  store = await startTestStore();
});
afterAll(() => store.close());

type Update = (value: Loose) => Loose;

const transformed = (schema: v.GenericSchema, convert: Update) =>
  v.pipe(schema, v.transform(convert));
const cents = transformed(v.number(), (price) => price / 100);
const named = v.object({ id: v.optional(v.number()), name: v.string(), price: v.optional(cents) });
const list = v.array(named);
const lists = v.record(v.string(), list);
const roles = v.record(v.string(), named);
const byName = (items: Loose[]) => items.toSorted((a, b) => a.name.localeCompare(b.name));
// Reads a version 1 item, whose price is in whole units, as version 2, whose price is in cents.
const upgraded = transformed(
  v.object({ v: v.optional(v.number(), 1), price: v.number() }),
  (old) => (old.v === 1 ? { v: 2, price: old.price * 100 } : old),
);
// Computes the field `total` on every read.
const totaled = transformed(v.object({ n: v.number() }), ({ n }) => ({ n, total: 5 * n }));
const ANN = { id: 1, name: 'Ann', hash: 'a' };
const VISIBLE = { id: 1, name: 'Ann' };
const [A, B] = [
  { name: 'a', h: 1 },
  { name: 'b', h: 2 },
];

/** Returns a view with `codec` of a new namespace, and a function that reads what it stores. */
async function prepare(values: Record<string, unknown>, codec: Codec<Loose>, base = store.kv) {
  const raw = base
    .with({ timeoutMs: 40_000 })
    .namespace(`${namespaces++}/`)
    .withCodec(json<unknown>());
  await raw.putMany(Object.entries(values));
  return { kv: raw.withCodec(codec), stored: (...keys: string[]) => raw.getMany(keys) };
}

// Changes every second item of an array of version 1 items, and counts the calls of the schema.
const countDecodesOfUpgrade = async (length: number): Promise<number> => {
  let decodes = 0;
  const codec = json(transformed(v.array(upgraded), (items) => (decodes++, items)));
  const { kv } = await prepare({ k: upTo(length).map((price) => ({ v: 1, price })) }, codec);
  await kv.atomic('k', (items) =>
    items.map((one: Loose, n: number) => ({ ...one, price: one.price + (n % 2) })),
  );
  return decodes;
};

describe('within one value', () => {
  test.each<[string, v.GenericSchema, unknown, Update, unknown]>([
    [
      'a new item gets no hidden fields from an item with its id in another array',
      lists,
      { a: [ANN] },
      ({ a }) => ({ a, b: [VISIBLE] }),
      { a: [ANN], b: [VISIBLE] },
    ],
    [
      'spread copies keep their hidden fields, however much they change',
      list,
      [A, B],
      ([a, b]) => [
        { ...b, name: 'a' },
        { ...a, name: 'b' },
      ],
      [
        { name: 'a', h: 2 },
        { name: 'b', h: 1 },
      ],
    ],
    [
      'a spread copy keeps a trimmed field',
      v.array(v.object({ done: v.boolean(), title: v.pipe(v.string(), v.trim()) })),
      [{ done: false, title: 'milk ' }],
      ([todo]) => [{ ...todo, done: true }],
      [{ done: true, title: 'milk ' }],
    ],
    [
      'a spread copy of a frozen item keeps its hidden fields',
      transformed(v.array(transformed(named, Object.freeze)), Object.freeze),
      [A],
      ([a]) => [{ ...a, name: 'c' }],
      [{ name: 'c', h: 1 }],
    ],
    [
      'a spread copy of a complete item is not taken for its neighbor',
      list,
      [ANN, { id: 2, name: 'b' }],
      ([a, b]) => [
        { ...b, id: 1 },
        { ...a, id: 2 },
      ],
      [
        { id: 1, name: 'b' },
        { ...ANN, id: 2 },
      ],
    ],
    [
      'an item that equals a removed one counts as its clone',
      list,
      [A, { name: 'b' }],
      () => [{ name: 'a' }],
      [A],
    ],
    [
      'a complete item can be edited while its neighbor is removed',
      list,
      [A, { name: 'b' }],
      ([, b]) => [{ ...b, price: 0 }],
      [{ name: 'b', price: 0 }],
    ],
    [
      'the price in a spread copy of a complete item is not converted twice',
      lists,
      { a: [{ name: 'a', price: 150 }] },
      ({ a }) => ({ b: [{ ...a[0], id: 1 }] }),
      { b: [{ id: 1, name: 'a', price: 150 }] },
    ],
    [
      'a new item gets no stored form from one in another position',
      v.array(v.object({ n: v.number(), title: v.pipe(v.string(), v.trim()) })),
      [
        { n: 1, title: 'a ' },
        { n: 2, title: 'b' },
      ],
      ([, b]) => [b, { n: 3, title: 'a' }],
      [
        { n: 2, title: 'b' },
        { n: 3, title: 'a' },
      ],
    ],
    [
      'an object that stays in a spread copy of its parent has not moved',
      v.record(v.string(), v.array(roles)),
      { a: [{ owner: A }] },
      ({ a }) => ({ a: [{ ...a[0], guest: VISIBLE }], b: [{ owner: a[0].owner }] }),
      { a: [{ owner: A, guest: VISIBLE }], b: [{ owner: { name: 'a' } }] },
    ],
    [
      'an array in a spread copy can be filtered',
      v.array(lists),
      [{ all: [A, B] }],
      ([one]) => [{ ...one, all: one.all.slice(1) }],
      [{ all: [B] }],
    ],
    [
      'a duplicate of an item gets only its visible fields',
      list,
      [{ ...A, price: 150 }],
      ([a]) => [{ ...a }, a],
      [
        { name: 'a', price: 150 },
        { ...A, price: 150 },
      ],
    ],
    [
      'a clone keeps its unchanged items',
      list,
      [A, B],
      (items) => structuredClone(items).toReversed(),
      [B, A],
    ],
    [
      'an object that another is spread into keeps its own hidden fields',
      roles,
      { a: A, b: B },
      ({ a, b }) => ({ a: { ...b, ...a }, b: { ...b, ...a } }),
      { a: A, b: { name: 'a', h: 2 } },
    ],
    [
      'a new object is merged with the field of its name',
      roles,
      { a: A },
      () => ({ a: { name: 'c' } }),
      { a: { name: 'c', h: 1 } },
    ],
    [
      'a moved object replaces the one in its field',
      roles,
      { a: A, b: ANN },
      ({ a }) => ({ b: a }),
      { b: A },
    ],
    [
      'the items of a moved array keep their hidden fields',
      lists,
      { a: [A, B] },
      ({ a }) => ({ a: [], b: a }),
      { a: [], b: [A, B] },
    ],
    [
      'a moved item updates the one with its id',
      lists,
      { a: [ANN], b: [{ id: 1, name: 'old', h: 1 }] },
      ({ a }) => ({ a: [], b: [a[0]] }),
      { a: [], b: [{ ...ANN, h: 1 }] },
    ],
    [
      'a patch does not displace the object that it is spread into',
      roles,
      { a: { ...ANN, price: 150 }, patch: B },
      ({ a, patch }) => ({ a: { id: 1, price: a.price, ...patch } }),
      { a: { ...ANN, ...B, price: 150 } },
    ],
    [
      'a spread of two objects gets the hidden fields of the one whose id it has',
      lists,
      { a: [{ ...A, id: 2 }], b: [ANN] },
      ({ a, b }) => ({ c: [{ ...a[0], ...b[0] }] }),
      { c: [ANN] },
    ],
    [
      'a converted field can change in items that nothing tells apart',
      v.array(v.object({ price: cents })),
      [
        { price: 200, h: 1 },
        { price: 300, h: 2 },
      ],
      (items) => items.map((item: Loose) => ({ ...item, price: 0 })),
      [
        { price: 0, h: 1 },
        { price: 0, h: 2 },
      ],
    ],
    [
      'a log of items with ids can be rotated',
      list,
      [ANN, { ...B, id: 2 }],
      ([, b]) => [b, { id: 3, name: 'c' }],
      [
        { ...B, id: 2 },
        { id: 3, name: 'c' },
      ],
    ],
    [
      'an item that its neighbor is spread into keeps its own hidden fields',
      list,
      [ANN, { id: 2, name: 'b', hash: 'b' }],
      ([a, b]) => [{ ...a, ...b, id: 1 }],
      [{ ...ANN, name: 'b' }],
    ],
    [
      'a spread copy of a parent moves the hidden fields of its children',
      v.record(v.string(), lists),
      { a: { all: [ANN] } },
      ({ a }) => ({ b: { ...a, all: [...a.all] } }),
      { b: { all: [ANN] } },
    ],
    [
      'a copy updates the item with its id',
      lists,
      { a: [ANN], b: [{ id: 1, name: 'old', h: 1 }] },
      ({ a }) => ({ a, b: [a[0]] }),
      { a: [ANN], b: [{ ...VISIBLE, h: 1 }] },
    ],
    [
      'a sorted array without ids can grow',
      transformed(list, byName),
      [B, A],
      (items) => [...items, { name: '0' }],
      [B, A, { name: '0' }],
    ],
    [
      'only a changed item is upgraded',
      v.array(upgraded),
      [{ price: 5 }, { price: 7 }],
      (items) => (items[0].price++, items),
      [{ v: 2, price: 501 }, { price: 7 }],
    ],
    [
      'an upgrade leaves other converted fields alone',
      v.object({ fee: cents, item: upgraded }),
      { fee: 150, item: { v: 1, price: 5, h: 1 } },
      (order) => (order.item.price++, order),
      { fee: 150, item: { v: 2, price: 501, h: 1 } },
    ],
    [
      'a derived default is stored once it would change',
      transformed(v.any(), (user) => ({ shipping: user.billing, theme: 'dark', ...user })),
      { billing: 'Bern' },
      (user) => ({ ...user, billing: 'Oslo' }),
      { billing: 'Oslo', shipping: 'Bern' },
    ],
    [
      'a computed field can be updated with its source',
      totaled,
      { n: 1 },
      () => ({ n: 2, total: 10 }),
      { n: 2, total: 10 },
    ],
    ['a computed field is not stored', totaled, { n: 1 }, (old) => ({ ...old, n: 2 }), { n: 2 }],
    [
      'a changed default that would be converted on reading is stored as put would store it',
      v.object({ plan: v.optional(named, { name: 'a', price: 500 }) }),
      {},
      ({ plan }) => ({ plan: { ...plan, name: 'b' } }),
      { plan: { name: 'b', price: 5 } },
    ],
    ['a computed field can be removed', totaled, { n: 1 }, () => ({ n: 2 }), { n: 2 }],
  ])('%s', async (_name, schema, k, update, expected) => {
    const { kv, stored } = await prepare({ k }, json(schema));
    await kv.atomic('k', update);
    expect(await stored('k')).toEqual([expected]);
  });

  test.each<[string, v.GenericSchema, unknown, Update, string]>([
    [
      'a complete item takes the id of a removed one',
      list,
      [ANN, { id: 2, name: 'b' }],
      ([, b]) => [{ ...b, id: 1 }],
      'value[0].hash is stored',
    ],
    [
      'a copied field was converted from two stored values',
      v.array(v.object({ price: transformed(cents, Math.round) })),
      [{ price: 200 }, { price: 201 }],
      (items) => [...items, { ...items[0] }],
      'value[2].price is 2, which',
    ],
    [
      'one of two equal items remains of a clone',
      list,
      [A, { ...A, h: 2 }],
      () => [{ name: 'a' }],
      'value[0].h is stored',
    ],
    [
      'the items of a sorted array have no ids',
      transformed(list, byName),
      [B, A],
      ([a, b]) => [
        { ...a, name: 'c' },
        { ...b, name: 'd' },
      ],
      'value[0].h is stored',
    ],
    [
      'an array is sorted by a converted field',
      transformed(v.array(v.object({ name: v.pipe(v.string(), v.toUpperCase()) })), byName),
      [B, A],
      ([a, b]) => [
        { ...a, name: 'C' },
        { ...b, name: 'D' },
      ],
      'value[0].name cannot keep',
    ],
    [
      'an item with another id takes the position of one',
      list,
      [ANN],
      () => [{ id: 2, name: 'b' }],
      'value[0].hash is stored',
    ],
    [
      'the schema reverses items that nothing tells apart',
      transformed(v.array(v.object({ price: cents })), (items) => items.toReversed()),
      [
        { price: 200, h: 1 },
        { price: 300, h: 2 },
      ],
      (items) => items.slice(1),
      'value[0].price cannot keep',
    ],
    [
      'an item may have been either moved or rebuilt',
      lists,
      { a: [A] },
      ({ a }) => ({ a: [{ name: 'c' }], b: [a[0]] }),
      'value.a[0].h is stored',
    ],
    [
      'the schema renames a hundred changed fields',
      v.record(v.pipe(v.string(), v.toLowerCase()), v.number()),
      Object.fromEntries(upTo(100).map((n) => [`K${n}`, 0])),
      (old) => Object.fromEntries(Object.keys(old).map((name) => [name, 1])),
      'too many of its fields',
    ],
    [
      'an object may have been either moved or rebuilt',
      roles,
      { now: A },
      ({ now }) => ({ now: { name: 'c' }, before: now }),
      'value.now.h is stored',
    ],
  ])('an update is refused if %s', async (_name, schema, k, update, message) => {
    const { kv, stored } = await prepare({ k }, json(schema));
    await expect(kv.atomic('k', update)).rejects.toThrow(message);
    expect(await stored('k')).toEqual([k]);
  });

  test.each<[string, string, Update]>([
    ['has another id', 'owner', () => ({ id: 2, name: 'b' })],
    ['was read in another field', 'lead', ({ b }) => b],
  ])('an object that %s cannot replace one with hidden fields', async (_name, field, pick) => {
    const k = { [field]: ANN, b: B };
    const { kv, stored } = await prepare({ k }, json(roles));
    const update = kv.atomic('k', (old) => ({ ...old, [field]: pick(old) }));
    await expect(update).rejects.toThrow(`value.${field}.hash`);
    expect(await stored('k')).toEqual([k]);
  });

  test('a custom codec that stores plain JSON keeps the hidden fields of items', async () => {
    const { kv, stored } = await prepare(
      { k: [A] },
      {
        name: 'custom',
        encode: (value) => jsonCodec.encode(value),
        decode: (bytes) => v.parse(list, jsonCodec.decode(bytes)),
      },
    );
    await kv.atomic('k', ([a]: Loose) => [{ ...a, name: 'c' }]);
    expect(await stored('k')).toEqual([[{ name: 'c', h: 1 }]]);
  });

  test('storing only a generated default keeps the expiry', async () => {
    let tokens = 0;
    const { kv } = await prepare(
      {},
      json(v.object({ token: v.optional(v.number(), () => tokens++) })),
    );
    const { expiresAtMs } = await kv.put('k', {}, { ttlMs: HOUR_MS });
    const { value } = await kv.atomic('k', (old) => old);
    expect(await kv.getEntry('k')).toMatchObject({ value, expiresAtMs });
  });

  test('upgrading the items of a long array takes no more decodes than for a short one', async () => {
    expect(await countDecodesOfUpgrade(500)).toBe(await countDecodesOfUpgrade(5));
  });
});

type Step = (tx: TransactionContext<Loose>, user: Loose) => unknown;
const ERASED = { id: 1, name: '[erased]' };
const copyToOther: Step = (tx, user) => tx.put('other', { ...user });
const deleteUser: Step = (tx) => tx.delete('user');
/** Reads a key, and writes a spread copy back. */
const rewrite =
  (key: string): Step =>
  async (tx) =>
    tx.put(key, { ...(await tx.get(key)) });
const copyOtherToUser: Step = async (tx) => tx.put('user', { ...(await tx.get('other')) });

describe('between the keys of a transaction', () => {
  // Reads `user`, runs the steps in that transaction, and returns the values of `user` and `other`.
  async function storedAfter(steps: Step[], others = {}): Promise<unknown[]> {
    const { kv, stored } = await prepare({ user: ANN, ...others }, json(named));
    await kv.transaction(async (tx) => {
      const user = await tx.get('user');
      for (const step of steps) await step(tx, user);
    });
    return stored('user', 'other');
  }

  // Each row has a name, the steps, and the expected values of `user` and `other`.
  test.each<[string, Step[], unknown[]]>([
    [
      'a new object gets no hidden field',
      [(tx) => tx.put('other', VISIBLE), deleteUser],
      [undefined, VISIBLE],
    ],
    ['a copy gets no hidden field', [(tx, user) => tx.put('other', user)], [ANN, VISIBLE]],
    [
      'a key that is rebuilt keeps its hidden fields',
      [copyToOther, (tx) => tx.put('user', { id: 1, name: 'Bo' })],
      [{ id: 1, name: 'Bo', hash: 'a' }, VISIBLE],
    ],
    [
      'a key that is read and written again keeps its hidden fields',
      [(tx) => tx.put('user', ERASED), rewrite('user'), copyToOther],
      [{ ...ANN, ...ERASED }, VISIBLE],
    ],
    [
      'a record that is copied and then replaced by one with another id has moved',
      [copyToOther, (tx) => tx.put('user', { id: 2, name: 'Bo' })],
      [{ id: 2, name: 'Bo' }, ANN],
    ],
    [
      'a new value of a key gets its hidden fields, even with another id',
      [(tx) => tx.put('user', { id: 2, name: 'Bo' })],
      [{ id: 2, name: 'Bo', hash: 'a' }, undefined],
    ],
    ['a move can put first', [copyToOther, deleteUser], [undefined, ANN]],
    ['a move can delete first', [deleteUser, copyToOther], [undefined, ANN]],
    ['a moved value can be updated', [copyToOther, deleteUser, rewrite('other')], [undefined, ANN]],
    [
      'a move can leave a placeholder',
      [copyToOther, deleteUser, (tx) => tx.put('user', ERASED)],
      [ERASED, ANN],
    ],
    [
      'a put after a delete of the same key gets no hidden fields',
      [deleteUser, (tx, user) => tx.put('user', { ...user, ...ERASED })],
      [ERASED, undefined],
    ],
    [
      'a delete also drops the hidden fields of a read that is still in flight',
      [
        async (tx) => {
          const reading = tx.get('user');
          tx.delete('user');
          tx.put('user', await reading);
        },
      ],
      [VISIBLE, undefined],
    ],
    [
      'a put captures its value at once',
      [(tx, user) => (tx.put('other', user), (user.name = 'Bo')), deleteUser],
      [undefined, ANN],
    ],
    [
      'the last of two puts wins',
      [
        (tx, user) => tx.put('user', { ...user, name: 'Bo' }),
        (tx, user) => tx.put('user', { ...user, id: 2 }),
      ],
      [{ ...ANN, id: 2 }, undefined],
    ],
  ])('%s', async (_name, steps, expected) => {
    expect(await storedAfter(steps)).toEqual(expected);
  });

  test('a copy is merged with the value of its new key', async () => {
    const stored = await storedAfter([(tx) => tx.get('other'), copyToOther], { other: A });
    expect(stored).toEqual([ANN, { ...VISIBLE, h: 1 }]);
  });

  test('a value with hidden fields can be swapped with a complete one', async () => {
    expect(await storedAfter([copyOtherToUser, copyToOther], { other: ERASED })).toEqual([
      ERASED,
      ANN,
    ]);
  });

  test('a spread copy of a complete record gets no hidden field of one with another id', async () => {
    await expect(storedAfter([copyOtherToUser], { other: { id: 2, name: 'Bo' } })).rejects.toThrow(
      'value.hash is stored',
    );
  });

  test('items that were read once can be moved one by one, with gets in between', async () => {
    const { kv, stored } = await prepare({ from: [A, B, ANN], to: [] }, json(list));
    await kv.transaction(async (tx) => {
      for (const item of await tx.get('from')) {
        tx.put('from', (await tx.get('from')).slice(1));
        tx.put('to', [...(await tx.get('to')), item]);
      }
    });
    expect(await stored('from', 'to')).toEqual([[], [A, B, ANN]]);
  });

  test('a copy does not take over the hidden fields of a record with another id', async () => {
    const storing = storedAfter([(tx) => tx.get('other'), copyToOther], { other: { ...A, id: 2 } });
    await expect(storing).rejects.toThrow('value.h is stored');
  });

  test('a record that may have been either moved or rebuilt is refused', async () => {
    await expect(
      storedAfter([copyToOther, (tx) => tx.put('user', { name: 'Bo' })]),
    ).rejects.toThrow('wrong object');
  });

  test('a move is refused if its copy was already read and updated', async () => {
    await expect(storedAfter([copyToOther, rewrite('other'), deleteUser])).rejects.toHaveProperty(
      'advice',
      expect.stringContaining('before you read'),
    );
  });
});

test('an object gets no tracking symbol if it has only gained a default', async () => {
  const { kv } = await prepare(
    { k: { a: VISIBLE } },
    json(v.object({ a: named, n: v.optional(v.number(), 0) })),
  );
  expect(await kv.transaction(async (tx) => Reflect.ownKeys(await tx.get('k')))).toEqual([
    'a',
    'n',
  ]);
});

test('a callback can return a deeply nested result', async () => {
  const { kv } = await prepare({ k: A }, json(named));
  // So deep that a recursive search for tracking symbols would overflow the stack.
  const chain = upTo(20_000).reduce<object>((next) => ({ next }), {});
  expect((await kv.transaction((tx) => tx.get('k').then(() => chain))) === chain).toBe(true);
});

test('no tracking symbol remains on what a callback returns, throws or keeps', async () => {
  const { kv } = await prepare({ k: [A] }, json(list));
  const kept: unknown[] = [];
  const copies = ([a]: Loose) => (kept.push(a), Object.freeze([Object.freeze({ ...a })]));
  const results = [
    await kv.atomic('k', copies),
    await kv.atomic(['k'], (values) => values.map(copies)),
    await kv.transaction(async (tx) => new Map([[1, { ...(await tx.get('k'))[0] }]])),
    await kv
      .transaction(async (tx) =>
        Promise.reject(new Error('no', { cause: copies(await tx.get('k')) })),
      )
      .catch((error) => error.cause),
  ];
  const shown = inspect([results, kept], { depth: null });
  // Four results and three kept objects, none of which shows a symbol.
  expect(shown.match(/\{ name: 'a' \}/g)).toHaveLength(7);
});
