// Tests the SDK's side of LINEARIZABLE requests against fake nodes, in virtual time. A write is
// *forgotten* if its key's deduplication table can no longer tell whether it took effect. The nodes
// then refuse the write with REFUSED, as they do if its version is too low.
//
// A `script` says how the next calls are treated, one entry per call, and a node's `behavior`
// applies after that. A call that hangs gets no response, but takes effect if `stores` is set.
// `cluster.sent` lists the calls, and `cluster.records` has the stored records by key, in
// hexadecimal. `runUntilResolved` advances the time until a promise resolves, and `runUntilSettled`
// returns the promise's value or error.
//
// The `outcome` of a failure is `none` if the request certainly had no effect, and otherwise
// `unknown`. `kv.outcome` then tells whether the request was `applied`, `lost` its compare-and-set,
// will `never` take effect, or is `forgotten`. A request id has the form VERSION@KEY.

import { describe, expect, test } from 'vitest';
import type { KvError } from '../../../src/core/errors.js';
import { decodeRecord, encodeRecord, versionOf } from '../../../src/core/records/record.js';
import { compareVersions, formatVersion, type Version } from '../../../src/core/records/version.js';
import { FakeCluster, type Behavior } from './fake-cluster.js';
import { runUntilSettled, runUntilResolved } from './run-until.js';
import { DELETE } from '../../../src/index.js';

const LINEARIZABLE = { consistency: 'LINEARIZABLE' } as const;
const STORE_AND_HANG: Behavior = { kind: 'hang', stores: true };
const HANG: Behavior = { kind: 'hang', stores: false };
/** More writes than a deduplication table lists (`MAX_DEDUP_ENTRIES`). */
const WRITES_TO_EVICT = 140;

describe('a LINEARIZABLE write', () => {
  test('returns the version at which it took effect, which is above the version that it was sent with', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const put = await runUntilResolved(
      cluster,
      kv.put('k', 'v', { ...LINEARIZABLE, ttlMs: 1_000 }),
    );
    const stamp = versionOf(cluster.sent[0]?.record as Uint8Array);
    expect(compareVersions(put.version, stamp)).toBeGreaterThan(0);
    expect(put).toMatchObject({
      requestId: `${formatVersion(stamp)}@k`,
      expiresAtMs: stamp.wallMs + 1_000,
    });
    const entry = await runUntilResolved(cluster, kv.getEntry('k', LINEARIZABLE));
    expect(entry).toMatchObject({ value: 'v', version: put.version });
    const deleted = await runUntilResolved(cluster, kv.delete('k', LINEARIZABLE));
    expect(compareVersions(deleted.version, put.version)).toBeGreaterThan(0);
    expect(await runUntilResolved(cluster, kv.get('k', LINEARIZABLE))).toBeUndefined();
  });

  test('is sent again with a higher version if the key has a newer version', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const version = {
      wallMs: cluster.time.clock.wallMs() + 400,
      logical: 7,
      writerHi: 1,
      writerLo: 1,
    };
    const ahead = { version, tombstone: false, value: Buffer.from('ahead') };
    cluster.records.set(Buffer.from('k').toString('hex'), encodeRecord(Buffer.from('k'), ahead));
    const put = await runUntilResolved(cluster, kv.put('k', 'v', LINEARIZABLE));
    expect(compareVersions(put.version, version)).toBeGreaterThan(0);
    expect(cluster.sent).toHaveLength(2);
  });

  test('is sent to the same coordinator again if it is refused as forgotten', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    cluster.script = [{ kind: 'refuse', code: 'REFUSED', outcome: 'none' }];
    await runUntilResolved(cluster, kv.put('k', 'v', LINEARIZABLE));
    const [first, second] = cluster.sent;
    expect([cluster.sent.length, second?.node]).toEqual([2, first?.node]);
  });

  test('gets no new version after a refusal if an earlier attempt may have taken effect', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    cluster.script = [
      { kind: 'refuse', code: 'TIMED_OUT', outcome: 'unknown' },
      { kind: 'refuse', code: 'REFUSED', outcome: 'none' },
    ];
    const error = await runUntilSettled(cluster, kv.put('k', 'v', LINEARIZABLE));
    expect(error).toMatchObject({ code: 'REFUSED', outcome: 'unknown' });
    const stamps = new Set(cluster.sent.map(({ record }) => formatVersion(versionOf(record))));
    expect([...stamps]).toEqual([(error as KvError).requestId?.replace('@k', '')]);
  });

  test('has a requestId in its error, and never takes effect once its outcome was asked for', async () => {
    const cluster = new FakeCluster();
    const kv = (await cluster.connect()).namespace('app/');
    for (const node of cluster.nodes) node.behavior = HANG;
    const error = await runUntilSettled(cluster, kv.put('k', 'v', LINEARIZABLE));
    const { requestId = '', version, outcome } = error as KvError;
    expect({ requestId, outcome }).toEqual({
      requestId: `${version && formatVersion(version)}@app/k`,
      outcome: 'unknown',
    });
    for (const node of cluster.nodes) node.behavior = { kind: 'serve' };
    expect(await runUntilResolved(cluster, kv.outcome(requestId))).toEqual({ result: 'never' });
    const again = kv.put('k', 'v', { ...LINEARIZABLE, ...(version && { version }) });
    expect(await runUntilSettled(cluster, again)).toMatchObject({
      code: 'REFUSED',
      outcome: 'none',
    });
    expect(await runUntilResolved(cluster, kv.get('k'))).toBeUndefined();
  });

  test('that took effect without a response is reported as applied, and so is a plain write until it is replaced', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    for (const node of cluster.nodes) node.behavior = STORE_AND_HANG;
    const error = await runUntilSettled(cluster, kv.cas('k', { expect: 'absent' }, 'v'));
    for (const node of cluster.nodes) node.behavior = { kind: 'serve' };
    const { requestId = '' } = error as KvError;
    const applied = await runUntilResolved(cluster, kv.outcome(requestId));
    const entry = await runUntilResolved(cluster, kv.getEntry('k', LINEARIZABLE));
    expect(applied).toEqual({ result: 'applied', version: entry?.version });
    const plain = await runUntilResolved(cluster, kv.put('p', 'v'));
    const ask = () => runUntilResolved(cluster, kv.outcome(`${formatVersion(plain.version)}@p`));
    expect(await ask()).toEqual({ result: 'applied', version: plain.version });
    await runUntilResolved(cluster, kv.put('p', 'other'));
    expect(await ask()).toEqual({ result: 'forgotten' });
  });
});

