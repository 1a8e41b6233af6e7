// Tests the SDK's plain operations on keys against fake nodes, in virtual time: single requests,
// the validation of their arguments, bulk calls and scans.
//
// `new FakeCluster()` has three nodes that share their records, and respond after 1 ms of virtual
// time. Its optional arguments are the number of nodes and the replication factor. A `script` says
// how the next calls are treated, one entry per call, and a node's `behavior` applies after that. A
// node's refusal has the message "as told". `cluster.sent` and `cluster.scans` list the calls that
// were sent. `runUntilResolved` advances the time until a promise resolves, and `runUntilSettled`
// returns the promise's value or error.
//
// The `outcome` of a failure is `none` if the request certainly had no effect, and otherwise
// `unknown`.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { bytesCodec, jsonCodec, type Codec } from '../../../src/client/api/codecs/codec.js';
import type { Kv } from '../../../src/client/api/types/kv.js';
import type { BatchOperation, Key } from '../../../src/client/api/types/options.js';
import type { Consistency } from '../../../src/core/quorums/consistency.js';
import type { KvError } from '../../../src/core/errors.js';
import { compareKeys } from '../../../src/core/scans/key-range.js';
import { versionOf } from '../../../src/core/records/record.js';
import { FakeCluster } from './fake-cluster.js';
import { runUntilSettled, runUntilResolved } from './run-until.js';

const SEED = 20_260_104;
/** The most operations of a bulk call that the SDK has in flight. */
const MAX_IN_FLIGHT = 512;

async function gather<T>(items: AsyncIterable<T>): Promise<T[]> {
  const found: T[] = [];
  for await (const item of items) found.push(item);
  return found;
}

/** Collects the entries of a scan under virtual time. */
function collectScan<T>(cluster: FakeCluster, entries: AsyncIterable<T>): Promise<T[]> {
  return runUntilResolved(cluster, gather(entries));
}

/** Connects, and stores `value of KEY` under each key. */
async function connectWithKeys(cluster: FakeCluster, keys: readonly string[]): Promise<Kv<string>> {
  const kv = await cluster.connect();
  await runUntilResolved(cluster, kv.putMany(keys.map((key) => [key, `value of ${key}`] as const)));
  return kv;
}

