import { describe, expect, test } from 'vitest';
import type { Kv } from '../../../src/client/api/types/kv.js';
import type { ConnectOptions, TraceApi, TraceSpan } from '../../../src/client/api/types/options.js';
import type { ClientOperation } from '../../../src/client/requests/operation.js';
import { KEY_WINDOW } from '../../../src/client/connection/tuning.js';
import {
  ERROR_CODES,
  type ErrorCode,
  type KvError,
  type Outcome,
} from '../../../src/core/errors.js';
import { formatRequestId } from '../../../src/core/paxos/request-id.js';
import { versionOf } from '../../../src/core/records/record.js';
import { compareVersions, type Version } from '../../../src/core/records/version.js';
import type { NodeCall } from '../../../src/io/messages/link.js';
import { FakeCluster, type Behavior } from './fake-cluster.js';
import { refusal } from './fake-register.js';
import { runUntilSettled } from './run-until.js';

const HANG: Behavior = { kind: 'hang', stores: false };
const LINEARIZABLE = { consistency: 'LINEARIZABLE' } as const;
const OWN_VERSION = { wallMs: 1_700_000_000_000, logical: 0, writerHi: 1, writerLo: 1 };

function refuse(code: ErrorCode, outcome: Outcome = 'none'): Behavior {
  return { kind: 'refuse', code, outcome };
}

/** A connection whose attempts are noted as they leave. The nodes follow `script` at first. */
async function connected(script: Behavior[], nodes = 1, options?: Partial<ConnectOptions>) {
  const cluster = new FakeCluster(nodes, nodes);
  const kv = await cluster.connect(options);
  cluster.script = script;
  const attempts: (Pick<NodeCall, 'options' | 'fresh' | 'record'> & { call: NodeCall })[] = [];
  for (const link of cluster.openLinks) {
    const send = link.send.bind(link);
    link.send = (call) => {
      const { options: sent, fresh, record } = call;
      if (!sent.probe) attempts.push({ call, options: sent, fresh, record });
      send(call);
    };
  }
  return {
    cluster,
    kv,
    attempts,
    /** An operation is itself the call of its first attempt. */
    first: () => attempts[0]?.call as ClientOperation,
    versions: () => attempts.map(({ record }) => versionOf(record)),
    end: <T>(promise: Promise<T>) => runUntilSettled(cluster, promise),
  };
}

/** A tracer that notes each span when it ends, such as `Put UNAVAILABLE` for an attempt. */
function tracing(): { trace: TraceApi; ended: string[] } {
  const ended: string[] = [];
  const context = { traceId: 'a'.repeat(32), spanId: 'b'.repeat(16), traceFlags: 1 };
  function startSpan(name: string): TraceSpan {
    let status = 'ok';
    return {
      spanContext: () => context,
      updateName: () => {},
      setAttribute: () => {},
      setStatus: ({ message = '' }) => (status = message),
      end: () => void ended.push(`${name.replace(/.*\//, '')} ${status}`),
    };
  }
  const trace: TraceApi = {
    getActiveSpan: () => startSpan('parent'),
    setSpan: (parent) => parent,
    getTracer: () => ({ startSpan }),
  };
  return { trace, ended };
}

