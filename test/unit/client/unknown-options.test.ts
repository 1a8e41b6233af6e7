// Tests the SDK's messages for options that it does not know, as callers in plain JavaScript may
// pass them.

import { afterAll, beforeAll, expect, test } from 'vitest';
import { quorateStore } from '../../../src/adapters/express-session.js';
import { KeyvQuorate } from '../../../src/adapters/keyv.js';
import { quorateDriver } from '../../../src/adapters/unstorage.js';
import { connect, createClient, json, jsonCodec } from '../../../src/index.js';
import { startTestStore, type TestStore } from '../../../src/testing/test-store.js';

// oxlint-disable-next-line typescript/no-explicit-any -- these calls are those of plain JavaScript
type Untyped = any;

let store: TestStore;
beforeAll(async () => {
  store = await startTestStore();
});
afterAll(() => store.close());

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
  ['put: has an argument too many (number)', (kv) => kv.put('k', 1, 'EX', 60)],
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
  ['a job has no name', (kv) => kv.queue('q').add('mail', {}, { delay: 1 })],
  ['Jobs have no priorities', (kv) => kv.queue('q').add({}, { priority: 1 })],
  ['"jobId". Did you mean id', (kv) => kv.queue('q').add({}, { jobId: 'a' })],
  ['"repeat". Did you mean cron', (kv) => kv.queue('q').add({}, { repeat: { every: 1 } })],
  ['"tz". Did you mean timeZone', (kv) => kv.queue('q').add({}, { tz: 'UTC' })],
  ['use keepIdMs', (kv) => kv.queue('q').add({}, { removeOnComplete: true })],
  ['options beside data', (kv) => kv.queue('q').addMany([{ data: 1, opts: {} }])],
  ['throw a DelayedError', (kv) => kv.queue('q').work(same, { limiter: {} })],
  ['"lockDuration". Did you mean leaseMs', (kv) => kv.queue('q').work(same, { lockDuration: 1 })],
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
  ['"host". Did you mean endpoints', () => connect({ host: 'x' } as Untyped)],
  ['"node". Did you mean nodes', () => startTestStore({ node: 3 } as Untyped)],
  ['store.connect: unknown option "x"', () => store.connect({ x: 1 } as Untyped)],
  ['strict: cannot be turned off', () => connect({ strict: false } as Untyped)],
  ['strict: cannot be turned off', () => startTestStore({ strict: false } as Untyped)],
  ['strict: cannot be turned off', () => store.connect({ strict: false } as Untyped)],
  [
    'Call connect({ endpoints, ...options })',
    () => (connect as Untyped)(store.endpoints, { timeoutMs: 1 }),
  ],
  ['connect: takes one argument', () => (connect as Untyped)(store.endpoints, 7101)],
  ['createClient: takes one argument', () => (createClient as Untyped)(store.endpoints, {})],
  ['json: unknown option "reviver"', () => (json as Untyped)(undefined, { reviver: same })],
  [
    'batch: unknown option "ttlMs"',
    (kv) => kv.batch([{ type: 'put', key: 'k', value: 1 }], { ttlMs: 1 }),
  ],
  ['expect: unknown option "ttlMs"', (kv) => kv.cas('k', { expect: { value: 1, ttlMs: 1 } }, 2)],
  ['cas: has an argument too many', (kv) => kv.cas('k', { expect: 'absent' }, 1, { ttlMs: 1 })],
  ['It takes no callback', (kv) => kv.put('k', 1, {}, same)],
  ['atomic: has an argument too many', (kv) => kv.atomic('k', () => 1, {}, { ttlMs: 1 })],
  [
    'deletePrefix: has an argument too many',
    (kv) => kv.deletePrefix('k', undefined, { dryRun: true }),
  ],
  ['scan: has an argument too many', (kv) => kv.scan({}, { limit: 1 })],
  [
    'stream.append: has an argument too many',
    (kv) => kv.stream('s').append([1], {}, { expected: 5 }),
  ],
  ['counter.add: has an argument too many', (kv) => kv.counter('k').add(1, {}, { ttlMs: 1 })],
  [
    'tx.put: has an argument too many',
    (kv) => kv.transaction((tx: Untyped) => tx.put('k', 1, {}, { ttlMs: 1 })),
  ],
  [
    'transaction.check: unknown option "ttlMs"',
    (kv) => kv.transaction().check('k', 'absent', { ttlMs: 1 }),
  ],
  [
    'cached.get: unknown option "consistency"',
    async (kv) => {
      await using cached = await kv.cached();
      cached.get('k', { consistency: 'LINEARIZABLE' });
    },
  ],
  ['close: unexpected argument (string)', (kv) => kv.close('5s')],
  ['Retries are options of queue.work', (kv) => kv.queue('q').add({}, { attempts: 3 })],
  ["expect 'absent'", (kv) => kv.cas('k', { expect: { value: undefined } }, 1)],
  ['Pass json(schema)', (kv) => kv.withCodec({ '~standard': {}, encode: same, decode: same })],
  ['close: unknown option "timeoutMs"', (kv) => kv.close({ timeoutMs: 1 })],
];

test.each(MISTAKES)('a call is refused, writes nothing, and says: %s', async (words, call) => {
  await expect((async () => call(store.kv.withCodec(jsonCodec)))()).rejects.toMatchObject({
    code: 'INVALID_ARGUMENT',
    outcome: 'none',
    message: expect.stringContaining(words),
  });
  expect(await store.kv.count('')).toBe(0);
});

test('an unknown option whose value is undefined asks for nothing', async () => {
  expect(await store.kv.get('k', { ttl: undefined } as Untyped)).toBeUndefined();
});

test('strict: true is accepted, and so is connect as the callback of map', async () => {
  const options = [store.endpoints, { endpoints: store.endpoints, strict: true }];
  for (const kv of await Promise.all<Untyped>(options.map(connect as Untyped))) {
    expect(await kv.get('k')).toBeUndefined();
    await kv.close('SIGTERM');
  }
});