describe('a Kv', () => {
  test('returns what was put, and undefined for deleted and absent keys', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const { version } = await runUntilResolved(cluster, kv.put('k', 'v'));
    expect(await runUntilResolved(cluster, kv.get('k'))).toBe('v');
    const entry = await runUntilResolved(cluster, kv.getEntry('k'));
    expect(entry).toMatchObject({ keyText: 'k', value: 'v', version });
    await runUntilResolved(cluster, kv.delete('k'));
    expect(await runUntilResolved(cluster, kv.get('k'))).toBeUndefined();
    expect(await runUntilResolved(cluster, kv.getEntry('never'))).toBeUndefined();
  });

  test('ignores an option whose value is undefined', async () => {
    const cluster = new FakeCluster();
    const none = undefined;
    const defaults = { consistency: none, profile: none, zone: none, timeoutMs: none };
    const shared = { ...defaults, signal: none, receipt: none };
    const kv = (await cluster.connect())
      .with(defaults)
      .with({ profile: { read: none, write: none } });
    const lifetime = { ttlMs: none, expiresAtMs: none };
    await runUntilResolved(cluster, kv.put('k', 'v', { ...shared, ...lifetime, version: none }));
    expect(await runUntilResolved(cluster, kv.get('k', { ...shared, minVersion: none }))).toBe('v');
    const put = { type: 'put', key: 'l', value: 'w', ...lifetime, version: none } as const;
    const [result] = await runUntilResolved(cluster, kv.batch([put], shared));
    expect(result?.ok).toBe(true);
    const range = { prefix: none, gte: none, lt: none, limit: none, pageSize: none };
    const scan = kv.scan({
      ...range,
      reverse: none,
      keysOnly: none,
      timeoutMs: none,
      signal: none,
    });
    expect((await collectScan(cluster, scan)).map(({ value }) => value)).toEqual(['v', 'w']);
    const lock = { ttlMs: none, as: none, waitMs: none, signal: none };
    expect((await runUntilResolved(cluster, kv.lock('l', lock))).held).toBe(true);
  });

  test('of a namespace sees only the keys with its prefix', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const users = kv.namespace('user/');
    await runUntilResolved(cluster, users.put('ada', '1'));
    await runUntilResolved(cluster, kv.put('user0', 'not in it'));
    expect(await runUntilResolved(cluster, kv.get('user/ada'))).toBe('1');
    const found = await collectScan(cluster, users.scan());
    expect(found.map(({ keyText }) => keyText)).toEqual(['ada']);
    expect(users.preferenceOf('ada')).toEqual(kv.preferenceOf('user/ada'));
    const deep = users.namespace('x/');
    await runUntilResolved(cluster, deep.put('y', '2'));
    expect(await runUntilResolved(cluster, kv.get('user/x/y'))).toBe('2');
  });

  test('with another codec reads the same keys, and decodes their values differently', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    await runUntilResolved(cluster, kv.withCodec(jsonCodec).put('k', { a: [1] }));
    expect(await runUntilResolved(cluster, kv.get('k'))).toBe('{"a":[1]}');
    await runUntilResolved(cluster, kv.withCodec(bytesCodec).put('b', Uint8Array.of(0xff)));
    const error = (await runUntilSettled(cluster, kv.get('b'))) as KvError;
    expect(error.message).toContain('bytesCodec');
    expect(await runUntilResolved(cluster, kv.withCodec(bytesCodec).get('b'))).toEqual(
      Uint8Array.of(0xff),
    );
  });

  test('turns whatever a codec throws into a KvError', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    await runUntilResolved(cluster, kv.put('k', 'v'));
    const fault = new Error('no such thing');
    const broken: Codec<string> = {
      name: 'broken',
      encode: () => {
        throw fault;
      },
      decode: () => {
        throw fault;
      },
    };
    const other = kv.withCodec(broken);
    for (const call of [() => other.put('k', 'v'), () => other.get('k')]) {
      const error = await runUntilSettled<unknown>(cluster, call());
      expect(error).toMatchObject({ code: 'INVALID_ARGUMENT', cause: fault });
    }
  });

  test('takes the level of the request, else of the profile, else of the connection', async () => {
    const cluster = new FakeCluster();
    const levels: Consistency[] = [];
    const open = cluster.open.bind(cluster);
    cluster.open = (endpoint, onState) => {
      const link = open(endpoint, onState);
      const send = link.send.bind(link);
      link.send = (call) => {
        levels.push(call.options.level);
        send(call);
      };
      return link;
    };
    const kv = await cluster.connect({ consistency: 'TWO', profile: { write: 'ALL' } });
    await runUntilResolved(cluster, kv.get('k'));
    await runUntilResolved(cluster, kv.put('k', 'v'));
    await runUntilResolved(cluster, kv.put('k', 'v', { consistency: 'ONE' }));
    await runUntilResolved(cluster, kv.with({ profile: { read: 'THREE' } }).get('k'));
    await runUntilResolved(cluster, kv.with({ consistency: 'QUORUM' }).put('k', 'v'));
    expect(levels).toEqual(['TWO', 'ALL', 'ONE', 'THREE', 'QUORUM']);
  });

  test('copies keys and values, so the caller may change them after the call', async () => {
    const cluster = new FakeCluster();
    const kv = (await cluster.connect()).withCodec(bytesCodec);
    const key = Buffer.from('abc');
    const value = Uint8Array.of(1, 2, 3);
    const put = kv.put(key, value);
    const more = kv.putMany(Array.from({ length: 1_000 }, (_, i) => [`${i}`, value]));
    key.fill(0);
    value.fill(0);
    await runUntilResolved(cluster, put);
    await runUntilResolved(cluster, more);
    const found = await runUntilResolved(cluster, kv.getMany(['abc', '0', '999']));
    expect(found).toEqual(found.map(() => Uint8Array.of(1, 2, 3)));
  });
});