describe('an operation', () => {
  test.each([
    ['get', 'QUORUM', []],
    ['get', 'LINEARIZABLE', ['shares a coordinator']],
    ['put', 'QUORUM', ['is batched', 'is fresh']],
    ['put', 'ONE', ['is fresh']],
    ['put', 'LOCAL_ONE', ['is fresh']],
    ['put', 'LINEARIZABLE', ['shares a coordinator', 'is a linear write', 'is fresh']],
  ] as const)('%s at %s: %j', async (kind, consistency, facts) => {
    const { kv, attempts, first, end } = await connected([]);
    const options = { consistency, zone: 'z1' };
    await end<unknown>(kind === 'get' ? kv.get('key', options) : kv.put('key', 'v', options));
    const { bytes, batchedBytes, sharesCoordinator, isLinearWrite, record, isWaitingForReplicas } =
      first();
    const all = {
      'shares a coordinator': sharesCoordinator,
      'is a linear write': isLinearWrite,
      'is batched': batchedBytes > 0,
      'is fresh': attempts[0]?.fresh,
      'is stuck': isWaitingForReplicas,
    };
    expect(Object.entries(all).flatMap(([fact, holds]) => (holds ? fact : []))).toEqual(facts);
    expect([bytes, batchedBytes || bytes]).toEqual([3 + record.length, bytes]);
  });

  test('at LINEARIZABLE says how much older the oldest open write of its key is', async () => {
    const { cluster, kv, attempts, end } = await connected([{ kind: 'serve', delayMs: 20 }]);
    const absent = { expect: 'absent' } as const;
    const slow = kv.cas('k', absent, 'a');
    await cluster.time.advance(7);
    await end(Promise.all([slow, kv.cas('k', absent, 'b'), kv.get('k', LINEARIZABLE)]));
    expect(attempts.map(({ options }) => options.openMs)).toEqual([0, 7, 0]);
  });

  test('that lacks a quorum gives up its place in the window', async () => {
    const { cluster, kv, first, end } = await connected([refuse('NO_QUORUM')]);
    const put = kv.put('k', 'v');
    expect(first().state).toBe('running');
    await cluster.time.advance(1);
    expect([first().isWaitingForReplicas, first().state === 'running']).toEqual([true, false]);
    await end(put);
  });

  test('gives up its place too if its node answers later calls for long', async () => {
    const { cluster, kv, first, end } = await connected([{ kind: 'serve', delayMs: 400 }]);
    const put = kv.put('slow', 'v');
    await cluster.time.advance(200);
    await end(kv.put('quick', 'v'));
    expect(first().isWaitingForReplicas).toBe(false);
    await cluster.time.advance(100);
    expect(first().isWaitingForReplicas).toBe(true);
    await end(put);
  });

  test.each([
    ['a get', HANG, undefined],
    ['a put', refuse('OVERLOADED'), undefined],
    ['a put', HANG, 'WRONG_CLUSTER'],
  ])('is ended by a new cluster only if it may have applied: %s, %j', async (kind, does, code) => {
    const { cluster, kv, first } = await connected([does]);
    let error: KvError | undefined;
    const call: Promise<unknown> = kind === 'a get' ? kv.get('k') : kv.put('k', 'v');
    call.catch((thrown: KvError) => (error = thrown));
    await cluster.time.advance(1);
    first().onClusterReplaced();
    await cluster.time.runReady();
    expect(error?.code).toBe(code);
  });
});

describe('the next attempt of a write', () => {
  test.each<[string, ErrorCode, Outcome, object, string]>([
    ['QUORUM', 'CLOCK_DRIFT', 'none', {}, 'a new version'],
    ['QUORUM', 'CLOCK_DRIFT', 'none', { version: OWN_VERSION }, 'the same version'],
    ['QUORUM', 'OVERLOADED', 'none', {}, 'the same version'],
    ['QUORUM', 'REFUSED', 'none', {}, 'no attempt'],
    ['LINEARIZABLE', 'REFUSED', 'none', {}, 'a new version'],
    ['LINEARIZABLE', 'REFUSED', 'unknown', {}, 'no attempt'],
    ['LINEARIZABLE', 'FORBIDDEN', 'none', {}, 'no attempt'],
    ['LINEARIZABLE', 'OVERLOADED', 'none', {}, 'a new version'],
    ['LINEARIZABLE', 'OVERLOADED', 'unknown', {}, 'the same version'],
    ['LINEARIZABLE', 'NO_QUORUM', 'none', {}, 'the same version'],
  ])('at %s after %s, %s, with %j has %s', async (level, code, outcome, options, next) => {
    const { kv, attempts, versions, end } = await connected([refuse(code, outcome)]);
    await end(kv.put('k', 'v', { consistency: level as 'QUORUM', ...options }));
    const [before, after] = versions();
    const order = after && compareVersions(after, before as Version);
    const names = order === 0 ? 'the same version' : 'a new version';
    expect(order === undefined ? 'no attempt' : names).toBe(next);
    if (after) expect(attempts[1]?.fresh).toBe(outcome === 'none' && !('version' in options));
  });

  test.each([
    ['was only slow keeps its version', 1_000, 600, 0, true],
    ['was not slow gets a new one', 1_000, 400, 0, false],
    ['was not slow for its time to live gets a new one', 9_000, 600, 0, false],
    ['does not expire gets a new one', undefined, 600, 0, false],
    ['had a wrong clock gets a new one', 1_000, 600, 450, false],
  ])('whose stamp lags, and that %s', async (_, ttlMs, slowMs, jumpMs, isKept) => {
    const { cluster, kv, attempts, versions, end } = await connected([HANG]);
    const put = kv.put('k', 'v', ttlMs ? { ttlMs } : {});
    await cluster.time.advance(slowMs);
    cluster.time.clock.skewMs = cluster.node('n1').clock.skewMs = jumpMs;
    cluster.openLinks[0]?.respondToPending(refusal('CLOCK_DRIFT', 'none', 'it lags'));
    await end(put);
    const [before, after] = versions() as [Version, Version];
    expect(compareVersions(after, before) === 0).toBe(isKept);
    expect(attempts[1]?.options.maxLagMs).toBe(isKept ? 0 : (ttlMs ?? 0) / 10);
  });

  test.each([
    ['twice for its clock', { version: OWN_VERSION }, 'CLOCK_DRIFT', 2],
    ['for something else before', { version: OWN_VERSION }, 'OVERLOADED', 3],
    ['twice with versions that it may replace', {}, 'CLOCK_DRIFT', 3],
  ] as const)('is made unless it is useless: refused %s', async (_, options, before, count) => {
    const { kv, attempts, end } = await connected([refuse(before), refuse('CLOCK_DRIFT')]);
    await end(kv.put('k', 'v', options));
    expect(attempts).toHaveLength(count);
  });

  test.each([false, true])('follows a first greeting at once; pinned: %s', async (isPinned) => {
    const { cluster, kv, first, versions, end } = await connected([refuse('UNAVAILABLE')]);
    const put = kv.put('k', 'v');
    await cluster.time.advance(1);
    const nowMs = cluster.time.clock.monotonicMs();
    if (isPinned) first().isVersionPinned = true;
    first().onConnected(nowMs);
    expect(first().wakeAtMs).toBe(nowMs);
    await end(put);
    const [before, after] = versions() as [Version, Version];
    expect(compareVersions(after, before) === 0).toBe(isPinned);
  });
});

