// An update must keep the stored form of whatever its callback leaves alone, even if decoding
// converts, omits or rounds it. In the tables, each row has a name, the stored text, the codec, the
// update, and the expected text or error.
//
// A field that the schema omits is _hidden_, or "unknown" in error messages. Many rows use
// 9007199254740993 (2 ** 53 + 1), which JavaScript rounds to 9007199254740992.

import * as v from 'valibot';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { json, jsonCodec, type Codec, type Kv } from '../../../src/index.js';
import { startTestStore, type TestStore } from '../../../src/testing/test-store.js';
import { HOUR_MS, INVALID } from '../../support/shared-store.js';

let store: TestStore;
let namespaces = 0;
// Counters for the schemas whose result differs on every read.
let tokens = 0;
let ticks = 0;
beforeAll(async () => {
  store = await startTestStore();
});
afterAll(() => store.close());

const newNamespace = (kv = store.kv): Kv<string> =>
  kv.with({ timeoutMs: 40_000 }).namespace(`${namespaces++}/`);

// oxlint-disable-next-line typescript/no-explicit-any
type Loose = any;
type Update = (value: Loose) => Loose;

const UPDATE_METHODS: Record<string, (kv: Kv<Loose>, update: Update) => Promise<unknown>> = {
  'atomic of one key': (kv, update) => kv.atomic('k', update),
  'atomic of several keys': (kv, update) =>
    kv.atomic(['k', 'other'], ([value]: Loose[]) => [update(value), undefined]),
  transaction: (kv, update) =>
    kv.transaction(async (tx) => tx.put('k', update(await tx.get('k')), { keepTtl: true })),
  saga: async (kv, update) => {
    const steps = [{ name: 'step', run: ({ tx }: Loose) => tx.update('k', update) }];
    const result = await kv.saga('saga', steps, { retries: 0 }).run('run', 0);
    if (result.state !== 'done') throw new Error(result.error);
  },
};

const converted = <T>(convert: (stored: Loose) => T) => v.pipe(v.any(), v.transform(convert));
const cents = converted((price: number) => price / 100);
/** A codec whose schema has `visits` and `fields`, and hides everything else. */
const visitor = (fields: v.ObjectEntries = {}) => json(v.object({ visits: v.number(), ...fields }));
const visit: Update = (value) => ({ ...value, visits: value.visits + 1 });
const withScore: Update = (value) => ({ ...value, score: 5 * value.visits });
const cart = json(v.object({ items: v.array(v.object({ sku: v.string(), price: cents })) }));
const numbered = v.object({ id: v.number(), n: v.number() });
/** Reads any other plan, such as 'enterprise', as 'free'. */
const knownPlan = v.fallback(v.picklist(['free', 'pro']), 'free');
const priced = v.array(v.object({ id: v.number(), price: cents }));
const orders = json(v.object({ open: priced, done: priced }));
const renaming = json(
  v.pipe(
    v.object({ user_name: v.string(), reset_token: v.optional(v.string()) }),
    v.transform((user) => ({ userName: user.user_name, resetToken: user.reset_token })),
  ),
);
const customCodec = (decode: Update, encode: Update = (value) => value): Codec<unknown> => ({
  name: 'custom',
  encode: (value) => jsonCodec.encode(encode(value)),
  decode: (bytes) => decode(jsonCodec.decode(bytes)),
});

/** Stores a text, updates it through `codec`, and returns the text that is then stored. */
async function storedAfter(
  stored: string,
  codec: Codec<Loose>,
  update: Update,
  kv = newNamespace(),
) {
  await kv.put('k', stored);
  await kv.withCodec(codec).atomic('k', update);
  return kv.get('k');
}

describe.each(Object.entries(UPDATE_METHODS))('%s', (_name, run) => {
  const stored = '{ "id": 9007199254740993, "price": 1999, "visits": 0, "plan": "pro" }';
  const codec = visitor({ id: v.number(), price: cents, theme: v.optional(v.string(), 'dark') });

  test('keeps the converted, unknown, absent and 64-bit fields beside a changed one', async () => {
    const kv = newNamespace();
    await kv.put('k', stored);
    await run(kv.withCodec(codec), visit);
    expect(await kv.get('k')).toBe('{"visits":1,"id":9007199254740993,"price":1999,"plan":"pro"}');
  });

  test.each([
    ['a schema', json(converted(withScore))],
    ['a custom codec', customCodec(withScore)],
    [
      'a codec that omits the computed field',
      customCodec(withScore, (value) => ({ ...value, score: undefined })),
    ],
  ])(
    'accepts an outdated computed field and a copied 64-bit ID, with %s',
    async (_kind, scoring) => {
      const kv = newNamespace();
      await kv.put('k', '{"id":9007199254740993,"visits":0}');
      await run(kv.withCodec(scoring), (value) => ({ ...visit(value), by: value.id }));
      expect(await kv.get('k')).toBe('{"id":9007199254740993,"visits":1,"by":9007199254740993}');
      expect(await kv.withCodec(scoring).atomic('k', visit)).toMatchObject({
        value: { score: 10 },
      });
    },
  );

  test('does not write an untouched value, so its version and expiry stay the same', async () => {
    const kv = newNamespace();
    await kv.put('k', stored, { ttlMs: HOUR_MS });
    const before = await kv.getEntry('k');
    await run(kv.withCodec(codec), (value) => value);
    expect(await kv.getEntry('k')).toEqual(before);
  });
});