describe('a request is refused before anything is sent, with an error that names the argument,', () => {
  const version = { wallMs: 1, logical: 0, writerHi: 0, writerLo: 0 };
  const cases: readonly (readonly [string, (kv: Kv<string>) => unknown, RegExp])[] = [
    ['an empty key', (kv) => kv.get(''), /^key: must not be empty/],
    ['an empty key in a namespace', (kv) => kv.namespace('a').get(''), /^key: must not be empty/],
    [
      'a key that is too long',
      (kv) => kv.get('x'.repeat(4_097)),
      /^key: 4097 bytes, the limit is 4096/,
    ],
    [
      'a key that is too long with its namespace',
      (kv) => kv.namespace('abc').get('x'.repeat(4_094)),
      /4097 bytes/,
    ],
    ['a number as its key', (kv) => kv.get(7 as unknown as Key), /^key: must be a string or a/],
    [
      'a key with half a surrogate pair',
      (kv) => kv.get('\ud800'),
      /^key: contains an unpaired surrogate/,
    ],
    [
      'a value that is too large',
      (kv) => kv.put('k', 'x'.repeat(1_048_577)),
      /^value: 1048577 bytes, the limit is 1048576/,
    ],
    [
      'an unknown level',
      (kv) => kv.get('k', { consistency: 'SOME' as Consistency }),
      /^consistency: unknown level "SOME"; the levels are ONE, TWO, .*LINEARIZABLE/,
    ],
    [
      'a zone that UTF-8 cannot represent',
      (kv) => kv.get('k', { zone: 'z\ud800' }),
      /^zone: contains an unpaired surrogate/,
    ],
    [
      'a local level without a zone',
      (kv) => kv.put('k', 'v', { consistency: 'LOCAL_QUORUM' }),
      /^zone: LOCAL_QUORUM counts the replicas of one zone/,
    ],
    ['a timeout of 0', (kv) => kv.get('k', { timeoutMs: 0 }), /^timeoutMs: must be from 1 to \d+/],
    [
      'a timeout that is too long',
      (kv) => kv.get('k', { timeoutMs: 1e9 }),
      /^timeoutMs: must be from 1/,
    ],
    ['a timeout of NaN', (kv) => kv.get('k', { timeoutMs: NaN }), /^timeoutMs: .*got NaN/],
    [
      'an invalid minVersion',
      (kv) => kv.get('k', { minVersion: { ...version, logical: 70_000 } }),
      /^minVersion\.logical: must be a whole number from 0 to 65535, got 70000/,
    ],
    [
      'a number as its version',
      (kv) => kv.put('k', 'v', { version: 7 as never }),
      /^version: must be/,
    ],
    [
      'a signal that is not an AbortSignal',
      (kv) => kv.get('k', { signal: {} as AbortSignal }),
      /^signal: /,
    ],
    [
      'a string as its options',
      (kv) => kv.get('k', 'QUORUM' as never),
      /^options: must be an object/,
    ],
    [
      'an empty key among several',
      (kv) => kv.getMany(['a', '']),
      /^keys\[1\]\.key: must not be empty/,
    ],
    [
      'an entry whose value is too large',
      (kv) => kv.putMany([['a', 'x'.repeat(2_000_000)]]),
      /^entries\[0\]\.value: 2000000 bytes/,
    ],
    ['keys that are not iterable', (kv) => kv.getMany(7 as never), /^keys: must be iterable/],
    [
      'an update that is not a function',
      (kv) => kv.atomic('k', 'v' as never),
      /^update: must be a function/,
    ],
    ['a limit of 0', (kv) => gather(kv.scan({ limit: 0 })), /^limit: .*from 1/],
    [
      'a page size that is too large',
      (kv) => gather(kv.scan({ pageSize: 20_000 })),
      /^pageSize: .*to 10000/,
    ],
    [
      'both a prefix and a bound',
      (kv) => gather(kv.scan({ prefix: 'a', lt: 'b' })),
      /^prefix: cannot be combined/,
    ],
  ];
  test.each(cases)('if it has %s', async (_name, call, message) => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const error = (await runUntilSettled(cluster, call(kv) as Promise<unknown>)) as KvError;
    expect(error).toMatchObject({ code: 'INVALID_ARGUMENT', outcome: 'none' });
    expect(error.message).toMatch(message);
    expect([...cluster.sent, ...cluster.scans]).toEqual([]);
  });
});

