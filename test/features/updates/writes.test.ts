// Every kind of write through a schema stores the schema's output, or fails.

import * as v from 'valibot';
import { describe, expect, expectTypeOf, test } from 'vitest';
import { z } from 'zod';
import { json, type Codec, type Kv, type StandardSchema } from '../../../src/index.js';
import { all, INVALID, sharedStore } from '../../support/shared-store.js';
import type { Loose } from './shapes.js';

type Write = (kv: Kv<Loose>, value: Loose, schema: StandardSchema<Loose>) => Promise<unknown>;

const shared = sharedStore();
let namespaces = 0;
const newNamespace = (): Kv<string> => shared.kv.namespace(`${namespaces++}/`);

const User = z.object({ email: z.string().trim(), theme: z.string().default('dark') });
const Item = z.object({ price: z.number().transform((cents) => cents / 100) });

const getFrom = <T>(kv: Kv<T>): Promise<T | undefined> => kv.get('put');

async function inSaga(kv: Kv<Loose>, write: (tx: Loose) => void): Promise<void> {
  const steps = [{ name: 'step', run: ({ tx }: Loose) => write(tx) }];
  const result = await kv.saga('s', steps, { retries: 0 }).run('run', 0);
  if (result.state !== 'done') throw new Error(result.error);
}

const WRITES: Record<string, Write> = {
  put: (kv, value) => kv.put('k', value),
  putMany: (kv, value) => kv.putMany([['k', value]]),
  async batch(kv, value) {
    const [result] = await kv.batch([{ type: 'put', key: 'k', value }]);
    if (!result?.ok) throw result?.error;
  },
  cas: (kv, value) => kv.cas('k', { expect: 'absent' }, value),
  'a session': (kv, value) => kv.session().put('k', value),
  atomic: (kv, value) => kv.atomic('k', () => value),
  'a conditional transaction': async (kv, value) => kv.transaction().put('k', value).commit(),
  'a callback transaction': (kv, value) => kv.transaction((tx) => tx.put('k', value)),
  'a saga': (kv, value) => inSaga(kv, (tx) => tx.put('k', value)),
  'a job': (kv, value, schema) => kv.queue('q', { schema }).add(value),
  "a transaction's job": (kv, value, schema) =>
    kv.transaction((tx) => tx.add(kv.queue('q', { schema }), value)),
  'an event': (kv, value, schema) => kv.stream('e', { schema }).append([value]),
  "a saga's event": (kv, value, schema) =>
    inSaga(kv, (tx) => tx.append(kv.stream('e', { schema }), [value])),
  async 'a redaction'(kv, value, schema) {
    await kv.stream('e').append([0]);
    await kv.stream('e', { schema }).redact(0, value);
  },
};

const storedIn = async (kv: Kv<string>): Promise<string> =>
  (await all(kv.scan())).map(({ value }) => value).join();

describe.each(Object.entries(WRITES))('%s', (_name, write) => {
  test('stores the output, with its defaults and without unknown fields', async () => {
    const kv = newNamespace();
    await write(kv.withCodec(json(User)), { verified: true, email: ' a@x ' }, User);
    expect(await storedIn(kv)).toContain('{"email":"a@x","theme":"dark"}');
    expect(await storedIn(kv)).not.toContain('verified');
  });

  test('fails if the output would be converted again', async () => {
    const kv = newNamespace();
    await expect(write(kv.withCodec(json(Item)), { price: 150 }, Item)).rejects.toThrow(
      /\.price would be converted again by every read; nothing was written/,
    );
    expect(await storedIn(kv)).not.toContain('"price":');
  });
});

test.each<[StandardSchema<unknown>, string]>([
  [z.object({ n: z.string().transform(Number) }), 'to something that it rejects'],
  [z.object({ n: z.coerce.bigint() }), 'to something that JSON cannot hold'],
  [
    v.object({
      n: v.pipe(
        v.string(),
        v.transform((text) => new Set(text)),
      ),
    }),
    'to something that JSON cannot hold',
  ],
])('a put fails if the output cannot be stored (%#)', async (schema, problem) => {
  await expect(newNamespace().withCodec(json(schema)).put('k', { n: '1' })).rejects.toMatchObject({
    ...INVALID,
    message: `value: value.n is converted by the schema ${problem}; nothing was written`,
    advice: expect.stringContaining('Convert this field outside the schema'),
  });
});

test('a conversion works in a codec that converts both ways, or outside the schema', async () => {
  const kv = newNamespace();
  const stored = json(z.object({ price: z.number() }));
  const inDollars = kv.withCodec<{ price: number }>({
    name: 'dollars',
    encode: ({ price }) => stored.encode({ price: price * 100 }),
    decode: (bytes) => Item.parse(stored.decode(bytes)),
  });
  await inDollars.put('a', { price: 2.5 });
  await kv.withCodec(stored).put('b', { price: 2.5 * 100 });
  expect(await inDollars.getMany(['a', 'b'])).toEqual([{ price: 2.5 }, { price: 2.5 }]);
});

test('what was stored without the schema reads as its output, also a job or an event', async () => {
  const kv = newNamespace();
  await kv.put('k', '{"price":150,"gift":true}');
  await kv.stream('e').append([{ price: 150 }]);
  await kv.queue('q').add({ price: 150 });
  const read = [
    await kv.withCodec(json(Item)).get('k'),
    (await all(kv.stream('e', { schema: Item }).read()))[0]?.event,
    await new Promise((resolve) => kv.queue('q', { schema: Item }).work(resolve)),
  ];
  expect(read).toEqual([{ price: 1.5 }, { price: 1.5 }, { price: 1.5 }]);
});

test('the types let writes leave out a field with a default, which reads always have', async () => {
  const kv = newNamespace();
  const users = kv.withCodec(json(User)).namespace('user/').with({});
  const queue = kv.queue('q', { schema: User });
  const stream = kv.stream('e', { schema: v.object({ n: v.optional(v.number(), 1) }) });
  const user = { email: 'a@x' };
  await users.put('put', user);
  await users.putMany([['putMany', user]]);
  await users.batch([{ type: 'put', key: 'batch', value: user }]);
  await users.cas('cas', { expect: 'absent' }, user);
  await users.session().put('session', user);
  await users.atomic(['several'], () => [user]);
  await users.transaction().put('conditional', user).add(queue, user).append(stream, [{}]).commit();
  await users.transaction((tx) => tx.put('callback', user));
  await kv.transaction((tx) => tx.in(users).put('in', user));
  await users.saga('s', [{ name: 'a', run: ({ tx }) => tx.update('x', () => user) }]).run('r', 0);
  await queue.add(user);
  await stream.append([{}]);
  const { value } = await users.atomic('atomic', (old) => old ?? user);
  expect(value).toEqual({ email: 'a@x', theme: 'dark' });
  expectTypeOf(value!.theme).toBeString();
  expectTypeOf(await getFrom(users)).toEqualTypeOf<z.output<typeof User> | undefined>();
  expectTypeOf(users).toExtend<Kv<z.output<typeof User>>>();
  expectTypeOf(json<z.output<typeof User>>(User)).toEqualTypeOf<Codec<z.output<typeof User>>>();

  const refused = [
    // @ts-expect-error
    () => users.put('k', {}),
    // @ts-expect-error
    () => kv.transaction((tx) => tx.in(users).put('k', {})),
    // @ts-expect-error
    () => kv.transaction((tx) => tx.add(queue, {})),
    // @ts-expect-error
    () => kv.transaction((tx) => tx.append(stream, [{ n: '1' }])),
  ];
  for (const write of refused) await expect(write()).rejects.toThrow('does not match the schema');
});
