// Tests the SDK's messages for options that it does not know, as callers in plain JavaScript may
// pass them. A connection with `strict` refuses such a call, and any other connection warns.

import { afterAll, afterEach, beforeAll, describe, expect, test, vi } from 'vitest';
import { quorateStore } from '../../../src/adapters/express-session.js';
import { KeyvQuorate } from '../../../src/adapters/keyv.js';
import { quorateDriver } from '../../../src/adapters/unstorage.js';
import { connect, createClient, jsonCodec } from '../../../src/index.js';
import { startTestStore, type TestStore } from '../../../src/testing/test-store.js';

// oxlint-disable-next-line typescript/no-explicit-any -- these calls are those of plain JavaScript
type Untyped = any;

let store: TestStore;
let strict: Untyped;
beforeAll(async () => {
  store = await startTestStore();
  strict = (await store.connect({ strict: true })).withCodec(jsonCodec);
});
afterAll(() => store.close());
afterEach(() => void vi.restoreAllMocks());

const first = (items: AsyncIterable<unknown>) => items[Symbol.asyncIterator]().next();
const step = { name: 'a', run() {} };
const same = (value: unknown) => value;

/**
 * Each row has a part of the expected error message, and a call with a wrong option or argument.
 */
const MISTAKES: [string, (kv: Untyped) => unknown][] = [
  ['put: unknown option "ttl". Did you mean ttlMs', (kv) => kv.put('k', 1, { ttl: 5 })],
  ['"expireIn". Did you mean ttlMs', (kv) => kv.put('k', 1, { expireIn: 5 })],
  ['"PXAT". Did you mean expiresAtMs', (kv) => kv.put('k', 1, { PXAT: 5 })],
  ['"ttlSeconds". Did you mean ttlMs', (kv) => kv.put('k', 1, { ttlSeconds: 5 })],
  ['"expect". For a conditional write use cas', (kv) => kv.put('k', 1, { expect: 'absent' })],
  ['got number. put takes { ttlMs,', (kv) => kv.put('k', 1, 60)],
  ['got string. put takes { ttlMs,', (kv) => kv.put('k', 1, 'EX', 60)],
  ['put: unexpected argument (Date)', (kv) => kv.put('k', 1, new Date())],
  ['get: unexpected argument (AbortSignal)', (kv) => kv.get('k', AbortSignal.abort())],
  ['Did you mean consistency', (kv) => kv.get('k', { consistancy: 'ONE' })],
  ['getEntry: unknown option "x". getEntry takes', (kv) => kv.getEntry('k', { x: 1 })],
  ['getMany: unknown option "timeout"', (kv) => kv.getMany(['k'], { timeout: 1 })],
  ['putMany: unknown option "ex"', (kv) => kv.putMany([['k', 1]], { ex: 1 })],
  ['delete: unknown option "prefix"', (kv) => kv.delete('k', { prefix: true })],
  ['batch: unknown option "atomic"', (kv) => kv.batch([], { atomic: true })],
  [
    'a put in a batch: unknown option "ttl"',
    (kv) =>
      kv.batch([
        { type: 'put', key: 'k', value: 1 },
        { type: 'put', key: 'l', value: 1, ttl: 1 },
      ]),
  ],
  ['scan: unknown option "start". Did you mean gte', (kv) => first(kv.scan({ start: 'a' }))],
  ['"end". Did you mean lt', (kv) => first(kv.scan({ end: 'a' }))],
  ['"cursor". Did you mean after', (kv) => first(kv.scan({ cursor: 'a' }))],
  ['watch: unknown option "revision". Did you mean from', (kv) => first(kv.watch({ revision: 1 }))],
  ['cached: unknown option "timeout"', (kv) => kv.cached({ timeout: 1 })],
  ['cas: unknown option "ttl"', (kv) => kv.cas('k', { expect: 'absent', ttl: 1 }, 1)],
  ['"KEEPTTL". Did you mean keepTtl', (kv) => kv.atomic('k', () => 1, { KEEPTTL: true })],
  ['atomic: unknown option "ttl"', (kv) => kv.atomic(['k'], () => [1], { ttl: 1 })],
  ['outcome: unknown option "x"', (kv) => kv.outcome('id', { x: 1 })],
  ['touch: unknown option "x"', (kv) => kv.touch('k', { ttlMs: 1, x: 1 })],
  ['count: unknown option "limit"', (kv) => kv.count('k', { limit: 1 })],
  ['deletePrefix: unknown option "dryRun"', (kv) => kv.deletePrefix('k', { dryRun: true })],
  ['lock: unknown option "timeoutMs". Did you mean waitMs', (kv) => kv.lock('l', { timeoutMs: 1 })],
  ['tryLock: unknown option "waitMs"', (kv) => kv.tryLock('l', { waitMs: 1 })],
  ['election: unknown option "ttl"', (kv) => kv.election('e', { ttl: 1 })],
  ['campaign: unknown option "ttlMs"', (kv) => kv.election('e').campaign('v', { ttlMs: 500 })],
  ['observe: unknown option "x"', (kv) => kv.election('e').observe({ x: 1 })],
  ['counter: unknown option "initial". counter takes no', (kv) => kv.counter('k', { initial: 1 })],
  ['counter.add: unknown option "ttl"', (kv) => kv.counter('k').add(1, { ttl: 1 })],
  [
    'counter.get: unknown option "consistency"',
    (kv) => kv.counter('k').get({ consistency: 'ONE' }),
  ],
  ['Use kv.withCodec', (kv) => kv.namespace('n/', { valueEncoding: 'json' })],
  ['with: unknown option "ttlMs"', (kv) => kv.with({ ttlMs: 1 })],
  ['"reads". Did you mean read', (kv) => kv.with({ profile: { reads: 'ONE' } })],
  ['session: unknown option "maxStale"', (kv) => kv.session({ maxStale: 1 })],
  ['session.get: unknown option "x"', (kv) => kv.session().get('k', { x: 1 })],
  ['put: unknown option "ttl"', (kv) => kv.session().put('k', 1, { ttl: 1 })],
  ['queue: unknown option "limiter"', (kv) => kv.queue('q', { limiter: {} })],
  ['"delay". Did you mean delayMs', (kv) => kv.queue('q').add({}, { delay: 1 })],
  ['a job has no name', (kv) => kv.queue('q').add('mail', { to: 'Ada' })],
  ['a job has no name', (kv) => kv.queue('q').add('mail', {}, { priority: 1 })],
  ['a job has no name', (kv) => kv.queue('q').add('mail', { id: 1 })],
  ['an entry of putMany: unknown option "ttlMs"', (kv) => kv.putMany([['k', 1, { ttlMs: 1 }]])],
  ['"attempts". Did you mean retries', (kv) => kv.queue('q').work(same, { attempts: 1 })],
  [
    '"expectedVersion". Did you mean expected',
    (kv) => kv.stream('s').append([1], { expectedVersion: 0 }),
  ],
  ['"fromRevision". Did you mean from', (kv) => first(kv.stream('s').read({ fromRevision: 0 }))],
  ['stream.trim: unknown option "maxLen"', (kv) => kv.stream('s').trim({ keepLast: 1, maxLen: 1 })],
  ['streams: unknown option "codec"', (kv) => kv.streams('', { codec: 1 })],
  [
    'consume: unknown option "x"',
    (kv) =>
      kv
        .streams('')
        .consume('c', { apply() {}, x: 1 })
        .stop(),
  ],
  ['ping: unknown option "timeout"', (kv) => kv.ping({ timeout: 1 })],
  ['monitor: unknown option "interval"', (kv) => kv.monitor({ onLost() {}, interval: 1 }).stop()],
  ['stream.watch: unknown option "start"', (kv) => first(kv.stream('s').watch({ start: 0 }))],
  ['mergingSet: unknown option "ttlMs"', (kv) => kv.mergingSet('m', { ttlMs: 1 })],
  ['mergingMap.set: unknown option "ttlMs"', (kv) => kv.mergingMap('m').set('f', 1, { ttlMs: 1 })],
  ['mergingSet.add: unexpected argument (string)', (kv) => kv.mergingSet('m').add('a', 'b')],
  ['mergingCounter.add: unknown option "x"', (kv) => kv.mergingCounter('m').add(1, { x: 1 })],
  ['snapshot: unknown option "x"', (kv) => kv.snapshot(['k'], { x: 1 })],
  ['transaction: unknown option "timeoutMs"', (kv) => kv.transaction({ timeoutMs: 1 })],
  ['put: unknown option "ttl"', (kv) => kv.transaction().put('k', 1, { ttl: 1 })],
  ['commit: unknown option "x"', (kv) => kv.transaction().put('k', 1).commit({ x: 1 })],
  ['saga: unknown option "attempts"', (kv) => kv.saga('s', [step], { attempts: 1 })],
  ['"compensate". Did you mean undo', (kv) => kv.saga('s', [{ ...step, compensate: same }])],
  [
    'saga.run: unknown option "timeoutMs"',
    (kv) => kv.saga('s', [step]).run('1', 1, { timeoutMs: 1 }),
  ],
  [
    'quorateStore: unknown option "ttl"',
    (kv) => quorateStore({ Store: Map }, kv, { ttl: 1 } as Untyped),
  ],
  ['"namespace". Did you mean prefix', (kv) => new KeyvQuorate(kv, { namespace: 'n' } as Untyped)],
  ['quorateDriver: unknown option "base"', (kv) => quorateDriver(kv, { base: 'n' } as Untyped)],
  ['"host". Did you mean endpoints', () => connect({ strict: true, host: 'x' } as Untyped)],
  ['"node". Did you mean nodes', () => startTestStore({ strict: true, node: 3 } as Untyped)],
  ['store.connect: unknown option "x"', () => store.connect({ strict: true, x: 1 } as Untyped)],
];