describe('the error of an operation', () => {
  test.each([
    ['QUORUM', 'none', false, false],
    ['QUORUM', 'unknown', true, false],
    ['LINEARIZABLE', 'none', false, false],
    ['LINEARIZABLE', 'unknown', true, true],
  ] as const)(
    'at %s, %s, has what a repeat needs',
    async (consistency, outcome, hasVersion, hasId) => {
      const { cluster, kv, versions, end } = await connected([HANG]);
      const put = kv.put('k', 'v', { consistency });
      const receipt = { coordinator: 'n1', needed: 1, answered: 0, replicas: [] };
      cluster.openLinks[0]?.respondToPending({ ...refusal('FORBIDDEN', outcome, 'no'), receipt });
      const version = versions()[0] as Version;
      expect(await end(put)).toMatchObject({
        code: 'FORBIDDEN',
        message: 'no',
        outcome,
        node: 'n1',
        receipt,
        advice: ERROR_CODES.FORBIDDEN.advice,
        version: hasVersion ? version : undefined,
        requestId: hasId ? formatRequestId({ key: Buffer.from('k'), version }) : undefined,
      });
    },
  );

  test.each<[string, Behavior[], Behavior, ErrorCode]>([
    ['refusals', [], refuse('UNAVAILABLE'), 'UNAVAILABLE'],
    ['a refusal and silence', [refuse('OVERLOADED')], HANG, 'TIMED_OUT'],
    ['silence and failed nodes', [HANG], refuse('STORE_FAILED'), 'TIMED_OUT'],
    ['silence and refusals of the cluster', [HANG], refuse('OVERLOADED'), 'OVERLOADED'],
    ['versions that were too low', [], refuse('REFUSED'), 'TIMED_OUT'],
  ])('whose time has passed with %s names the cause', async (_, before, rest, code) => {
    const { kv, end } = await connected([...before, ...Array<Behavior>(30).fill(rest)], 3);
    const error = await end(kv.put('k', 'v', { ...LINEARIZABLE, timeoutMs: 400 }));
    expect(error).toMatchObject({
      code,
      advice: expect.stringContaining(ERROR_CODES[code].advice) as string,
    });
  });

  test('that waited behind a write of its key says so, at its deadline', async () => {
    const { cluster, kv, end } = await connected([{ kind: 'serve', delayMs: 100 }]);
    const slow = kv.put('k', 'a');
    const sinceMs = cluster.time.clock.monotonicMs();
    expect(await end(kv.put('k', 'b', { ...LINEARIZABLE, timeoutMs: 50 }))).toMatchObject({
      code: 'TIMED_OUT',
      outcome: 'none',
      message: 'an earlier write to the key on this connection had not completed within 50 ms',
    });
    expect(cluster.time.clock.monotonicMs() - sinceMs).toBe(50);
    await end(slow);
  });

  test('that an overloaded queue refuses is unknown only if its caller gave the version', async () => {
    const { trace, ended } = tracing();
    const slow = Array.from({ length: 30 }, (): Behavior => ({ kind: 'serve', delayMs: 250 }));
    const { cluster, kv } = await connected(slow, 1, { trace });
    const errors = new Map<string, KvError>();
    // Writes of different kinds wait for each other.
    const writes: Record<string, (on: Kv<string>) => Promise<unknown>> = {
      new: (on) => on.cas('k', { expect: 'absent', timeoutMs: 1_600 }, 'v'),
      repeated: (on) => on.put('k', 'v', { version: OWN_VERSION, timeoutMs: 1_600 }),
    };
    for (let i = 0; i < 6; i++) {
      for (const [name, write] of Object.entries(writes))
        write(kv).catch((error: KvError) => errors.set(name, error));
      await cluster.time.advance(200);
    }
    expect(Object.fromEntries(errors)).toMatchObject({
      new: { code: 'OVERLOADED', outcome: 'none', version: undefined },
      repeated: { code: 'OVERLOADED', outcome: 'unknown', version: OWN_VERSION },
    });
    expect(errors.get('new')?.message).toMatch(/^not sent after a wait of [4-9]\d\d ms/);
    expect(ended).toContain('put OVERLOADED');
  });
});