describe('a write that is sent again with its version', () => {
  test('has the outcome `unknown`, and not `none`, if it is forgotten', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const other = await cluster.connect();
    const writes: readonly ((options?: object) => Promise<unknown>)[] = [
      (options = {}) => kv.put('k', 'v', { ...LINEARIZABLE, ...options }),
      (options = {}) => kv.cas('k', { expect: 'absent', ...options }, 'v'),
    ];
    const waysToForget: readonly (() => Promise<unknown>)[] = [
      () => other.put('k', 'plain'),
      async () => {
        for (let i = 0; i < WRITES_TO_EVICT; i++) await other.put('k', `${i}`, LINEARIZABLE);
        // The key remembers each writer's last request, so the same writer must make another.
        await kv.put('k', 'later', LINEARIZABLE);
      },
    ];
    for (const write of writes) {
      for (const forget of waysToForget) {
        await runUntilResolved(cluster, kv.delete('k', LINEARIZABLE));
        for (const node of cluster.nodes) node.behavior = STORE_AND_HANG;
        const retryOptions = versionForRetry(await runUntilSettled(cluster, write()));
        for (const node of cluster.nodes) node.behavior = { kind: 'serve' };
        expect(await runUntilResolved(cluster, kv.get('k'))).toBe('v');
        await runUntilResolved(cluster, forget());
        const again = await runUntilSettled(cluster, write(retryOptions));
        expect(again).toMatchObject({ code: 'REFUSED', outcome: 'unknown', ...retryOptions });
      }
    }
  });

  test('at LINEARIZABLE succeeds with that version if it took effect as a plain write', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const { version } = await runUntilResolved(cluster, kv.put('k', 'v'));
    const again = kv.put('k', 'v', { ...LINEARIZABLE, version });
    expect(await runUntilResolved(cluster, again)).toMatchObject({ version });
  });

  test('has an unknown outcome, even if it was not sent this time', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const { version } = await runUntilResolved(cluster, kv.put('k', 'v'));
    const signal = AbortSignal.abort();
    const unknown = { outcome: 'unknown', version };
    expect(await runUntilSettled(cluster, kv.put('k', 'v', { version, signal }))).toMatchObject({
      code: 'CANCELLED',
      ...unknown,
    });
    await runUntilResolved(cluster, kv.close());
    expect(await runUntilSettled(cluster, kv.put('k', 'v', { version }))).toMatchObject(unknown);
  });
});

