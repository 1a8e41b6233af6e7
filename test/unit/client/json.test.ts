// Tests the JSON codecs against fake nodes, in virtual time. `runUntilResolved` advances the time
// until a promise resolves, and `runUntilSettled` returns the promise's value or error.
// `cluster.sent` lists the calls that were sent.

import * as v from 'valibot';
import { describe, expect, test } from 'vitest';
import {
  bytesCodec,
  jsonCodec,
  textCodec,
  type Codec,
} from '../../../src/client/api/codecs/codec.js';
import { json } from '../../../src/client/api/codecs/json.js';
import type { KvError } from '../../../src/core/errors.js';
import { FakeCluster } from './fake-cluster.js';
import { runUntilSettled, runUntilResolved } from './run-until.js';

interface User {
  readonly name: string;
  readonly visits?: number;
}

/** Connects, and stores Eve under the key `k`. */
async function connected() {
  const cluster = new FakeCluster();
  const kv = (await cluster.connect()).withCodec(jsonCodec);
  await runUntilResolved(cluster, kv.put('k', { name: 'Eve' }));
  return { cluster, kv };
}

describe('a promise instead of a value is rejected before anything is written, in', () => {
  const ada = Promise.resolve({ name: 'Ada' });
  // A faulty codec, whose `decode` returns a promise.
  const lazy: Codec<unknown> = {
    name: 'lazy',
    encode: (value) => textCodec.encode(String(value)),
    decode: (bytes) => Promise.resolve(textCodec.decode(bytes)),
  };

  test.each([
    // @ts-expect-error
    ['a put', (kv) => kv.put('k', ada)],
    // @ts-expect-error
    ['a compare-and-set', (kv) => kv.cas('k', { expect: { value: { name: 'Eve' } } }, ada)],
    ['the expected value of a compare-and-set', (kv) => kv.cas('k', { expect: { value: ada } }, 1)],
    // @ts-expect-error
    ['the result of an atomic callback', (kv) => kv.atomic('k', async () => ada)],
    // @ts-expect-error
    ['a put of a namespace', (kv) => kv.namespace('k').put('k', ada)],
    ['a field of a value', (kv) => kv.put('k', { id: 1, users: [ada] })],
    ['putMany', (kv) => kv.putMany([['k', ada]])],
    ['a put with a custom codec', (kv) => kv.withCodec(lazy).put('k', ada)],
    ['the result of a custom codec', (kv) => kv.withCodec(lazy).atomic('k', (found) => [found])],
  ] satisfies [string, (kv: Awaited<ReturnType<typeof connected>>['kv']) => unknown][])(
    '%s',
    async (_name, write) => {
      const { cluster, kv } = await connected();
      const error = await runUntilSettled(cluster, write(kv) as Promise<unknown>);
      expect(error).toMatchObject({ code: 'INVALID_ARGUMENT', outcome: 'none' });
      expect((error as KvError).message).toContain('promise');
      // The only put is that of the setup.
      expect(cluster.sent.filter(({ kind }) => kind === 'put')).toHaveLength(1);
      expect(await runUntilResolved(cluster, kv.get('k'))).toEqual({ name: 'Eve' });
    },
  );

  test('a batch', async () => {
    const { cluster, kv } = await connected();
    const [result] = await runUntilResolved(
      cluster,
      kv.batch([{ type: 'put', key: 'k', value: ada }]),
    );
    expect(result).toMatchObject({ ok: false, error: { code: 'INVALID_ARGUMENT' } });
    expect(await runUntilResolved(cluster, kv.get('k'))).toEqual({ name: 'Eve' });
  });
});

describe('typed JSON', () => {
  const Person = v.object({
    name: v.pipe(v.string(), v.minLength(1)),
    born: v.pipe(
      v.string(),
      v.transform((text) => new Date(text)),
    ),
  });

  test('has the type that it is given, without casts', async () => {
    const cluster = new FakeCluster();
    const users = (await cluster.connect()).withCodec(json<User>());
    await runUntilResolved(cluster, users.put('ada', { name: 'Ada' }));
    const visit = users.atomic('ada', (user) => ({
      name: user?.name ?? 'nobody',
      visits: (user?.visits ?? 0) + 1,
    }));
    const { value } = await runUntilResolved(cluster, visit);
    const visits: number | undefined = value?.visits;
    expect(visits).toBe(1);
    // @ts-expect-error
    const misspelt = () => users.put('ada', { nmae: 'Ada' });
    expect(misspelt).toBeTypeOf('function');
  });

  test("with a schema has the schema's type, and reads return the schema's output", async () => {
    const cluster = new FakeCluster();
    const people = (await cluster.connect()).withCodec(json(Person));
    const born = new Date('1815-12-10');
    await runUntilResolved(cluster, people.put('ada', { name: 'Ada', born }));
    const ada = await runUntilResolved(cluster, people.get('ada'));
    expect(ada?.born.getUTCFullYear()).toBe(1815);
  });

  test('with a schema is checked by writes and reads, and the error names what does not fit', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const people = kv.withCodec(json(Person));
    const put = people.put('ada', { name: '', born: new Date(0) });
    expect(await runUntilSettled(cluster, put)).toMatchObject({
      code: 'INVALID_ARGUMENT',
      message: expect.stringMatching(/^value: does not match the schema: name: /) as string,
    });
    expect(cluster.sent).toEqual([]);
    await runUntilResolved(cluster, kv.put('ada', '{"name":"Ada"}'));
    const error = (await runUntilSettled(cluster, people.get('ada'))) as KvError;
    expect(error.message).toMatch(/^value: does not match the schema: born: /);
  });

  test('refuses asynchronous schemas, and objects that are not schemas', () => {
    const later = v.objectAsync({
      name: v.pipeAsync(
        v.string(),
        v.checkAsync(async () => true),
      ),
    });
    expect(() => json(later).encode({ name: 'Ada' })).toThrow(
      /threw on it, or the schema is asynchronous/,
    );
    expect(() => json(bytesCodec as never)).toThrow(/^schema: must be a Standard Schema/);
  });
});