describe('an update keeps', () => {
  test.each<[string, string, Codec<Loose>, Update, string]>([
    [
      'the digits of numbers that JavaScript would print differently',
      '{"visits":0,"a":[1.0,1e400,-0,0.12345678901234567890123]}',
      jsonCodec,
      visit,
      '{"visits":1,"a":[1.0,1e400,-0,0.12345678901234567890123]}',
    ],
    [
      'fields that the schema turns into a Date, a Set, a BigInt or a Buffer',
      '{"visits":0,"at":"2026-01-01","tags":["a"],"n":"12","b":"AQ=="}',
      visitor({
        at: converted((text) => new Date(text)),
        tags: converted((tags) => new Set(tags)),
        n: converted(BigInt),
        b: converted((text) => Buffer.from(text, 'base64')),
      }),
      visit,
      '{"visits":1,"at":"2026-01-01","tags":["a"],"n":"12","b":"AQ=="}',
    ],
    [
      'the digits of a long fraction in a spread copy that it moves',
      '{"a":{"rate":0.12345678901234567890123}}',
      jsonCodec,
      ({ a }) => ({ b: { ...a } }),
      '{"b":{"rate":0.12345678901234567890123}}',
    ],
    [
      'the digits of an integer that the schema renames',
      '{"user_id":9007199254740993}',
      json(converted(({ user_id: id, by }) => ({ id, by }))),
      ({ id }) => ({ id, by: id }),
      '{"by":9007199254740993,"user_id":9007199254740993}',
    ],
    [
      'a copied field that differs on every read',
      '[{"n":1},{"n":2}]',
      json(v.array(converted(({ n }) => ({ n, age: ++ticks, theme: 'dark' })))),
      ([a, b]) => [a, { ...a, n: b.n }],
      '[{"n":1},{"n":2,"age":1}]',
    ],
    [
      'fields with awkward names and texts',
      '{"visits":0,"__proto__":{"a":"\\\\"},"":"\\"}],:"}',
      visitor(),
      visit,
      '{"visits":1,"__proto__":{"a":"\\\\"},"":"\\"}],:"}',
    ],
    [
      'the hidden fields of array items that are copied and reordered while another is removed',
      '{"items":[{"sku":"a","price":100,"n":1},{"sku":"b","price":200,"n":2},{"sku":"c","price":300,"n":3}]}',
      cart,
      ({ items: [a, , c] }) => ({ items: [{ ...c, note: 'x' }, a] }),
      '{"items":[{"sku":"c","price":300,"note":"x","n":3},{"sku":"a","price":100,"n":1}]}',
    ],
    [
      'the hidden fields of an item with the same id, but gives none to an item with a new id',
      '[{"id":2,"n":2,"h":2}]',
      json(v.array(numbered)),
      () => [
        { id: 3, n: 2 },
        { id: 2, n: 9 },
      ],
      '[{"id":3,"n":2},{"id":2,"n":9,"h":2}]',
    ],
    [
      'the converted fields of a copy',
      '{"open":[{"id":1,"price":1999,"h":1}],"done":[]}',
      orders,
      ({ open }) => ({ open, done: [{ ...open[0], id: 2 }] }),
      '{"open":[{"id":1,"price":1999,"h":1}],"done":[{"id":2,"price":1999}]}',
    ],
    [
      'the hidden fields of items with an id that the schema sorts',
      '[{"id":2,"n":2,"h":2},{"id":1,"n":1,"h":1}]',
      json(
        v.pipe(
          v.array(numbered),
          v.sortItems((a, b) => a.id - b.id),
        ),
      ),
      (items) => items.slice(1),
      '[{"id":2,"n":2,"h":2}]',
    ],
    [
      'the stored form of an object that it moves',
      '{"now":{"price":100,"n":1},"past":[]}',
      json(
        v.object({
          now: v.nullable(v.object({ price: cents })),
          past: v.array(v.object({ price: cents })),
        }),
      ),
      ({ now }) => ({ now: null, past: [now] }),
      '{"now":null,"past":[{"price":100,"n":1}]}',
    ],
    [
      'unknown fields while the schema upgrades the record',
      '{"name":"Ada","plan":"pro"}',
      json(
        v.union([
          v.object({ layout: v.literal(2), title: v.string() }),
          v.pipe(
            v.object({ name: v.string() }),
            v.transform(({ name }) => ({ layout: 2, title: name })),
          ),
        ]),
      ),
      (value) => ({ ...value, title: 'Grace' }),
      '{"layout":2,"title":"Grace","name":"Ada","plan":"pro"}',
    ],
    [
      'converted fields beside a default that differs on every read',
      '{"visits":0,"plan":"enterprise"}',
      visitor({ plan: knownPlan, token: v.optional(v.string(), () => `t${tokens++}`) }),
      visit,
      '{"visits":1,"plan":"enterprise","token":"t0"}',
    ],
    [
      'the converted fields that an upgrade does not need to change',
      '{"layout":1,"name":"Ada","plan":"enterprise"}',
      json(
        v.pipe(
          converted((old) => (old.layout === 1 ? { ...old, layout: 2, title: old.name } : old)),
          v.object({ layout: v.number(), title: v.string(), plan: knownPlan }),
        ),
      ),
      (value) => ({ ...value, title: 'Grace' }),
      '{"layout":2,"title":"Grace","plan":"enterprise","name":"Ada"}',
    ],
    [
      'unknown fields, but not one that a renaming schema knows and the callback leaves out',
      '{"user_name":"ada","reset_token":"t","plan":"pro"}',
      renaming,
      ({ userName }) => ({ user_name: userName }),
      '{"user_name":"ada","plan":"pro"}',
    ],
    [
      'the stored form of a copy with an id that it moves to another field',
      '{"open":[{"id":1,"price":1999,"h":1}],"done":[]}',
      orders,
      ({ open }) => ({ open: [], done: [{ ...open[0], at: 5 }] }),
      '{"open":[],"done":[{"id":1,"price":1999,"at":5,"h":1}]}',
    ],
    [
      'the right items of an array that the schema sorts',
      '["b","c","a"]',
      json(converted((tags: string[]) => tags.toSorted())),
      (tags) => tags.slice(1),
      '["b","c"]',
    ],
    [
      'the fields that a custom JSON codec omits',
      '{"visits":0,"id":9007199254740993,"plan":"pro"}',
      customCodec(({ visits, id }) => ({ visits, id })),
      visit,
      '{"visits":1,"id":9007199254740993,"plan":"pro"}',
    ],
    [
      'nothing of the old text if a custom codec encodes the value in another form',
      '{"offset":1,"data":5}',
      customCodec(
        ({ offset, data }) => ({ visits: data - offset }),
        ({ visits }) => ({ offset: 7, data: visits + 7 }),
      ),
      visit,
      '{"offset":7,"data":12}',
    ],
  ])('%s', async (_name, stored, codec, update, expected) => {
    expect(await storedAfter(stored, codec, update)).toBe(expected);
  });

  test('an untouched value whose codec never writes the same bytes twice', async () => {
    let nonce = 0;
    const codec = customCodec(
      ({ data }) => data,
      (data) => ({ nonce: ++nonce, data }),
    );
    const stored = '{"nonce":0,"data":{"a":1}}';
    expect(await storedAfter(stored, codec, (value) => value)).toBe(stored);
  });

  test('the hidden fields of records that swap keys, but copies none to a key without the schema', async () => {
    const kv = newNamespace();
    const users = kv.withCodec(visitor());
    await kv.putMany([
      ['a', '{"visits":1,"secret":"a"}'],
      ['b', '{"visits":1,"secret":"b"}'],
    ]);
    await users.atomic(['a', 'b', [kv.withCodec(jsonCodec), 'public']], ([a, b]) => [b, a, a]);
    expect(await kv.getMany(['a', 'b', 'public'])).toEqual([
      '{"visits":1,"secret":"b"}',
      '{"visits":1,"secret":"a"}',
      '{"visits":1}',
    ]);
  });

  test('the IDs of two keys that round to the same number', async () => {
    const kv = newNamespace();
    const ids = ['9007199254740992', '9007199254740993'];
    await kv.putMany(ids.map((id) => [id, `{"id":${id},"visits":0}`]));
    await kv.withCodec(jsonCodec).atomic(ids, (values) => values.map(visit));
    expect(await kv.getMany(ids)).toEqual(ids.map((id) => `{"id":${id},"visits":1}`));
  });

  test('the expiry of an earlier put of the same saga step or transaction', async () => {
    const kv = newNamespace();
    const saga = kv.saga('s', [
      {
        name: 'step',
        run({ tx }) {
          tx.put('saga', 'v', { ttlMs: HOUR_MS });
          tx.update('saga', (value) => value);
        },
      },
    ]);
    await saga.run('run', 0);
    await kv.transaction(async (tx) => {
      tx.put('transaction', 'v', { ttlMs: HOUR_MS });
      tx.put('transaction', (await tx.get('transaction')) as string, { keepTtl: true });
    });
    for (const entry of await kv.snapshot(['saga', 'transaction']))
      expect(entry).toMatchObject({ value: 'v', expiresAtMs: expect.any(Number) });
  });
});

