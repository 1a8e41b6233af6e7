// The unary client against a real gRPC server, whose coordinator is a fake. `version(n)` is a
// version with the time n.
//
// The fake keeps records in a map, and its own stamps start at the time 1,000. It leaves calls
// unanswered while `hold` is set, and fails them while `failure` is set. An error's outcome is
// `none` if the request had no effect, and otherwise `unknown`.

import { once } from 'node:events';
import { credentials, makeClientConstructor } from '@grpc/grpc-js';
import { service as healthService } from 'grpc-health-check';
import { afterAll, beforeAll, beforeEach, describe, expect, test } from 'vitest';
import { KvError } from '../../../src/core/errors.js';
import { MAX_TTL_MS } from '../../../src/core/limits.js';
import {
  encodeRecord,
  expiryOf,
  extendedHeaderOf,
  HEADER_BYTES,
  versionOf,
} from '../../../src/core/records/record.js';
import type { NodeRepairs } from '../../../src/wire/server/cluster-service.js';
import { formatRequestId } from '../../../src/core/paxos/request-id.js';
import { compareVersions, encodeVersion, type Version } from '../../../src/core/records/version.js';
import { InjectedFaults } from '../../../src/wire/links/link-faults.js';
import type {
  DifferenceReport,
  PeerRepairReport,
  RepairProgressReport,
  VerifySummaryReport,
} from '../../../src/wire/messages/reports.js';
import { openUnaryClient, type UnaryClient } from '../../../src/wire/client/unary-client.js';
import {
  refusedWith,
  recordOf,
  startFakeNode,
  STATUS,
  text,
  until,
  version,
  welcomeOf,
  type FakeNode,
} from '../../support/fake-node.js';

let node: FakeNode;
let client: UnaryClient;
const faults = new InjectedFaults();

beforeAll(async () => {
  node = await startFakeNode({ faults });
  client = openUnaryClient(node.endpoint, { timeoutMs: 40_000 });
});

afterAll(async () => {
  client.close();
  await node.server.close(1_000);
});

beforeEach(() => {
  node.coordinator.hold = false;
  node.coordinator.records.clear();
});

async function failureOf(promise: Promise<unknown>): Promise<KvError> {
  const error = await promise.then(
    () => undefined,
    (thrown: unknown) => thrown,
  );
  expect(error).toBeInstanceOf(KvError);
  return error as KvError;
}

