// Examples of the rules in src/client/docs/updates.md, and of the remedies that errors name. Many
// use 9007199254740993 (2 ** 53 + 1), which JavaScript rounds to 9007199254740992.

import * as v from 'valibot';
import { describe, expect, test } from 'vitest';
import { z } from 'zod';
import { compareVersions } from '../../../src/core/records/version.js';
import {
  DELETE,
  json,
  jsonCodec,
  textCodec,
  type Codec,
  type Kv,
  type KvError,
} from '../../../src/index.js';
import { HOUR_MS, INVALID, sharedStore } from '../../support/shared-store.js';
import { inMemory, METHODS, SINGLE_KEY_METHODS } from './methods.js';
import type { Loose } from './shapes.js';

type Update = (value: Loose) => Loose;

const shared = sharedStore();
let namespaces = 0;
const newNamespace = (): Kv<string> => shared.kv.namespace(`${namespaces++}/`);

const converted = <T>(convert: (stored: Loose) => T) => v.pipe(v.any(), v.transform(convert));
const cents = converted((price: number) => price / 100);
/** A codec whose schema has `visits` and `fields`, and omits everything else. */
const visitor = (fields: v.ObjectEntries = {}) => json(v.object({ visits: v.number(), ...fields }));
const visit: Update = (value) => ({ ...value, visits: value.visits + 1 });
const withScore: Update = ({ visits }) => ({ visits, score: 5 * visits });
const Person = z.object({ name: z.string() });
/** Reads any other plan, such as 'enterprise', as 'free'. */
const knownPlan = v.fallback(v.picklist(['free', 'pro']), 'free');
const renaming = json(converted(({ visits, reset_token: token }) => ({ visits, token })));
const customCodec = (decode: Update, encode: Update = (value) => value): Codec<unknown> => ({
  name: 'custom',
  encode: (value) => jsonCodec.encode(encode(value)),
  decode: (bytes) => decode(jsonCodec.decode(bytes)),
});
const Item = z.object({
  visits: z.number(),
  price: z.codec(z.number(), z.number(), { decode: (n) => n / 100, encode: (n) => n * 100 }),
  plan: z.enum(['free', 'pro']).catch('free'),
});
const twoWay = customCodec(
  (stored) => Item.decode(stored),
  (item) => Item.encode(item),
);

function withNonce(): Codec<unknown> {
  let nonce = 0;
  return customCodec(
    ({ data }) => data,
    (data) => ({ nonce: ++nonce, data }),
  );
}

async function storedAfter(stored: string, codec: Codec<Loose>, update: Update) {
  return (await inMemory([stored], codec, ([value]) => [update(value)]))[0];
}

describe.each(Object.entries({ ...METHODS, ...SINGLE_KEY_METHODS }))('%s', (name, run) => {
  const stored = '{ "id": 9007199254740993, "price": 1999, "visits": 0, "plan": "pro" }';
  const codec = visitor({ id: v.number(), price: cents, theme: v.optional(v.string(), 'dark') });

  test('keeps the converted, unknown, absent and 64-bit fields beside a changed one', async () => {
    const kv = newNamespace();
    await kv.put('k', stored);
    await run(kv.withCodec(codec), ['k'], (values) => values.map(visit));
    expect(await kv.get('k')).toBe('{"visits":1,"id":9007199254740993,"price":1999,"plan":"pro"}');
  });

  test('keeps an untouched value and its expiry, and its version unless it is put', async () => {
    const kv = newNamespace();
    await kv.put('k', stored, { ttlMs: HOUR_MS });
    const before = await kv.getEntry('k');
    await run(kv.withCodec(codec), ['k'], (values) => values);
    const { version, ...after } = (await kv.getEntry('k'))!;
    expect(before).toMatchObject(after);
    expect(compareVersions(version, before!.version) > 0).toBe(name === 'transaction');
  });
});

const withRole: Update = (value) => ({ ...visit(value), role: { admin: true } });

const closeIds = (visits: number): string[] =>
  ['9007199254740992', '9007199254740993'].map((id) => `{"id":${id},"visits":${visits}}`);

