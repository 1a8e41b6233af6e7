// Values that `instanceof` or JSON would get wrong: those from a second copy of the SDK, those from
// another realm (a `vm` context, as in Jest), and those that JSON cannot represent.
//
// `own` is the SDK of this test, and `other` is the second copy.

import { cpSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import { runInNewContext } from 'node:vm';
import { afterEach, describe, expect, test, vi } from 'vitest';
import { quorateDriver } from '../../../src/adapters/unstorage.js';
import * as own from '../../../src/index.js';
import { built, ROOT } from '../../support/paths.js';
import { all, INVALID, sharedStore } from '../../support/shared-store.js';
import { tempFolder } from '../../support/temp-folder.js';

const shared = sharedStore();
const { bytesCodec, json, jsonCodec, KvError, SagaAbort } = own;

// A second copy of the package. It lies beside the first, so that it finds the dependencies.
const folder = tempFolder(join(ROOT, 'node_modules/.cache'));
for (const part of ['src', 'proto'])
  cpSync(built(part), join(folder, 'dist', part), { recursive: true });
writeFileSync(join(folder, 'package.json'), '{ "type": "module" }');
const load = createRequire(join(folder, 'dist/src/index.js'));
const other = load('./index.js') as typeof own;

afterEach(() => void vi.restoreAllMocks());

describe('with two copies of the SDK', () => {
  test('errors are instances of the classes of both, and of no others', async () => {
    class Declined extends other.SagaAbort {}
    const error: unknown = await shared.kv.get('').catch((thrown: unknown) => thrown);
    const things = [error, new Declined(), new SagaAbort(), new Error('x'), 'KvError', null];
    const instancesOf = (kind: abstract new (...given: never[]) => unknown) =>
      things.flatMap((thing, index) => (thing instanceof kind ? [index] : []));
    expect(other.KvError).not.toBe(KvError);
    // For each class, the indexes of its instances in `things`.
    expect([other.KvError, SagaAbort, Declined].map(instancesOf)).toEqual([[0], [1, 2], [1]]);
  });

  test("a saga step that throws the other copy's SagaAbort is not retried", async () => {
    const run = vi.fn<() => never>(() => {
      throw new other.SagaAbort('declined');
    });
    const saga = shared.kv.saga('s', [{ name: 'pay', run }], { retries: 1 });
    expect(await saga.run('1', 1)).toMatchObject({ state: 'undone', error: 'declined' });
    expect(run).toHaveBeenCalledOnce();
  });

  test("a codec's errors keep their advice, and an adapter takes the other's Kv", async () => {
    const refused = shared.kv.withCodec(other.bytesCodec).put('k', 1 as never);
    await expect(refused).rejects.toThrow(/^value: must be a Uint8Array/);
    const { quorateStore } = load('./adapters/express-session.js') as {
      quorateStore: (library: object, kv: object) => object;
    };
    expect(quorateStore({ Store: Object }, shared.kv)).toHaveProperty('touch');
  });

  test('a transaction notices that an entry from the other copy belongs to a different key', async () => {
    await using theirs = await other.connect(shared.store.endpoints);
    await shared.kv.put('a/k', 'v');
    const entry = await theirs.namespace('a/').getEntry('k');
    expect(() => shared.kv.namespace('b/').transaction().check('k', entry)).toThrow(
      /for the key "a\/k"/,
    );
  });
});

describe('from another realm,', () => {
  test('bytes are accepted as keys and values, also from a codec, and are copied from options', async () => {
    const bytes = runInNewContext('Uint8Array.of(1, 2)') as Uint8Array;
    const kv = shared.kv.namespace('realm/').withCodec(bytesCodec);
    await kv.put(bytes, bytes);
    await kv.withCodec({ name: 'own', encode: () => bytes, decode: () => 0 }).put('coded', 0);
    const options = runInNewContext('({ prefix: Uint8Array.of(1) })') as { prefix: Uint8Array };
    const scan = kv.scan(options);
    // The scan must have copied its prefix already.
    options.prefix[0] = 9;
    expect(await all(scan)).toMatchObject([{ value: Uint8Array.of(1, 2) }]);
    await expect(kv.put('k', new Int8Array(1) as never)).rejects.toMatchObject(INVALID);
  });

  test('an ArrayBuffer is accepted as a raw item of unstorage', async () => {
    const driver = quorateDriver(shared.kv);
    await driver.setItemRaw('raw', runInNewContext('Uint8Array.of(7).buffer'));
    expect(await driver.getItemRaw('raw')).toEqual(Buffer.of(7));
  });

  test('an abort signal cancels a call', async () => {
    // Like a signal of another realm, this is no instance of AbortSignal. The second `lock` waits
    // for the first until it is aborted.
    const signal = Object.assign(new EventTarget(), { aborted: false, reason: undefined });
    const taking = shared.kv
      .lock('l')
      .then(() => shared.kv.lock('l', { signal: signal as AbortSignal }));
    await shared.kv.get('lock/l', { signal: signal as AbortSignal });
    signal.aborted = true;
    signal.dispatchEvent(new Event('abort'));
    await expect(taking).rejects.toMatchObject({ code: 'CANCELLED' });
  });
});

describe('a value that JSON would lose', () => {
  const balances = new WeakMap<object, number>();
  class Account {
    readonly id = 1;
    constructor() {
      balances.set(this, 5);
    }
    get balance(): number {
      return balances.get(this) ?? 0;
    }
  }
  class Price {
    readonly currency = 'EUR';
    readonly #cents = 150;
    format(): string {
      return `${this.#cents} ${this.currency}`;
    }
  }

  test.each([
    [{ tags: new Set(['a']) }, 'value.tags is a Set'],
    [{ a: [1, { 'b c': new Map() }] }, 'value.a[1]["b c"] is a Map'],
    [{ cause: Object.assign(new TypeError('x'), { code: 1 }) }, 'value.cause is a TypeError'],
    [{ far: runInNewContext('new Set()') as unknown }, 'value.far is a Set'],
    [{ stock: NaN }, 'value.stock is NaN'],
    [-Infinity, 'value is -Infinity'],
    [[1, undefined], 'value[1] is undefined'],
    [{ at: new Date(NaN) }, 'value.at is an invalid Date'],
    [{ match: /x/ }, 'value.match is a RegExp'],
    [{ bytes: Uint8Array.of(1) }, 'value.bytes is a Uint8Array'],
    [{ avatar: Buffer.of(1) }, 'value.avatar is a Buffer'],
    [{ own: { toJSON: () => ({ n: NaN }) } }, 'value.own.n is NaN'],
    [
      {
        own: new (class Tags extends Set {
          readonly id = 1;
        })(),
      },
      'value.own is a Tags',
    ],
    [{ price: new Price() }, 'value.price is a Price with private fields'],
    [new (class Offer extends Price {})(), 'value is an Offer with private fields'],
    [
      runInNewContext('new (class Secret { id = 1; #unread = 1 })()') as unknown,
      'a Secret with private fields',
    ],
    [new Account(), 'value is an Account whose "balance" is not in its fields'],
    [
      new (class Rows extends Array {
        readonly #total = 9;
        total() {
          return this.#total;
        }
      })(),
      'is a Rows with private fields',
    ],
    [
      new (class Handle {
        read() {}
      })(),
      'value is a Handle without public fields',
    ],
    [Object.create({ role: 'user' }), 'with the inherited field "role"'],
    [{ rows: Object.assign([1], { total: 9 }) }, 'value.rows is an array with the field "total"'],
    [{ total: () => 1 }, 'value.total is a function'],
    [{ state: Symbol('open') }, 'value.state is a symbol'],
    [{ boxed: Object(NaN) }, 'value.boxed is NaN'],
    [{ query: new URLSearchParams('a=1') }, 'value.query is a URLSearchParams'],
  ])('is refused (case %#)', async (value, problem) => {
    const kv = shared.kv.namespace('lossy/');
    await expect(kv.withCodec(jsonCodec).put('k', value)).rejects.toThrow(problem);
    await expect(kv.withCodec(other.jsonCodec).put('k', value)).rejects.toThrow(problem);
    expect(await kv.get('k')).toBeUndefined();
  });

  test('is refused by every kind of write', async () => {
    const kv = shared.kv.namespace('lossy/').withCodec(json<number>());
    const schema = {
      '~standard': { version: 1, validate: (value: unknown) => ({ value }) },
    } as const;
    const ways = [
      () => kv.atomic('k', (stock) => (stock as number) - 1),
      () => kv.atomic(['j', 'k'], () => [1, NaN]),
      () => kv.cas('k', { expect: 'absent' }, NaN),
      () => kv.putMany([['k', NaN]]),
      () => kv.withCodec(json(schema)).put('k', NaN),
      () => kv.session().put('k', NaN),
      () => kv.transaction().put('k', NaN).commit(),
      () => kv.transaction().append(kv.stream('s'), [NaN]).commit(),
      () => kv.queue('q').add(NaN),
      () => kv.stream('s').append([NaN]),
      () => kv.stream('s').saveSnapshot({ state: NaN, length: 0 }),
      () => kv.mergingMap('m').set('f', NaN),
      () => kv.saga('s', [{ name: 'one', run() {} }]).run('r', NaN),
      () => quorateDriver(kv).setItemRaw('k', [NaN]),
    ];
    for (const way of ways) await expect(async () => way()).rejects.toThrow(/is NaN/);
    expect(await kv.count('')).toBe(0);
  });

  test('is not reported for null, an empty object, a Date, a class instance or an undefined field', async () => {
    class Point {
      x = 1;
      get length(): number {
        return this.x;
      }
      isOrigin(): boolean {
        return this.#equals(0);
      }
      #equals(x: number): boolean {
        return this.x === x;
      }
    }
    const plain = [
      null,
      {},
      [],
      Object.create(null),
      new Date(),
      new Point(),
      runInNewContext('({ a: [{}] })') as unknown,
      Object.assign(new Price(), { toJSON: () => 150 }),
      Buffer.of(1).toJSON(),
    ];
    const put = shared.kv.withCodec(jsonCodec).put('k', { plain, absent: undefined });
    await expect(put).resolves.toHaveProperty('version');
  });
});