describe('the unary calls of Kv', () => {
  test('a put without a version gets one from the coordinator', async () => {
    const written = await client.put(text('k'), text('v'), { receipt: true });
    expect(written.version?.wallMs).toBeGreaterThanOrEqual(1_000);
    expect(written.receipt).toEqual({
      coordinator: 'n1',
      needed: 2,
      answered: 2,
      replicas: [],
    });
    const entry = await client.get(text('k'));
    expect(entry).toEqual({
      found: true,
      value: Buffer.from('v'),
      version: written.version,
    });
  });

  test('compare-and-sets are puts and deletes that expect something, and say what they found', async () => {
    // The version of a LINEARIZABLE write is its request id, so a repeat gets the first result.
    const at = { consistency: 'LINEARIZABLE', version: version(1_100) } as const;
    const first = await client.put(text('cas'), text('a'), { ...at, expect: { kind: 'absent' } });
    expect(first).toMatchObject({ requestId: version(1_100) });
    const changed = first.version as Version;
    expect(compareVersions(changed, version(1_100))).toBeGreaterThan(0);
    expect(await client.put(text('cas'), text('a'), at)).toEqual(first);
    const lost = await client.delete(text('cas'), {
      consistency: 'LINEARIZABLE',
      expect: { kind: 'value', value: text('b') },
    });
    expect(lost).toMatchObject({ found: { found: true, value: Buffer.from('a') } });
    expect(lost).not.toHaveProperty('version');
    // 'lost' means that a compare-and-set did not match. 'never' means that the request has not
    // arrived, and will be refused if it does.
    const asked = (id?: Version) => client.outcome(text('cas'), id as Version);
    expect(await asked(first.requestId)).toEqual({ result: 'applied', version: changed });
    expect(await asked(lost.requestId)).toEqual({ result: 'lost', version: changed });
    expect(await asked(version(5_000))).toEqual({ result: 'never' });
    const never = client.put(text('cas'), text('c'), { ...at, version: version(5_000) });
    expect(await failureOf(never)).toMatchObject({ code: 'REFUSED', outcome: 'none' });
    expect(await asked(version(1))).toEqual({ result: 'never' });
    await client.delete(text('cas'), {
      consistency: 'LINEARIZABLE',
      expect: { kind: 'version', version: changed },
    });
    const gone = await client.get(text('cas'), { consistency: 'LINEARIZABLE' });
    expect(gone.found).toBe(false);
  });

  test('a LINEARIZABLE write of unknown outcome has a request id in its error', async () => {
    node.coordinator.failure = refusedWith('NO_QUORUM', 'too few', 'unknown');
    const at = { consistency: 'LINEARIZABLE', version: version(1_100) } as const;
    const error = await failureOf(client.put(text('a b'), text('v'), at));
    node.coordinator.failure = undefined;
    const requestId = formatRequestId({ key: text('a b'), version: version(1_100) });
    expect(error).toMatchObject({ code: 'NO_QUORUM', outcome: 'unknown', requestId });
  });

  test('a write that comes with a version has an unknown outcome whenever it fails', async () => {
    // Such a write may be a retry of one that took effect. This first one has expired already.
    const late = { version: version(Date.now() - 2_000) };
    const over = client.put(text('k'), text('v'), { ...late, ttlMs: 1_000 });
    expect(await failureOf(over)).toMatchObject({ code: 'INVALID_ARGUMENT', outcome: 'unknown' });
    node.coordinator.failure = refusedWith('CLOCK_DRIFT', 'too old', 'none');
    const [withVersion, withoutVersion] = [
      client.put(text('k'), text('v'), late),
      client.put(text('k'), text('v')),
    ];
    const errors = await Promise.all([failureOf(withVersion), failureOf(withoutVersion)]);
    const [inBatch] = await client.batch([
      { kind: 'put', key: text('k'), value: text('v'), ...late },
    ]);
    node.coordinator.failure = undefined;
    expect([...errors, inBatch].map((error) => error?.outcome)).toEqual([
      'unknown',
      'none',
      'unknown',
    ]);
  });

  test("a put keeps the caller's version, and names a newer one that shadows it", async () => {
    await client.put(text('k'), text('new'), { version: version(500) });
    const lost = await client.put(text('k'), text('old'), { version: version(499) });
    expect(lost).toEqual({ version: version(499), shadowedBy: version(500) });
  });

  test('a get returns the version of a deleted key', async () => {
    await client.put(text('k'), text('v'), { version: version(1) });
    await client.delete(text('k'), { version: version(2) });
    expect(await client.get(text('k'))).toEqual({
      found: false,
      value: Buffer.alloc(0),
      version: version(2),
    });
    expect(await client.get(text('never'))).toEqual({ found: false, value: Buffer.alloc(0) });
  });

  test('a ttl counts from the version, whoever chose it', async () => {
    const written = await client.put(text('k'), text('v'), { ttlMs: 250 });
    const expiresAtMs = (written.version?.wallMs ?? 0) + 250;
    expect(await client.get(text('k'))).toMatchObject({ found: true, expiresAtMs });
    const stamp = version(Date.now());
    await client.put(text('k'), text('v'), { version: stamp, ttlMs: MAX_TTL_MS });
    const record = node.coordinator.executed.at(-1)?.record as Uint8Array;
    expect(expiryOf(record)).toBe(stamp.wallMs + MAX_TTL_MS);
    const [put, got] = await client.batch([
      { kind: 'put', key: text('b'), value: text('v'), ttlMs: 60_000 },
      { kind: 'get', key: text('k') },
    ]);
    expect(put?.code).toBeUndefined();
    expect(got?.expiresAtMs).toBe(stamp.wallMs + MAX_TTL_MS);
    const inBatch = node.coordinator.records.get('b') as Uint8Array;
    expect(expiryOf(inBatch)).toBe(versionOf(inBatch).wallMs + 60_000);
  });

  test('a ttl is refused if it is out of bounds, has passed already, or is not for a put', async () => {
    const put = (ttlMs: number, wallMs?: number): Promise<KvError> =>
      failureOf(
        client.put(text('k'), text('v'), {
          ttlMs,
          ...(wallMs === undefined ? {} : { version: version(wallMs) }),
        }),
      );
    expect(await put(MAX_TTL_MS + 1)).toMatchObject({
      code: 'INVALID_ARGUMENT',
      message: 'ttl_ms: 315360000001, the limit is 315360000000',
      outcome: 'none',
    });
    expect((await put(1_000, Date.now() - 2_000)).message).toMatch(
      /^ttl_ms: 1000, counted from its version the value expired \d+ ms ago$/,
    );
    const [deleted] = await client.batch([{ kind: 'delete', key: text('k'), ttlMs: 1 }]);
    expect(deleted).toMatchObject({ code: 'INVALID_ARGUMENT', outcome: 'none' });
    expect(deleted?.message).toBe('ttl_ms: is only for puts');
  });

  test('minVersion is sent, and STALE becomes a KvError', async () => {
    await client.put(text('k'), text('v'), { version: version(5) });
    await client.get(text('k'), { minVersion: version(5) });
    const error = await failureOf(client.get(text('k'), { minVersion: version(6) }));
    expect(error).toMatchObject({ code: 'STALE', outcome: 'none', retryable: true, node: 'n1' });
  });

  test('a failure keeps its code, outcome, message, node and receipt', async () => {
    node.coordinator.hold = true;
    const failing = failureOf(client.put(text('k'), text('v')));
    await until(() => node.coordinator.held.length > 0);
    const receipt = {
      coordinator: 'n1',
      needed: 2,
      answered: 1,
      replicas: [
        { node: 'n1', result: 'ok' as const, version: version(3) },
        { node: 'n2', result: 'failed' as const, reason: 'broken – ünicode' },
      ],
      shadowedBy: version(9),
    };
    node.coordinator.held.splice(0)[0]?.onResponse({
      ...refusedWith('NO_QUORUM', 'QUORUM needs 2 of 2 – ünicode', 'unknown'),
      receipt,
    });
    const error = await failing;
    expect(error.code).toBe('NO_QUORUM');
    expect(error.outcome).toBe('unknown');
    expect(error.message).toBe('QUORUM needs 2 of 2 – ünicode');
    expect(error.node).toBe('n1');
    expect(error.receipt).toEqual(receipt);
  });

  test('a refusal by the coordinator reaches the caller with its code', async () => {
    node.coordinator.failure = refusedWith('NOT_SUPPORTED', 'not here');
    const error = await failureOf(client.get(text('k')));
    node.coordinator.failure = undefined;
    expect(error.code).toBe('NOT_SUPPORTED');
  });

  test('bad input is refused with the field and the bound before it reaches the coordinator', async () => {
    const before = node.coordinator.executed.length;
    const big = new Uint8Array(1_048_577);
    const cases: [() => Promise<unknown>, RegExp][] = [
      [() => client.get(text('')), /^key: must not be empty/],
      [() => client.get(new Uint8Array(4_097)), /^key: 4097 bytes, the limit is 4096/],
      [() => client.put(text('k'), big), /^value: 1048577 bytes, the limit is 1048576/],
      [() => client.scan({ prefix: text('a'), gte: text('b') }), /^prefix: /],
      [() => client.scan({ limit: 10_001 }), /^limit: 10001, the limit is 10000/],
      [
        // The time of a version has 48 bits.
        () => client.put(text('k'), text('v'), { version: { ...version(1), wallMs: 2 ** 48 } }),
        /^version.wall_ms: /,
      ],
    ];
    for (const [attempt, message] of cases) {
      const error = await failureOf(attempt());
      expect(error.code).toBe('INVALID_ARGUMENT');
      expect(error.outcome).toBe('none');
      expect(error.message).toMatch(message);
    }
    expect(node.coordinator.executed.length).toBe(before);
  });

  test('a caller that goes away cancels its operation', async () => {
    node.coordinator.hold = true;
    const before = node.coordinator.cancelled.length;
    const impatient = openUnaryClient(node.endpoint, { timeoutMs: 1_000 });
    const error = await failureOf(impatient.put(text('k'), text('v')));
    expect(error).toMatchObject({ code: 'TIMED_OUT', outcome: 'unknown' });
    await until(() => node.coordinator.cancelled.length > before);
    impatient.close();
  });

  test('a caller that goes away ends its batch: no more items are started', async () => {
    node.coordinator.hold = true;
    const before = node.coordinator.executed.length;
    const impatient = openUnaryClient(node.endpoint, { timeoutMs: 300 });
    const items = Array.from({ length: 2_000 }, (_, i) => ({
      kind: 'put' as const,
      key: text(`k${i}`),
      value: text('v'),
    }));
    const error = await failureOf(impatient.batch(items));
    expect(error).toMatchObject({ code: 'TIMED_OUT', outcome: 'unknown' });
    await until(() => node.coordinator.held.length === 0);
    node.coordinator.hold = false;
    const begun = node.coordinator.executed.length - before;
    // A batch runs 256 of its 2,000 items at a time.
    expect(begun).toBeLessThan(1_000);
    await client.get(text('k'));
    expect(node.coordinator.executed.length - before).toBeLessThanOrEqual(begun + 1);
    impatient.close();
  });

  test('a long message is cut safely, even within a character', async () => {
    const { coordinator } = node;
    const answerOf = coordinator.answerOf.bind(coordinator);
    // The padding shifts the cut by one UTF-16 unit, so that one of the two cuts splits an emoji.
    for (const padding of ['', '.']) {
      coordinator.answerOf = () => refusedWith('NO_QUORUM', padding + '😀'.repeat(2_000));
      const error = await failureOf(client.get(text('k')));
      expect(error).toMatchObject({
        code: 'NO_QUORUM',
        message: expect.stringMatching(/^\.?(😀)+\uFFFD?$/u),
      });
    }
    coordinator.answerOf = answerOf;
  });

  test('an unexpected error has an unknown outcome', async () => {
    const { coordinator } = node;
    const execute = coordinator.execute.bind(coordinator);
    coordinator.execute = () => {
      throw new Error('a defect');
    };
    const error = await failureOf(client.put(text('k'), text('v')));
    coordinator.execute = execute;
    expect(error).toMatchObject({ code: 'INTERNAL', outcome: 'unknown' });
  });

  test('every item of a batch has its own result, in order', async () => {
    const results = await client.batch([
      { kind: 'put', key: text('a'), value: text('1'), version: version(10) },
      { kind: 'put', key: text(''), value: text('1') },
      { kind: 'delete', key: text('b'), version: version(11) },
    ]);
    expect(results).toMatchObject([
      { code: undefined, version: version(10) },
      { code: 'INVALID_ARGUMENT', outcome: 'none' },
      { code: undefined, version: version(11) },
    ]);
    const read = await client.batch([
      { kind: 'get', key: text('a') },
      { kind: 'get', key: text('c') },
    ]);
    expect(read).toMatchObject([
      { found: true, value: Buffer.from('1'), version: version(10) },
      { found: false },
    ]);
  });

  test('a scan passes on its range and returns entries', async () => {
    node.coordinator.nextPage = {
      kind: 'page',
      entries: [{ key: text('p1'), record: recordOf('p1', 'v1', 4) }],
      token: text('next'),
    };
    const page = await client.scan({ prefix: text('p'), reverse: true, consistency: 'ALL' });
    expect(page).toEqual({
      entries: [{ key: Buffer.from('p1'), value: Buffer.from('v1'), version: version(4) }],
      token: Buffer.from('next'),
    });
    expect(node.coordinator.scans.at(-1)).toMatchObject({
      gte: Buffer.from('p'),
      lt: Uint8Array.from(Buffer.from('q')),
      reverse: true,
      limit: 1_000,
      level: 'ALL',
    });
    const fields = { version: version(4), tombstone: false, value: text('v') };
    const extendedHeader = extendedHeaderOf(
      encodeRecord(text('p1'), { ...fields, expiresAtMs: 90 }),
    );
    node.coordinator.nextPage = {
      kind: 'page',
      entries: [{ key: text('p1'), record: extendedHeader }],
      token: new Uint8Array(0),
    };
    expect((await client.scan({ keysOnly: true })).entries).toEqual([
      { key: Buffer.from('p1'), value: Buffer.alloc(0), version: version(4), expiresAtMs: 90 },
    ]);
    node.coordinator.nextPage = {
      kind: 'failure',
      code: 'NO_QUORUM',
      outcome: 'none',
      message: 'too few',
    };
    expect(await failureOf(client.scan())).toMatchObject({ code: 'NO_QUORUM', message: 'too few' });
  });
});

