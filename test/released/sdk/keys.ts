import assert from 'node:assert/strict';
import {
  compareVersions,
  CONSISTENCY_LEVELS,
  DELETE,
  formatVersion,
  isConsistency,
  parseVersion,
} from 'quorate';
import type * as Q from 'quorate';
import { all, HOUR_MS, lifetime, signal, within, type Kv } from './shared.js';

const read: Q.ReadOptions = {
  consistency: 'QUORUM',
  zone: 'z1',
  timeoutMs: 10_000,
  signal,
  receipt: true,
};
const write: Q.WriteOptions = { ...read };
const put: Q.PutOptions = { ...write, ttlMs: HOUR_MS };

function checkVersion({ wallMs, logical, writerHi, writerLo }: Q.Version): void {
  for (const part of [wallMs, logical, writerHi, writerLo]) assert.ok(Number.isInteger(part));
}

function checkReceipt(receipt: Q.Receipt | undefined): void {
  assert.ok(receipt !== undefined);
  const { coordinator, needed, answered, replicas, shadowedBy } = receipt;
  assert.ok(coordinator !== '' && needed >= 1 && answered >= needed);
  assert.equal(shadowedBy, undefined);
  const results = new Set<Q.ReplicaOutcome['result']>([
    'ok',
    'repaired',
    'refused',
    'failed',
    'unreachable',
    'pending',
    'not-asked',
  ]);
  for (const { node, result, version, reason } of replicas) {
    assert.ok(node !== '' && results.has(result));
    if (version !== undefined) checkVersion(version);
    assert.ok(reason === undefined || reason !== '');
  }
}

export async function readsAndWrites(kv: Kv): Promise<void> {
  const key: Q.Key = 'released/key';
  const written: Q.Written = await kv.put(key, 'one', put);
  checkVersion(written.version);
  checkReceipt(written.receipt);
  assert.equal(written.shadowedBy, undefined);
  assert.equal(written.requestId, undefined);
  assert.equal(written.expiresAtMs, written.version.wallMs + HOUR_MS);
  assert.equal(await kv.get(Buffer.from('released/key'), read), 'one');

  const entry: Q.Entry<string> | undefined = await kv.getEntry(key, {
    ...read,
    minVersion: written.version,
  });
  assert.ok(entry !== undefined);
  assert.equal(entry.keyText, key);
  assert.deepEqual(Buffer.from(entry.key), Buffer.from('released/key'));
  assert.equal(entry.value, 'one');
  assert.equal(compareVersions(entry.version, written.version), 0);
  assert.equal(entry.expiresAtMs, written.expiresAtMs);
  checkReceipt(entry.receipt);

  // The same write again applies once; an older one loses.
  await kv.put(key, 'one', { version: written.version, ttlMs: HOUR_MS });
  const newer = await kv.put(key, 'two', { expiresAtMs: Date.now() + HOUR_MS });
  const late = await kv.put(key, 'one', { version: written.version, ttlMs: HOUR_MS });
  assert.ok(late.shadowedBy !== undefined && compareVersions(late.shadowedBy, newer.version) === 0);
  assert.equal(
    formatVersion(parseVersion(formatVersion(newer.version)) as Q.Version),
    formatVersion(newer.version),
  );

  for (const consistency of CONSISTENCY_LEVELS) {
    assert.ok(isConsistency(consistency));
    const level: Q.Consistency = consistency;
    const zone = kv.cluster().members[0]?.zone ?? '';
    await kv.put(`released/level/${level}`, level, { consistency: level, zone });
    await kv.get(`released/level/${level}`, { consistency: level, zone });
    // A QUORUM read may miss what has been acknowledged by one replica.
    assert.equal(await kv.get(`released/level/${level}`, { consistency: 'ALL' }), level);
  }
  await kv.putMany(
    [
      ['released/many/1', 'a'],
      ['released/many/2', 'b'],
    ],
    put,
  );
  const many = await kv.getMany(['released/many/2', 'released/many/3'], read);
  assert.deepEqual(many, ['b', undefined]);
  checkReceipt((await kv.delete('released/many/1', write)).receipt);
  assert.equal(await kv.get('released/many/1'), undefined);
}

export async function batches(kv: Kv): Promise<void> {
  const { version } = await kv.put('released/batch/0', 'zero');
  const operations: Q.BatchOperation<string>[] = [
    { type: 'put', key: 'released/batch/1', value: 'one', ttlMs: HOUR_MS },
    { type: 'put', key: 'released/batch/2', value: 'two', expiresAtMs: Date.now() + HOUR_MS },
    { type: 'put', key: 'released/batch/0', value: 'zero', version },
    { type: 'get', key: 'released/batch/0' },
    { type: 'delete', key: 'released/batch/3' },
    { type: 'get', key: '' },
  ];
  const options: Q.BatchOptions = {
    consistency: 'ALL',
    zone: 'z1',
    timeoutMs: 10_000,
    signal,
    receipt: true,
  };
  const results: Q.BatchResult<string>[] = await kv.batch(operations, options);
  const told = results.map((result) => {
    if (!result.ok) return result.error.code;
    if (result.type === 'get') return result.entry?.value;
    checkReceipt(result.written.receipt);
    return result.type;
  });
  assert.deepEqual(told, ['put', 'put', 'put', 'zero', 'delete', 'INVALID_ARGUMENT']);
}