describe('a strict connection', () => {
  test.each(MISTAKES)('refuses a call, writes nothing, and says: %s', async (words, call) => {
    await expect((async () => call(strict))()).rejects.toMatchObject({
      code: 'INVALID_ARGUMENT',
      outcome: 'none',
      message: expect.stringContaining(words),
    });
    expect(await store.kv.count('')).toBe(0);
  });

  test('ignores an unknown option whose value is undefined', async () => {
    expect(await strict.get('k', { ttl: undefined })).toBeUndefined();
  });
});

describe('a connection that is not strict', () => {
  test('carries out the call, and warns once for each name and method', async () => {
    const warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => {});
    const kv: Untyped = store.kv;
    for (let i = 0; i < 2; i++) {
      await kv.put('k', 'v', { time_to_live: 1, ttl_ms: 1 });
      await kv.counter('c').add(1, { ttl_ms: 1, ttlMs: 60_000 });
      await kv.mergingSet('m', { timeout_ms: 1 }).add('a');
    }
    expect(await kv.get('k')).toBe('v');
    expect(warn.mock.calls.map(([message]) => message)).toEqual([
      expect.stringContaining('put: unknown option "time_to_live" is ignored. put takes {'),
      'put: unknown option "ttl_ms" is ignored. Did you mean ttlMs (in milliseconds)?',
      expect.stringContaining('counter.add: unknown option "ttl_ms"'),
      expect.stringContaining('mergingSet: unknown option "timeout_ms"'),
    ]);
  });
});

test.each([
  ['connect', connect],
  ['createClient', createClient],
])('%s warns once of a second argument, and still ignores it', async (name, open: Untyped) => {
  const warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => {});
  const call = async (extra: unknown) =>
    open({ endpoints: '127.0.0.1:1', timeoutMs: -1, strict: true }, extra);
  // The invalid timeout makes each call fail before it connects. A number causes no warning,
  // because `addresses.map(connect)` passes an index.
  await expect(call(0)).rejects.toThrow('timeoutMs');
  expect(warn).not.toHaveBeenCalled();
  for (const timeoutMs of [100, 200])
    await expect(call({ timeoutMs })).rejects.toThrow('timeoutMs');
  expect(warn.mock.calls.map(([text]) => text)).toEqual([
    `${name}: the second argument is ignored. Call ${name}({ endpoints, ...options }).`,
  ]);
});