const DIFFERENCE: DifferenceReport = {
  partition: 3,
  key: Buffer.from('k'),
  replicas: [
    {
      node: 'n1',
      result: 'found',
      version: version(6),
      digest: '0011223344556677',
      recordBytes: 0,
      valueBytes: 0,
      tombstone: true,
      expired: false,
      hidden: false,
      reason: '',
    },
  ],
};
const SUMMARY: VerifySummaryReport = {
  partitions: 256,
  compared: 255,
  differingPartitions: 1,
  differing: 1,
  uncompared: [{ node: 'n2', reason: 'it is down' }],
  durationMs: 2.5,
};
const PROGRESS: RepairProgressReport = { peer: 'n2', partitions: 3, done: 1, copied: 4, bytes: 5 };
const REPAIR: PeerRepairReport = {
  peer: 'n2',
  complete: false,
  reason: 'it went away',
  partitions: 3,
  differing: 6,
  pulled: 3,
  pushed: 1,
  left: 1,
  bytes: 9,
  durationMs: 7.5,
};

/** Reports as many differing keys as the limit allows. */
const repairs: NodeRepairs = {
  checkDisk: () => Promise.resolve({ records: 0, misread: 0, misreadKeys: [] }),
  verify({ limit, onDifference }) {
    onDifference(DIFFERENCE);
    return Promise.resolve({ ...SUMMARY, differing: limit });
  },
  repair: () => Promise.resolve(),
  acceptLoss: () => Promise.resolve(),
  local: () => ({ node: 'n1', hintsOwed: [], rounds: [] }),
};