export async function scans(kv: Kv): Promise<void> {
  const numbered = kv.namespace('released/scan/');
  await numbered.putMany(
    Array.from({ length: 20 }, (_, i) => [String(i).padStart(2, '0'), `v${i}`]),
  );
  const options: Q.ScanOptions = {
    consistency: 'QUORUM',
    zone: 'z1',
    timeoutMs: 10_000,
    signal,
    gte: '05',
    lt: '15',
    reverse: true,
    limit: 3,
    pageSize: 2,
  };
  const found: (string | undefined)[] = [];
  for await (const { keyText, value } of numbered.scan(options)) found.push(keyText, value);
  assert.deepEqual(found, ['14', 'v14', '13', 'v13', '12', 'v12']);
  const keys: string[] = [];
  for await (const { keyText, value } of numbered.scan({ prefix: '1', keysOnly: true })) {
    assert.equal(value, undefined);
    keys.push(keyText);
  }
  assert.equal(keys.length, 10);
  for await (const { value } of numbered.scan({ keysOnly: false, limit: 1 }))
    assert.equal(value, 'v0');
}

export async function scansAfterKeys(kv: Kv): Promise<void> {
  await kv.putMany(['p/1', 'p/2', 'p/3'].map((key) => [key, key]));
  const keysOf = async (options: Q.ScanOptions) =>
    (await all(kv.scan({ prefix: 'p/', ...options }))).map(({ keyText }) => keyText);
  assert.deepEqual(await keysOf({ after: 'p/1' }), ['p/2', 'p/3']);
  assert.deepEqual(await keysOf({ after: 'p/2', reverse: true }), ['p/1']);
}

export async function conditionalWrites(kv: Kv): Promise<void> {
  const key = `released/cas/${Date.now()}`;
  const first = await kv.put(key, 'a', { consistency: 'LINEARIZABLE' });
  assert.ok(first.requestId !== undefined);
  const outcome: Q.RequestOutcome = await kv.outcome(first.requestId, {
    timeoutMs: 10_000,
    signal,
  });
  assert.ok(outcome.result === 'applied' && compareVersions(outcome.version, first.version) === 0);

  const expect: Q.Expect<string> = { version: first.version };
  const options: Q.CasOptions<string> = {
    expect,
    ttlMs: HOUR_MS,
    timeoutMs: 10_000,
    signal,
    receipt: true,
  };
  const won: Q.CasResult<string> = await kv.cas(key, options, 'b');
  assert.ok(won.swapped);
  checkVersion(won.version);
  assert.equal(typeof won.expiresAtMs, 'number');
  assert.ok(won.receipt !== undefined && won.requestId !== '');
  const lost = await kv.cas(key, { expect: 'absent' }, 'c');
  assert.ok(!lost.swapped && lost.found?.value === 'b');
  const what = await kv.outcome(lost.requestId);
  assert.ok(what.result === 'lost' && what.version !== undefined);
  assert.ok((await kv.cas(key, { expect: { value: 'b' } }, DELETE)).swapped);
  assert.equal(await kv.get(key, { consistency: 'LINEARIZABLE' }), undefined);

  const patience: Q.AtomicOptions = { timeoutMs: 10_000, signal, ttlMs: HOUR_MS };
  const updated: Q.Updated<string> = await kv.atomic(key, (now = '') => `${now}x`, patience);
  assert.ok(updated.changed && updated.value === 'x' && updated.version !== undefined);
  assert.ok(!(await kv.atomic(key, (now) => now)).changed);

  const counter: Q.Counter = kv.counter(`${key}/count`);
  assert.equal(await counter.add(), 1);
  assert.equal(await counter.add(4, { timeoutMs: 10_000, signal }), 5);
  assert.equal(await counter.get({ timeoutMs: 10_000, signal }), 5);
}

export async function keysAndPrefixes(kv: Kv): Promise<void> {
  await kv.putMany(['p/1', 'p/2', 'p/3'].map((key) => [key, 'x']));
  const touch: Q.TouchOptions = { ...within, ttlMs: HOUR_MS };
  assert.deepEqual([await kv.touch('p/1', touch), await kv.touch('p/0', touch)], [true, false]);
  await kv.atomic('p/1', () => 'y', { keepTtl: true });
  assert.equal(typeof (await kv.getEntry('p/1'))?.expiresAtMs, 'number');
  assert.equal(await kv.counter('visits').add(1, lifetime), 1);

  const steps: Q.PrefixProgress[] = [];
  const options: Q.PrefixOptions = { ...within, consistency: 'QUORUM', zone: 'z1', pageSize: 2 };
  assert.equal(await kv.count('p/', { ...options, onProgress: (step) => steps.push(step) }), 3);
  assert.ok(steps[0]?.count === 2 && steps[0].after !== '');
  assert.equal(await kv.count('p/', { from: steps[0] }), 3);
  assert.equal(await kv.deletePrefix('p/', options), 3);

  const name = `tried-${Date.now()}`;
  const lock = await kv.tryLock(name, { ttlMs: 30_000, as: 'the tester', signal });
  assert.equal(await kv.tryLock(name), undefined);
  assert.ok(await lock?.release());
}

export async function sessions(kv: Kv): Promise<void> {
  const first: Q.KvSession<string> = kv.session();
  await first.put('session', 'mine', lifetime);
  const options: Q.SessionOptions = { token: await first.token(), maxStaleMs: 1_000 };
  const reading: Q.SessionReadOptions = { ...within, zone: 'z1', receipt: true, maxStaleMs: 1_000 };
  const second = kv.session(options);
  assert.equal((await second.getEntry('session', reading))?.value, 'mine');
  await second.delete('session', within);
  assert.equal(await kv.session(await second.token()).get('session'), undefined);
}

export async function callsInOrder(kv: Kv): Promise<void> {
  const calls = [kv.put('order', 'first'), kv.put('order', 'last'), kv.get('order')];
  assert.equal((await Promise.all(calls)).at(-1), 'last');
}