describe('a write that waits 80 ms for room among those of its key', () => {
  const absent = { expect: 'absent' } as const;

  async function crowded(last: Behavior) {
    const slow = Array.from({ length: KEY_WINDOW.calls }, (): Behavior => ({
      kind: 'serve',
      delayMs: 80,
    }));
    const world = await connected([...slow, last]);
    for (let i = 0; i < KEY_WINDOW.calls; i++) void world.kv.cas('k', absent, 'v');
    return world;
  }

  test.each([
    [{}, 80],
    [{ version: OWN_VERSION }, -20],
  ])('is stamped when it leaves, unless its caller gave a version: %j', async (options, atMs) => {
    const { cluster, kv, versions, end } = await crowded(refuse('FORBIDDEN'));
    const sinceMs = cluster.time.clock.wallMs();
    const error = await end(kv.cas('k', { ...absent, ...options }, 'v'));
    expect((versions().at(-1) as Version).wallMs - sinceMs).toBeCloseTo(atMs, -0.5);
    expect(error).toMatchObject({ message: 'as told', node: 'n1' });
  });

  test.each([
    [50, /^not sent within 50 ms/, undefined],
    [150, /^waited 80 of its 150 ms/, undefined],
    [160, /^waited 80 of its 160 ms/, 'n1'],
  ])('of %i blames a node only if that had half of the time', async (timeoutMs, message, node) => {
    const { kv, end } = await crowded(HANG);
    const error = (await end(kv.cas('k', { ...absent, timeoutMs }, 'v'))) as KvError;
    expect(error.message).toMatch(message);
    expect([error.node, error.advice.startsWith(ERROR_CODES.TIMED_OUT.advice)]).toEqual([
      node,
      !!node,
    ]);
  });
});

test.each<[string, Behavior[], string[]]>([
  ['a retry', [refuse('UNAVAILABLE')], ['Put UNAVAILABLE', 'Put ok', 'put ok']],
  ['a refusal', [refuse('FORBIDDEN')], ['Put FORBIDDEN', 'put FORBIDDEN']],
  ['a hedge that wins', [HANG], ['Put TIMED_OUT', 'Put ok', 'put ok']],
])('the trace of %s has a span for each attempt', async (_, script, spans) => {
  const { trace, ended } = tracing();
  const { kv, attempts, end } = await connected(script, 3, { trace });
  await end(kv.put('k', 'v'));
  expect(ended).toEqual(spans);
  for (const { options } of attempts) expect(options.traceparent).toHaveLength(25);
});

test.each([
  ['wins', undefined, ['Put TIMED_OUT', 'Put CANCELLED', 'put ok']],
  ['is refused', 'OVERLOADED', ['Put TIMED_OUT']],
] as const)('a first attempt that %s late is not traced as the second', async (_, code, spans) => {
  const { trace, ended } = tracing();
  const { cluster, kv, attempts, first } = await connected([HANG, HANG], 3, { trace });
  void kv.put('k', 'v');
  await cluster.time.until(() => attempts.length === 2, 1_000);
  first().onResponse({ ...refusal('OVERLOADED', 'none', ''), code });
  expect(ended).toEqual(spans);
});