describe('the operations of a bulk call', () => {
  test('return results in the order given', async () => {
    const cluster = new FakeCluster();
    const keys = Array.from({ length: 3_000 }, (_, i) => `key ${i}`);
    const kv = await connectWithKeys(cluster, keys);
    const shuffled = [...keys.slice(1_500), 'absent', ...keys.slice(0, 1_500)];
    expect(await runUntilResolved(cluster, kv.getMany(shuffled))).toEqual(
      shuffled.map((key) => (key === 'absent' ? undefined : `value of ${key}`)),
    );
    expect(cluster.maxInFlight).toBe(MAX_IN_FLIGHT);
  });

  test('in a batch each have their own result, and invalid items do not stop valid ones', async () => {
    const cluster = new FakeCluster();
    const kv = await connectWithKeys(cluster, ['a']);
    const results = await runUntilResolved(
      cluster,
      kv.batch([
        { type: 'get', key: 'a' },
        { type: 'put', key: '', value: 'v' },
        { type: 'put', key: 'b', value: 'v' },
        { type: 'delete', key: 'c' },
        { type: 'get', key: 'absent' },
        { type: 'change', key: 'd' } as unknown as BatchOperation<string>,
      ]),
    );
    expect(results).toMatchObject([
      { ok: true, type: 'get', entry: { value: 'value of a' } },
      { ok: false, error: { code: 'INVALID_ARGUMENT' } },
      { ok: true, type: 'put', written: {} },
      { ok: true, type: 'delete', written: {} },
      { ok: true, type: 'get', entry: undefined },
      { ok: false, error: { code: 'INVALID_ARGUMENT' } },
    ]);
    expect(cluster.records.size).toBe(3);
  });

  test('each get their own version, so the later of two writes to one key wins', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    await runUntilResolved(
      cluster,
      kv.putMany([
        ['k', 'first'],
        ['k', 'second'],
      ]),
    );
    expect(await runUntilResolved(cluster, kv.get('k'))).toBe('second');
  });

  test('reject with the first error and start no more operations', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    for (const node of cluster.nodes) {
      node.behavior = { kind: 'refuse', code: 'NOT_SUPPORTED', outcome: 'none' };
    }
    const entries = Array.from({ length: 2_000 }, (_, i) => [`key ${i}`, 'v'] as const);
    const error = await runUntilSettled(cluster, kv.putMany(entries));
    // The outcome is unknown, because other puts were still in flight at the first refusal.
    expect(error).toMatchObject({ code: 'NOT_SUPPORTED', outcome: 'unknown' });
    expect((error as KvError).message).toMatch(/^entries\[\d+\]: as told/);
    expect(cluster.sent).toHaveLength(MAX_IN_FLIGHT);
  });

  test('report the version of a failed put in their error, so that the put can be sent again', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    cluster.script = [{ kind: 'refuse', code: 'REFUSED', outcome: 'unknown' }];
    const error = (await runUntilSettled(cluster, kv.putMany([['k', 'v']]))) as KvError;
    const { version } = error;
    expect(version).toEqual(versionOf(cluster.sent[0]?.record as Uint8Array));
    const again = kv.put('k', 'v', { ...(version && { version }) });
    expect(await runUntilResolved(cluster, again)).toEqual({ version });
  });

  test('are all canceled by one signal, and only those in flight have an unknown outcome', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    for (const node of cluster.nodes) node.behavior = { kind: 'hang', stores: false };
    const controller = new AbortController();
    const operations = Array.from({ length: 1_000 }, (_, i) => {
      return { type: 'put', key: `key ${i}`, value: 'v' } as const;
    });
    const batch = kv.batch(operations, { signal: controller.signal });
    await cluster.time.advance(5);
    controller.abort('enough');
    const results = await runUntilResolved(cluster, batch);
    const outcomes = results.map((result) => (result.ok ? 'ok' : result.error.outcome));
    expect(outcomes.slice(0, MAX_IN_FLIGHT).every((outcome) => outcome === 'unknown')).toBe(true);
    expect(outcomes.slice(MAX_IN_FLIGHT).every((outcome) => outcome === 'none')).toBe(true);
  });

  test('may be an empty list', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    expect(await runUntilResolved(cluster, kv.getMany([]))).toEqual([]);
    expect(await runUntilResolved(cluster, kv.putMany([]))).toEqual([]);
    expect(await runUntilResolved(cluster, kv.batch([]))).toEqual([]);
  });
});