describe('a compare-and-set', () => {
  test('writes if the version, value or absence is as expected, and else returns what it found', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const cas = (options: Parameters<typeof kv.cas>[1], next?: string) =>
      runUntilResolved(cluster, kv.cas('k', options, next ?? DELETE));
    const first = await cas({ expect: 'absent' }, 'a');
    expect(first).toMatchObject({ swapped: true });
    const lost = await cas({ expect: 'absent' }, 'b');
    expect(lost).toMatchObject({ swapped: false, found: { value: 'a', keyText: 'k' } });
    if (first.swapped === lost.swapped || !first.swapped)
      throw new Error('only the first may swap');
    expect(lost).toMatchObject({ found: { version: first.version } });
    expect(await cas({ expect: { value: 'x' } }, 'b')).toMatchObject({ swapped: false });
    expect(await cas({ expect: { value: 'a' } }, 'b')).toMatchObject({ swapped: true });
    const { version } = first;
    expect(await cas({ expect: { version } }, 'c')).toMatchObject({ found: { value: 'b' } });
    // Without a new value, a compare-and-set deletes the key.
    expect(await cas({ expect: { value: 'b' } })).toMatchObject({ swapped: true });
    expect(await cas({ expect: { version } })).toMatchObject({ swapped: false, found: undefined });
    const outcome = await runUntilResolved(cluster, kv.outcome(lost.requestId));
    expect(outcome).toEqual({ result: 'lost', version });
  });

  test('that is sent again returns the result of the first attempt', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    cluster.script = [STORE_AND_HANG];
    const result = await runUntilResolved(cluster, kv.cas('k', { expect: 'absent' }, 'v'));
    expect(result).toMatchObject({ swapped: true });
    expect(cluster.sent).toHaveLength(2);
  });

  test.each([
    [{}, 'expect'],
    [{ expect: {} }, 'expect'],
    [{ expect: { version: 'x' } }, 'expect.version'],
    [{ expect: { value: 'a', version: {} } }, 'expect'],
    [{ expect: 'absent', consistency: 'ALL' }, 'consistency'],
    [{ expect: '3' }, 'expect'],
  ])('with the options %j is refused, with an error that names %s', async (options, field) => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const cas = kv.cas('k', options as Parameters<typeof kv.cas>[1], 'v');
    const error = await runUntilSettled(cluster, cas);
    expect(error).toMatchObject({ code: 'INVALID_ARGUMENT' });
    expect((error as KvError).message).toContain(`${field}: `);
    expect(cluster.sent).toEqual([]);
  });
});

describe('calls of atomic', () => {
  test('write nothing if the value stays the same, and pass on what the function throws', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const same = await runUntilResolved(
      cluster,
      kv.atomic('k', (value) => value),
    );
    expect(same).toEqual({ value: undefined, version: undefined, changed: false });
    const fault = new RangeError('mine');
    const thrown = kv.atomic('k', () => {
      throw fault;
    });
    thrown.catch(() => undefined);
    await cluster.time.advance(50);
    await expect(thrown).rejects.toBe(fault);
    expect(cluster.sent.every(({ kind }) => kind === 'get')).toBe(true);
  });

  test('time out if other clients are always faster', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    let times = 0;
    const update = (): string => {
      // Another client writes between the read of the key and the compare-and-set.
      const value = `other ${times++}`;
      const version = {
        wallMs: cluster.time.clock.wallMs() + times,
        logical: 0,
        writerHi: 1,
        writerLo: 1,
      };
      const record = encodeRecord(Buffer.from('k'), {
        version,
        tombstone: false,
        value: Buffer.from(value),
      });
      cluster.records.set(Buffer.from('k').toString('hex'), record);
      return 'mine';
    };
    const error = await runUntilSettled(cluster, kv.atomic('k', update, { timeoutMs: 500 }));
    expect(error).toMatchObject({ code: 'TIMED_OUT' });
    const held = decodeRecord(cluster.records.values().next().value as Uint8Array);
    expect(Buffer.from(held?.value ?? []).toString()).toMatch(/^other/);
  });
});

/** The version with which a write of unknown outcome can be sent again. */
function versionForRetry(error: unknown): { readonly version: Version } {
  const { outcome, version } = error as KvError;
  if (outcome !== 'unknown' || version === undefined) throw new Error('its outcome is known');
  return { version };
}