function failsToWrite(): Promise<never> {
  return Promise.reject(new KvError('STORE_FAILED', 'the disk is full'));
}

function neverEnding(): Promise<never> {
  return new Promise(() => {});
}

describe('the calls for operators', () => {
  test('describe, status and health return the state of the node', async () => {
    expect(await client.describe()).toEqual(welcomeOf());
    expect(await client.status()).toEqual(STATUS);
    expect(await client.health('quorate.v1.Kv')).toBe('SERVING');
    node.server.setServing('quorate.v1.Kv', false);
    expect(await client.health('quorate.v1.Kv')).toBe('NOT_SERVING');
    expect(await client.health('')).toBe('SERVING');
    node.server.setServing('quorate.v1.Kv', true);
  });

  test('watchers of the health check get each state once', async () => {
    const Health = makeClientConstructor(healthService, 'Health');
    const health = new Health(node.endpoint, credentials.createInsecure());
    const told: string[] = [];
    const watch = health.makeServerStreamRequest(
      '/grpc.health.v1.Health/Watch',
      healthService['Watch']?.requestSerialize as (request: object) => Buffer,
      healthService['Watch']?.responseDeserialize as (bytes: Buffer) => { readonly status: string },
      { service: 'quorate.v1.Kv' },
    );
    watch.on('data', ({ status }) => told.push(status));
    watch.on('error', () => {});
    await once(watch, 'data');
    for (const serving of [true, true, false, false, true]) {
      node.server.setServing('quorate.v1.Kv', serving);
    }
    while (told.length < 3) await once(watch, 'data');
    expect(told).toEqual(['SERVING', 'NOT_SERVING', 'SERVING']);
    watch.cancel();
    health.close();
  });

  test("explain shows every replica's copy, and who wins", async () => {
    const older = recordOf('k', 'old', 1);
    const newer = recordOf('k', 'newer', 2);
    node.coordinator.copies = [
      {
        node: 'n1',
        response: { kind: 'found', header: older.subarray(0, HEADER_BYTES), record: older },
      },
      {
        node: 'n2',
        response: { kind: 'found', header: newer.subarray(0, HEADER_BYTES), record: newer },
      },
      { node: 'n3', response: { kind: 'absent' } },
      { node: 'n4', response: { kind: 'unreachable', code: 'UNAVAILABLE', message: 'down' } },
    ];
    const report = await client.explain(text('k'));
    expect(report.winner).toBe('n2');
    expect(report.why).toMatch(/highest version/);
    expect(report.replicas).toMatchObject([
      { node: 'n1', result: 'found', version: version(1), valueBytes: 3 },
      { node: 'n2', result: 'found', version: version(2), valueBytes: 5 },
      { node: 'n3', result: 'absent' },
      { node: 'n4', result: 'unreachable', reason: 'UNAVAILABLE: down' },
    ]);
  });

  test.each([
    // The node waits at most four fifths of the client's timeout of a minute.
    { asked: 20_000, maxTimeoutMs: 20_000 },
    { asked: undefined, maxTimeoutMs: 48_000 },
    { asked: 90_000, maxTimeoutMs: 48_000 },
  ])(
    'explain waits at most $maxTimeoutMs ms for replicas if the requested wait is $asked',
    async ({ asked, maxTimeoutMs }) => {
      const patient = openUnaryClient(node.endpoint, { timeoutMs: 60_000 });
      await patient.explain(text('k'), asked);
      patient.close();
      expect(node.coordinator.explainWaitMs).toBeLessThanOrEqual(maxTimeoutMs);
      expect(node.coordinator.explainWaitMs).toBeGreaterThan(maxTimeoutMs / 2);
    },
  );

  test('explain with `local` shows what one node knows of a key', async () => {
    const local = {
      node: 'n1',
      hintsOwed: ['n2'],
      promised: version(5),
      committed: version(4),
      rounds: STATUS.repair.rounds,
    };
    const own = await startFakeNode({ repairs: { ...repairs, local: () => local } });
    const ownClient = openUnaryClient(own.endpoint, { timeoutMs: 40_000 });
    expect(await ownClient.explainLocal(text('k'))).toEqual(local);
    ownClient.close();
    await own.server.close(0);
  });

  test('verify reports each difference, and then a summary', async () => {
    const own = await startFakeNode({ repairs });
    const ownClient = openUnaryClient(own.endpoint, { timeoutMs: 40_000 });
    const found: DifferenceReport[] = [];
    const watch = {
      limit: 7,
      onProgress: () => {},
      onDifference: (difference: DifferenceReport) => void found.push(difference),
    };
    expect(await ownClient.verify(watch)).toEqual({ ...SUMMARY, differing: 7 });
    expect(found).toEqual([DIFFERENCE]);
    // A limit of 0 means the default of 100.
    expect(await ownClient.verify({ ...watch, limit: 0 })).toEqual({ ...SUMMARY, differing: 100 });
    expect(await failureOf(ownClient.verify({ ...watch, limit: 10_001 }))).toMatchObject({
      code: 'INVALID_ARGUMENT',
      message: 'limit: 10001, the limit is 10000',
    });
    ownClient.close();
    await own.server.close(0);
  });

  test('repair reports progress, and then the result for each peer', async () => {
    const told: unknown[] = [];
    const telling: NodeRepairs['repair'] = async ({ onProgress, onPeer }) => {
      onProgress(PROGRESS);
      await until(() => told.length > 0);
      onPeer(REPAIR);
    };
    const own = await startFakeNode({ repairs: { ...repairs, repair: telling } });
    const ownClient = openUnaryClient(own.endpoint, { timeoutMs: 40_000 });
    await ownClient.repair({
      onProgress(progress) {
        told.push(progress);
      },
      onPeer: (repair) => void told.push(repair),
    });
    expect(told).toEqual([PROGRESS, REPAIR]);
    ownClient.close();
    await own.server.close(0);
  });

  test('an error or a long silence ends the stream', async () => {
    const own = await startFakeNode({ repairs: { ...repairs, repair: failsToWrite } });
    const ownClient = openUnaryClient(own.endpoint, { timeoutMs: 40_000 });
    const watch = { onProgress: () => {}, onPeer: () => {} };
    expect(await failureOf(ownClient.repair(watch))).toMatchObject({
      code: 'STORE_FAILED',
      message: 'the disk is full',
      node: 'n1',
    });
    ownClient.close();
    await own.server.close(0);
    const mute = await startFakeNode({ repairs: { ...repairs, repair: neverEnding } });
    // The node reports progress every 250 ms.
    const impatient = openUnaryClient(mute.endpoint, { timeoutMs: 20 });
    expect(await failureOf(impatient.repair(watch))).toMatchObject({ code: 'TIMED_OUT' });
    impatient.close();
    await mute.server.close(0);
  });

  test('explain calls a tombstone hidden if the other replicas have committed its horizon', async () => {
    const tombstone = encodeRecord(text('k'), {
      version: version(5),
      tombstone: true,
      value: text(''),
    });
    const found = {
      kind: 'found',
      header: tombstone.subarray(0, HEADER_BYTES),
      record: tombstone,
    } as const;
    /**
     * Whether n1's tombstone is reported as hidden (dropped by tombstone GC) if the other replicas
     * lack the key and have these horizons.
     */
    const hiddenWith = async (...horizons: number[]): Promise<boolean | undefined> => {
      node.coordinator.copies = [
        { node: 'n1', response: found },
        ...horizons.map((wallMs, at) => ({
          node: `n${at + 2}`,
          response: { kind: 'absent', horizon: encodeVersion(version(wallMs)) } as const,
        })),
      ];
      return (await client.explain(text('k'))).replicas[0]?.hidden;
    };
    expect(await hiddenWith(5, 9)).toBe(true);
    expect(await hiddenWith(5, 4)).toBe(false);
    expect(await hiddenWith()).toBe(false);
  });

  test('faults are set, shown and cleared', async () => {
    const set = { dropTo: ['n2'], dropFrom: [], delayMs: 3, skewMs: -800 };
    expect(await client.setFaults(set)).toEqual(set);
    expect(await client.getFaults()).toEqual(set);
    expect(faults.describe()).toEqual([
      'sends nothing to n2',
      'delays by 3 ms',
      'clock skewed by -800 ms',
    ]);
    const error = await failureOf(client.setFaults({ ...set, dropTo: ['n9'] }));
    expect(error.message).toMatch(/^drop_to: "n9"/);
    await client.setFaults({ dropTo: [], dropFrom: [], delayMs: 0, skewMs: 0 });
    expect(faults.describe()).toEqual([]);
  });

  test('a node without --unsafe-faults refuses the calls for faults', async () => {
    const other = await startFakeNode();
    const otherClient = openUnaryClient(other.endpoint, { timeoutMs: 40_000 });
    expect(await failureOf(otherClient.getFaults())).toMatchObject({
      code: 'REFUSED',
      node: 'n1',
    });
    otherClient.close();
    await other.server.close(1_000);
  });

  test('a port in use is refused with its address', async () => {
    const error = await failureOf(startFakeNode({ listen: node.endpoint }));
    expect(error.code).toBe('UNAVAILABLE');
    expect(error.message).toBe(
      `cannot listen on ${node.endpoint}: the address is in use by another process`,
    );
  });

  test('an address of another machine is refused with what to give instead', async () => {
    // This address is reserved for documentation, so no machine has it.
    const error = await failureOf(startFakeNode({ listen: '192.0.2.1:7101' }));
    expect(error.message).toBe(
      'cannot listen on 192.0.2.1:7101: the address does not belong to this machine',
    );
    expect(error.advice).toContain('[::]:PORT');
  });

  test('a node that is not there is UNAVAILABLE, and a write to it has an unknown outcome', async () => {
    const gone = await startFakeNode();
    await gone.server.close(0);
    const goneClient = openUnaryClient(gone.endpoint, { timeoutMs: 2_000 });
    expect(await failureOf(goneClient.status())).toMatchObject({
      code: 'UNAVAILABLE',
      outcome: 'none',
      node: gone.endpoint,
    });
    expect(await failureOf(goneClient.put(text('k'), text('v')))).toMatchObject({
      outcome: 'unknown',
    });
    goneClient.close();
  });
});