describe('a scan', () => {
  test('returns the entries of the range in order, whatever the page size', async () => {
    const key = fc.string({ minLength: 1, maxLength: 4, unit: 'grapheme-ascii' });
    await fc.assert(
      fc.asyncProperty(
        fc.uniqueArray(key, { maxLength: 25 }),
        fc.record(
          {
            gte: key,
            lt: key,
            reverse: fc.boolean(),
            limit: fc.integer({ min: 1, max: 30 }),
            pageSize: fc.integer({ min: 1, max: 8 }),
          },
          { requiredKeys: [] },
        ),
        fc.integer({ min: 1, max: 10 }),
        async (keys, options, pageLimit) => {
          const cluster = new FakeCluster(1, 1);
          const kv = await connectWithKeys(cluster, keys);
          // The node may return shorter pages than the SDK asks for.
          cluster.pageLimit = pageLimit;
          const found = await collectScan(cluster, kv.scan(options));
          const expected = keys
            .filter((each) => options.gte === undefined || compare(each, options.gte) >= 0)
            .filter((each) => options.lt === undefined || compare(each, options.lt) < 0)
            .sort((a, b) => compare(a, b) * (options.reverse === true ? -1 : 1))
            .slice(0, options.limit);
          expect(found.map(({ keyText }) => keyText)).toEqual(expected);
          expect(found.map(({ value }) => value)).toEqual(expected.map((at) => `value of ${at}`));
        },
      ),
      { seed: SEED, numRuns: 60 },
    );
  });

  test('of a prefix returns only the keys with that prefix', async () => {
    const cluster = new FakeCluster();
    const kv = await connectWithKeys(cluster, ['a', 'ab', 'ab1', 'ac', 'b']);
    const found = await collectScan(cluster, kv.scan({ prefix: 'ab' }));
    expect(found.map(({ keyText }) => keyText)).toEqual(['ab', 'ab1']);
  });

  test('up to the empty key is empty', async () => {
    const cluster = new FakeCluster();
    const kv = await connectWithKeys(cluster, ['a', 'b']);
    expect(await collectScan(cluster, kv.scan({ lt: '' }))).toEqual([]);
    expect(await collectScan(cluster, kv.namespace('a').scan({ lt: '' }))).toEqual([]);
  });

  test('of a namespace leaves out the key that is its prefix, as get and delete do', async () => {
    const cluster = new FakeCluster();
    const users = (await connectWithKeys(cluster, ['user/', 'user/ada', 'user0'])).namespace(
      'user/',
    );
    for (const options of [{}, { reverse: true }, { prefix: '' }, { gte: '' }]) {
      const found = await collectScan(cluster, users.scan(options));
      expect(found.map(({ keyText }) => keyText)).toEqual(['ada']);
    }
  });

  test('fetches the next page before the current page has been read', async () => {
    const cluster = new FakeCluster();
    const kv = await connectWithKeys(cluster, ['a', 'b', 'c', 'd']);
    const iterator = kv.scan({ pageSize: 2 })[Symbol.asyncIterator]();
    await runUntilResolved(cluster, iterator.next());
    expect(cluster.scans).toHaveLength(2);
    await runUntilResolved<unknown>(cluster, iterator.return?.() ?? Promise.resolve());
  });

  test('fetches no page beyond its limit', async () => {
    const cluster = new FakeCluster();
    const kv = await connectWithKeys(cluster, ['a', 'b', 'c', 'd', 'e']);
    expect(await collectScan(cluster, kv.scan({ limit: 2 }))).toHaveLength(2);
    expect(await collectScan(cluster, kv.scan({ limit: 3, pageSize: 2 }))).toHaveLength(3);
    expect(cluster.scans.map(({ request }) => request.limit)).toEqual([2, 2, 1]);
  });

  test('with keysOnly fetches no values', async () => {
    const cluster = new FakeCluster();
    const kv = await connectWithKeys(cluster, ['a', 'b']);
    const found = await collectScan(cluster, kv.scan({ keysOnly: true }));
    expect(found.map(({ keyText, value }) => [keyText, value])).toEqual([
      ['a', undefined],
      ['b', undefined],
    ]);
    expect(cluster.scans[0]?.request.keysOnly).toBe(true);
  });

  test('continues on another node when one fails', async () => {
    const cluster = new FakeCluster();
    const kv = await connectWithKeys(cluster, ['a', 'b', 'c']);
    cluster.node('n1').behavior = { kind: 'refuse', code: 'UNAVAILABLE', outcome: 'none' };
    cluster.node('n2').behavior = { kind: 'hang', stores: false };
    const found = await collectScan(cluster, kv.scan({ pageSize: 1 }));
    expect(found.map(({ keyText }) => keyText)).toEqual(['a', 'b', 'c']);
  });

  test('that no node can serve rejects with the reason of each node', async () => {
    const cluster = new FakeCluster();
    const kv = await connectWithKeys(cluster, ['a']);
    for (const node of cluster.nodes) {
      node.behavior = { kind: 'refuse', code: 'NO_QUORUM', outcome: 'none' };
    }
    const error = await runUntilSettled(cluster, gather(kv.scan({ timeoutMs: 500 })));
    expect(error).toMatchObject({ code: 'NO_QUORUM', outcome: 'none' });
    expect((error as KvError).message).toMatch(/attempts to fetch a page within 500 ms: /);
  });

  test('rejects with CANCELLED when its signal fires', async () => {
    const cluster = new FakeCluster();
    const kv = await connectWithKeys(cluster, ['a', 'b', 'c']);
    const controller = new AbortController();
    const iterator = kv.scan({ pageSize: 1, signal: controller.signal })[Symbol.asyncIterator]();
    await runUntilResolved(cluster, iterator.next());
    controller.abort('enough');
    const error = await runUntilSettled(cluster, iterator.next());
    expect(error).toMatchObject({ code: 'CANCELLED', cause: 'enough' });
  });
});

function compare(a: string, b: string): number {
  return compareKeys(Buffer.from(a), Buffer.from(b));
}
