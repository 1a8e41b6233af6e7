import assert from 'node:assert/strict';
import { runInNewContext } from 'node:vm';
import { bytesCodec, json, jsonCodec, KvError, textCodec } from 'quorate';
import type * as Q from 'quorate';
import * as v from 'valibot';
import { type Kv } from './shared.js';

interface City {
  readonly name: string;
  readonly people: number;
}

const COUNT = json(v.object({ count: v.number() }));

export async function codecs(kv: Kv): Promise<void> {
  const cities = kv.namespace('released/city/').withCodec(jsonCodec as Q.Codec<City>);
  await cities.put('Bern', { name: 'Bern', people: 134_000 });
  assert.equal((await cities.get('Bern'))?.people, 134_000);
  const bytes = kv.withCodec(bytesCodec);
  await bytes.put('released/bytes', Uint8Array.of(0, 255));
  assert.deepEqual(Buffer.from((await bytes.get('released/bytes')) ?? []), Buffer.of(0, 255));
  const shouting: Q.Codec<string> = {
    name: 'shouting',
    encode: (value) => textCodec.encode(value.toUpperCase()),
    decode: (stored) => textCodec.decode(stored),
  };
  await kv.withCodec(shouting).put('released/loud', 'hey');
  assert.equal(await kv.get('released/loud'), 'HEY');
}

export async function schemas(kv: Kv): Promise<void> {
  const even: Q.StandardSchema<number> = {
    '~standard': {
      version: 1,
      validate: (value) =>
        typeof value === 'number' && value % 2 === 0
          ? { value }
          : { issues: [{ message: 'is odd', path: ['n', { key: 0 }] }] },
    },
  };
  await kv.withCodec(json(even)).put('json', 2);
  await assert.rejects(kv.withCodec(json(even)).put('json', 3), { code: 'INVALID_ARGUMENT' });
  assert.equal(await kv.withCodec(json<number>()).get('json'), 2);
  const anything: Q.JsonKv = kv.withCodec(jsonCodec satisfies Q.JsonCodec);
  await anything.namespace('json/').with({}).put('list', [1]);
  assert.deepEqual(await anything.get('json/list'), [1]);
}

export async function lossyJson(kv: Kv): Promise<void> {
  const values = kv.withCodec(json<unknown>());
  await assert.rejects(values.put('lossy', { tags: new Set([1]) }), { code: 'INVALID_ARGUMENT' });
  assert.equal(await values.get('lossy'), undefined);
}

export async function otherRealms(kv: Kv): Promise<void> {
  const raw = kv.withCodec(bytesCodec);
  await raw.put('realm', runInNewContext('Uint8Array.of(1, 2)') as Uint8Array);
  assert.deepEqual([...((await raw.get('realm')) ?? [])], [1, 2]);
}

export async function updates(kv: Kv): Promise<void> {
  await kv.put('a', '{"count":1,"id":9007199254740993}');
  await kv.withCodec(COUNT).atomic('a', (old) => ({ ...old, count: (old?.count ?? 0) + 1 }));
  assert.equal(await kv.get('a'), '{"count":2,"id":9007199254740993}');
}

export async function invalidValues(kv: Kv): Promise<void> {
  await kv.put('bad', 'not JSON');
  await kv.put('good', '{"count":1}');
  const counts = kv.withCodec(COUNT);
  const entries: Q.Entry<unknown>[] = [];
  for await (const entry of counts.scan()) entries.push(entry);
  assert.throws(() => entries[0]?.value, KvError);
  assert.deepEqual(entries[1]?.value, { count: 1 });

  const invalid = new Set<string>();
  const onError = (_error: KvError, key: string) => invalid.add(key);
  await using copy = await counts.cached({ serveStale: true, onError });
  assert.deepEqual([copy.get('good'), ...invalid], [{ count: 1 }, 'bad']);
}