describe('an update fails without writing, and names the field,', () => {
  const hidingItems = json(v.array(v.object({ n: v.number() })));
  const shifted: Update = (items) => items.map(({ n }: Loose) => ({ n: n + 1 }));

  test.each<[string, string, Codec<Loose>, Update, string]>([
    [
      'if it is unclear which of two rounded IDs remains',
      '{"ids":[9007199254740992,9007199254740993]}',
      jsonCodec,
      ({ ids }) => ({ ids: ids.slice(1) }),
      'value.ids[',
    ],
    [
      'if the schema would ignore the change',
      '{"first":"Ada","last":"King"}',
      json(converted(({ first, last }) => ({ name: `${first} ${last}` }))),
      () => ({ name: 'Grace Hopper' }),
      'value.name cannot be changed',
    ],
    [
      'if the schema would ignore a removal',
      '{"user_name":"ada","reset_token":"t"}',
      renaming,
      ({ userName }) => ({ userName }),
      'value.resetToken cannot be changed',
    ],
    [
      'if it swaps spread copies whose IDs round to the same number',
      '{"a":{"id":9007199254740992,"name":"a"},"b":{"id":9007199254740993,"name":"b"}}',
      jsonCodec,
      ({ a, b }) => ({ a: { ...b }, b: { ...a } }),
      'value.a.id is 9007199254740992, which',
    ],
    [
      'if a spread copy comes to equal a neighbor with the same rounded ID',
      '[{"id":9007199254740992,"n":1},{"id":9007199254740993,"n":2}]',
      jsonCodec,
      (items) => items.map((item: Loose) => ({ ...item, n: item.n + 1 })),
      'value[0].id is 9007199254740992, which',
    ],
    [
      'if it writes an array with a named field',
      '{"id":9007199254740993}',
      json(),
      (value) => ({ ...value, rows: Object.assign([1], { total: 9 }) }),
      'value.rows is an array with the field "total"',
    ],
    [
      'if it writes undefined into an array',
      '{"id":9007199254740993}',
      json(),
      (value) => ({ ...value, rows: [undefined] }),
      'value.rows[0] is undefined',
    ],
    [
      'if it adds to a Set that the schema made',
      '{"visits":0,"tags":[]}',
      visitor({ tags: converted((tags) => new Set(Object.values(tags))) }),
      (value) => (value.tags.add('a'), value),
      'value.tags is a Set',
    ],
    [
      'if the schema filters out items of the changed array',
      '["a","new kind"]',
      json(converted((kinds: string[]) => kinds.filter(({ length }) => length === 1))),
      (kinds) => [...kinds, 'b'],
      'value[1] is stored but unknown',
    ],
    [
      'if a new array item might be a changed copy of one with converted fields',
      '{"items":[{"sku":"a","price":100,"gift":true}]}',
      cart,
      () => ({ items: [{ sku: 'b', price: 1 }] }),
      'value.items[0].price may be',
    ],
    [
      'if a new array item might be a changed copy of one with unknown fields',
      '[{"n":1,"h":"a"}]',
      hidingItems,
      () => [{ n: 2 }],
      'value[0].h is stored but unknown',
    ],
    [
      'if items with unknown fields cannot be told apart',
      '[{"n":1,"h":"a"},{"n":2,"h":"b"}]',
      hidingItems,
      shifted,
      'value[0].h is stored but unknown',
    ],
  ])('%s', async (_name, stored, codec, update, message) => {
    const kv = newNamespace();
    await expect(storedAfter(stored, codec, update, kv)).rejects.toMatchObject({
      ...INVALID,
      message: expect.stringContaining(message),
    });
    expect(await kv.get('k')).toBe(stored);
  });
});