describe('an update keeps', () => {
  test.each<[string, string, Codec<Loose>, string]>([
    [
      'the digits of numbers that JavaScript would print differently',
      '{"visits":0,"a":[1.0,1e400,-0,0.12345678901234567890123],"b":1.0}',
      jsonCodec,
      '{"visits":1,"a":[1.0,1e400,-0,0.12345678901234567890123],"b":1.0}',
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
      '{"visits":1,"at":"2026-01-01","tags":["a"],"n":"12","b":"AQ=="}',
    ],
    [
      'fields with awkward names and texts',
      '{"visits":0,"__proto__":{"a":"\\\\"},"":"\\"}],:"}',
      visitor(),
      '{"visits":1,"__proto__":{"a":"\\\\"},"":"\\"}],:"}',
    ],
    [
      'the unknown fields of a record that the schema freezes',
      '{"visits":0,"plan":"pro"}',
      json(z.object({ visits: z.number() }).readonly()),
      '{"visits":1,"plan":"pro"}',
    ],
    [
      'a field that the schema renames',
      '{"visits":0,"reset_token":"t"}',
      renaming,
      '{"visits":1,"reset_token":"t"}',
    ],
    [
      'a computed field up to date',
      '{"visits":0,"plan":"pro"}',
      json(converted(withScore)),
      '{"visits":1,"score":5,"plan":"pro"}',
    ],
    [
      "a custom codec's computed field up to date",
      '{"visits":0,"plan":"pro"}',
      customCodec(withScore),
      '{"visits":1,"score":5,"plan":"pro"}',
    ],
    [
      'the fields that a two-way codec omits or replaces',
      '{"visits":0,"price":150,"plan":"enterprise","gift":true}',
      twoWay,
      '{"visits":1,"price":150,"plan":"enterprise","gift":true}',
    ],
    [
      'nothing of the envelope of a custom codec',
      '{"offset":1,"data":1}',
      customCodec(
        ({ offset, data }) => ({ visits: data - offset }),
        ({ visits }) => ({ offset: 7, data: visits + 7 }),
      ),
      '{"offset":7,"data":8}',
    ],
    [
      'the fields that a custom codec renames, and also replaces or truncates',
      '{"visits":0,"plan_name":"enterprise","made_at":"2026-01-01T00:00:00.123456Z"}',
      customCodec(
        (s) => ({
          visits: s.visits,
          plan: v.parse(knownPlan, s.plan_name),
          at: new Date(s.made_at),
        }),
        ({ visits, plan, at }) => ({ visits, plan_name: plan, made_at: at }),
      ),
      '{"visits":1,"plan_name":"enterprise","made_at":"2026-01-01T00:00:00.123456Z"}',
    ],
    [
      'what a custom codec changes when it encodes',
      '{"visits":6,"revision":5}',
      customCodec(
        (stored) => stored,
        (value) => ({ ...value, revision: value.revision + 1 }),
      ),
      '{"visits":7,"revision":6}',
    ],
  ])('%s', async (_name, stored, codec, expected) => {
    expect(await storedAfter(stored, codec, visit)).toBe(expected);
  });

  test('an unknown field, although the result has a stray one of that name', async () => {
    expect(await storedAfter('{"visits":0,"role":"user"}', visitor(), withRole)).toBe(
      '{"visits":1,"role":"user"}',
    );
  });

  test('an untouched value whose codec never writes the same bytes twice', async () => {
    const stored = '{"nonce":0,"data":{"a":1}}';
    expect(await storedAfter(stored, withNonce(), (value) => value)).toBe(stored);
  });

  test.each([{}, { price: cents }])('the generated default that it saw (%#)', async (fields) => {
    let count = 0;
    const codec = visitor({ ...fields, token: v.optional(v.number(), () => ++count) });
    const text = await storedAfter('{"visits":0,"price":150}', codec, (value) => value);
    expect(JSON.parse(text!)).toEqual({ visits: 0, price: 150, token: 1 });
  });

  test('the IDs of two keys that round to the same number', async () => {
    expect(await inMemory(closeIds(0), jsonCodec, (values) => values.map(visit))).toEqual(
      closeIds(1),
    );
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

test.each<[string, string, Codec<Loose>, Update, string]>([
  [
    'a new value in place of one that the schema replaces',
    '{"visits":0,"plan":"enterprise"}',
    visitor({ plan: knownPlan }),
    (value) => ({ ...value, plan: 'pro' }),
    '{"visits":0,"plan":"pro"}',
  ],
  [
    'a field that a two-way codec converts back',
    '{"visits":0,"price":150,"plan":"pro","gift":true}',
    twoWay,
    (item) => ({ ...item, price: item.price + 1 }),
    '{"visits":0,"price":250,"plan":"pro","gift":true}',
  ],
  [
    'a new object in place of one with a 64-bit number',
    '{"id":9007199254740993}',
    json(),
    () => ({ id: 1 }),
    '{"id":1}',
  ],
  [
    'a new object in place of one with a long decimal',
    '{"rate":0.12345678901234567890123}',
    json(),
    () => ({ rate: 1 }),
    '{"rate":1}',
  ],
  [
    'nothing new if it sets a converted field to its stored text',
    '{"email":"Ann@x"}',
    json(z.object({ email: z.string().toLowerCase() })),
    (user) => ({ ...user, email: 'Ann@x' }),
    '{"email":"Ann@x"}',
  ],
  [
    'a changed array with an instant whose offset is zero',
    '["2026-01-01T00:00:00+00:00"]',
    json(z.array(z.coerce.date())),
    ([at]) => [at, at],
    '["2026-01-01T00:00:00.000Z","2026-01-01T00:00:00.000Z"]',
  ],
  [
    'a changed array whose numbers and instants another language has written',
    '[ {"n": 1.0, "rate": 0.10000000000000001, "at": "2026-01-01T00:00:00Z"} ]',
    json(z.array(z.object({ n: z.number(), rate: z.number(), at: z.coerce.date() }))),
    ([item]) => [{ ...item, n: 2 }],
    '[{"n":2,"rate":0.1,"at":"2026-01-01T00:00:00.000Z"}]',
  ],
])('an update stores %s', async (_name, stored, codec, update, expected) => {
  expect(await storedAfter(stored, codec, update)).toBe(expected);
});

test.each<[string, string, Codec<Loose>, Update, string]>([
  [
    'replaces a record with unknown fields, even by an equal one',
    '{"name":"Ann","card":"4111"}',
    json(Person),
    () => ({ name: 'Ann' }),
    'value.card of the key "k0" is unknown to the schema, and the update replaces the object that it read',
  ],
  [
    'replaces a nested object with unknown fields, even by an equal one',
    '{"owner":{"name":"Ann","role":"admin"}}',
    json(z.object({ owner: Person })),
    (doc) => ({ ...doc, owner: { name: 'Ann' } }),
    'value.owner.role of the key "k0" is unknown to the schema, and the update changes value.owner',
  ],
  [
    'reorders items that differ only in unknown fields',
    '[{"name":"Ann","role":"admin"},{"name":"Ann"}]',
    json(z.array(Person)),
    (all) => all.toReversed(),
    'value[0].role of the key "k0" is unknown to the schema',
  ],
  [
    'changes an array with text that the schema trims',
    '{"tags":[" a"]}',
    json(z.object({ tags: z.array(z.string().trim()) })),
    (doc) => ({ ...doc, tags: [...doc.tags, 'b'] }),
    'value.tags[0] of the key "k0" is not read as it is stored',
  ],
  [
    'changes an array that the schema filters',
    '["a","new kind"]',
    json(converted((kinds: string[]) => kinds.filter(({ length }) => length === 1))),
    (kinds) => (kinds.push('b'), kinds),
    'value[1] of the key "k0" is unknown to the schema',
  ],
  [
    'changes a field that a fallback would replace',
    '{"n":"5"}',
    json(z.object({ n: z.string().transform(Number).catch(0) })),
    (doc) => ({ ...doc, n: doc.n + 1 }),
    'value.n of the key "k0" would not be read as the update wrote it',
  ],
  [
    'changes a field whose stored value is that fallback',
    '{"n":"0"}',
    json(z.object({ n: z.string().transform(Number).catch(0) })),
    (doc) => ({ ...doc, n: doc.n + 1 }),
    'value.n of the key "k0" would not be read as the update wrote it',
  ],
  [
    'changes a renamed field whose stored value is its default',
    '{"is_admin":false}',
    json(converted(({ is_admin: isAdmin = false }) => ({ isAdmin }))),
    (user) => ({ ...user, isAdmin: true }),
    'value.isAdmin of the key "k0" would not be read as the update wrote it',
  ],
  [
    'changes a record that a custom codec wraps, and in which it replaces a field',
    '{"v":1,"data":{"visits":0,"plan":"enterprise"}}',
    customCodec(
      ({ data }) => ({ ...data, plan: v.parse(knownPlan, data.plan) }),
      (data) => ({ v: 1, data }),
    ),
    visit,
    'value.data.plan of the key "k0" is not read as it is stored',
  ],
  [
    'has seen a generated default that it cannot store',
    '{"items":[{"gift":true}]}',
    json(z.object({ items: z.array(z.object({ id: z.number().default(Math.random) })) })),
    (order) => order,
    'value.items[0].id of the key "k0" would not be read',
  ],
  [
    'turns a rounded integer into a string',
    '{"id":9007199254740993}',
    json(),
    (doc) => ({ ...doc, id: String(doc.id) }),
    'value.id of the key "k0" would be written as "9007199254740992"',
  ],
  [
    'changes the array around a rounded decimal',
    '{"rates":[0.12345678901234567890123]}',
    json(),
    (doc) => ({ ...doc, rates: [...doc.rates, 1] }),
    'value.rates[0] of the key "k0" would be written as 0.12345678901234568',
  ],
  [
    'changes a field that an unknown one overrides',
    '{"name":"Ada"}',
    json(converted(({ name, title }) => ({ title: name ?? title }))),
    (doc) => ({ ...doc, title: 'Grace' }),
    'value.title of the key "k0" would not be read',
  ],
  [
    'removes a field that the schema renames',
    '{"visits":0,"reset_token":"t"}',
    renaming,
    (user) => ({ ...user, token: undefined }),
    'value.token of the key "k0" would not be read',
  ],
  [
    'copies a rounded integer',
    '{"id":9007199254740993}',
    json(),
    (doc) => ({ ...doc, by: doc.id }),
    'value.by of the key "k0" would be written as 9007199254740992',
  ],
  [
    'writes undefined into an array',
    '{"id":9007199254740993,"rows":[null]}',
    json(),
    (value) => ({ ...value, rows: [undefined] }),
    'value.rows[0] is undefined',
  ],
  [
    'writes a function beside a converted field',
    '{"visits":0,"price":150}',
    visitor({ price: cents }),
    (value) => ({ ...value, total: () => 1 }),
    'value.total is a function',
  ],
  [
    'adds to a Set that the schema made',
    '{"visits":0,"tags":""}',
    visitor({ tags: converted((tags) => new Set(tags)) }),
    (value) => (value.tags.add('a'), value),
    'value.tags is a Set',
  ],
])('an update fails if it %s', async (_name, stored, codec, update, message) => {
  await expect(storedAfter(stored, codec, update)).rejects.toMatchObject({
    ...INVALID,
    message: expect.stringContaining(message),
  });
});

test('an update stores a new object through a codec with a nonce', async () => {
  const text = await storedAfter('{"nonce":0,"data":{"a":1}}', withNonce(), () => ({ b: 2 }));
  expect(JSON.parse(text!)).toEqual({ nonce: expect.any(Number), data: { b: 2 } });
});

test('a record with a rounded ID does not move onto the ID to which it was rounded', async () => {
  const stored = ['{"id":9007199254740992}', '{"id":9007199254740993}'];
  await expect(inMemory(stored, jsonCodec, ([, b]) => [b, undefined])).rejects.toThrow(
    'value.id of the key "k0" would be written as 9007199254740992',
  );
});

/** Stores `stored` under `k`, and returns the Kv and the advice of the refused update. */
async function refused(stored: string, codec: Codec<Loose>, update: Update) {
  const kv = newNamespace();
  await kv.put('k', stored);
  const error = (await kv
    .withCodec(codec)
    .atomic('k', update)
    .catch((thrown) => thrown)) as KvError;
  expect(error.message).toMatch(/; nothing was written$/);
  const after = async (other: Codec<Loose>, change = update) => {
    await kv.put('k', stored);
    await kv.withCodec(other).atomic('k', change);
    return kv.get('k');
  };
  return { kv, advice: error.advice, after };
}

const addBob: Update = (all) => [{ name: 'Bob' }, ...all];

const raise =
  (by: number): Update =>
  (item) => ({ ...item, price: item.price + by });

const addId: Update = (ids) => [...ids, '1'];

describe('the advice of an error works', () => {
  test('for an unknown field', async () => {
    const strip = json(z.array(Person));
    const { kv, advice, after } = await refused('[{"name":"Ann","role":"admin"}]', strip, addBob);
    expect(advice).toMatch(/looseObject.*withCodec\(json\(\)\).*tx\.delete and then tx\.put/);
    for (const codec of [json(z.array(z.looseObject(Person.shape))), json()])
      expect(await after(codec)).toBe('[{"name":"Bob"},{"name":"Ann","role":"admin"}]');
    await kv.withCodec(strip).transaction(async (tx) => {
      const all = (await tx.get('k'))!;
      tx.delete('k');
      tx.put('k', all);
      tx.put('other', all);
    });
    expect(await kv.get('k')).toBe('[{"name":"Bob"},{"name":"Ann"}]');
  });

  test('for a converted field in a changed array', async () => {
    const trimmed = json(z.array(z.string().trim()));
    const { advice, after } = await refused('[" a"]', trimmed, (tags) => [...tags, 'b']);
    expect(advice).toMatch(/Remove its conversion from the schema.*withCodec\(json\(\)\)/);
    for (const codec of [json(z.array(z.string())), json()])
      expect(await after(codec)).toBe('[" a","b"]');
  });

  test('for a changed field that is converted one way', async () => {
    const stored = '{"visits":0,"price":150,"plan":"pro"}';
    const { advice, after } = await refused(stored, visitor({ price: cents }), raise(1));
    expect(advice).toMatch(/converts both ways.*withCodec\(json\(\)\)/);
    expect(await after(twoWay)).toBe('{"visits":0,"price":250,"plan":"pro"}');
    expect(await after(json(), raise(100))).toBe('{"visits":0,"price":250,"plan":"pro"}');
  });

  test('for a rounded integer', async () => {
    const { kv, advice, after } = await refused('[9007199254740993]', json(), addId);
    expect(advice).toMatch(/as strings.*textCodec/);
    const quoted = await after(textCodec, (text) => text.replaceAll(/\d{16,}/g, '"$&"'));
    expect(quoted).toBe('["9007199254740993"]');
    expect((await kv.withCodec(jsonCodec).atomic('k', addId)).value).toEqual([
      '9007199254740993',
      '1',
    ]);
  });
});

const move = ([ann]: Loose[]) => [DELETE, structuredClone(ann)];

describe('a record with unknown fields', () => {
  const ANN = '{"name":"Ann","card":"4111"}';

  async function withAnn() {
    const kv = newNamespace();
    await kv.put('ann', ANN);
    return { kv, people: kv.withCodec(json(Person)) };
  }

  test('is copied to another key without them', async () => {
    const { kv, people } = await withAnn();
    await people.atomic(['ann', 'copy'], ([ann]) => [ann, ann]);
    expect(await kv.getMany(['ann', 'copy'])).toEqual([ANN, '{"name":"Ann"}']);
  });

  test('moves to another key only without the schema', async () => {
    const { kv, people } = await withAnn();
    await expect(people.atomic(['ann', 'new'], move)).rejects.toMatchObject({
      message: expect.stringContaining('may be a move to'),
      advice: 'Use looseObject, or update the key through kv.withCodec(json()).',
    });
    await kv.withCodec(jsonCodec).atomic(['ann', 'new'], move);
    expect(await kv.getMany(['ann', 'new'])).toEqual([undefined, ANN]);
  });

  test('can be deleted beside a write of text, and an object that is only read', async () => {
    const { kv, people } = await withAnn();
    await people.put('bob', { name: 'Bob' });
    await people.atomic(['ann', 'bob', [kv, 'log']], ([ann, bob]) => [DELETE, bob, ann?.name]);
    expect(await kv.getMany(['ann', 'log'])).toEqual([undefined, 'Ann']);
  });

  test('is not written back through another codec', async () => {
    const { kv, people } = await withAnn();
    const written = people.transaction(async (tx) =>
      tx.in(kv.withCodec(jsonCodec)).put('ann', await tx.get('ann')),
    );
    await expect(written).rejects.toThrow('writes the key with another codec');
  });

  test('keeps them through several reads and writes of one transaction', async () => {
    const { kv, people } = await withAnn();
    await people.transaction(async (tx) => {
      const first = await tx.get('ann');
      tx.put('ann', { ...first, name: 'Anna' });
      const second = await tx.get('ann');
      tx.put('ann', { ...second, name: `${second?.name}!` });
      tx.put('ann', { ...first, name: `${(await tx.get('ann'))?.name}?` });
    });
    expect(await kv.get('ann')).toBe('{"name":"Anna!?","card":"4111"}');
  });

  test('has no symbol in what a callback returns, throws or keeps', async () => {
    const { people } = await withAnn();
    const objects: object[] = [];
    const returned = await people.transaction(async (tx) => [{ ...(await tx.get('ann')) }]);
    const thrown = await people
      .atomic('ann', (ann) => {
        objects.push(ann!);
        throw new Error('no', { cause: { ...ann } });
      })
      .catch((error: Error) => error.cause);
    objects.push(returned[0]!, thrown as object);
    expect(objects.map((one) => Reflect.ownKeys(one))).toEqual([['name'], ['name'], ['name']]);
  });
});
