// Tests `ClientOperation`, the base class of the SDK's requests, through a connection to fake
// nodes.
//
// The nodes run in virtual time, and a script says how they treat the next calls, one entry per
// call. After the script, they serve each call in 1 ms. Their refusals have the message "as told".
// `settle` advances the time until a promise has a value or an error, and returns that. The
// `outcome` of a failure is `none` if the request certainly had no effect, and otherwise `unknown`.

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
/** A version that the caller supplies, to resend a write. It is the fake cluster's start time. */
const OWN_VERSION = { wallMs: 1_700_000_000_000, logical: 0, writerHi: 1, writerLo: 1 };

function refuse(code: ErrorCode, outcome: Outcome = 'none'): Behavior {
  return { kind: 'refuse', code, outcome };
}

/** Connects to fake nodes that follow `script` at first, and records each attempt as it is sent. */
async function connectRecording(script: Behavior[], nodes = 1, options?: Partial<ConnectOptions>) {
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
    firstOperation: () => attempts[0]?.call as ClientOperation,
    versions: () => attempts.map(({ record }) => versionOf(record)),
    settle: <T>(promise: Promise<T>) => runUntilSettled(cluster, promise),
  };
}

/**
 * A tracer that records each span when it ends, with its status. `put ok` is the span of a whole
 * operation, and `Put UNAVAILABLE`, with a capital, that of one attempt.
 */
function createTracer(): { trace: TraceApi; ended: string[] } {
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
  // "Shares a coordinator" means that all clients send the request to the same node. "Is batched"
  // means that it may follow other writes to their node. A linear write is a LINEARIZABLE write of
  // one key.
  test.each([
    ['get', 'QUORUM', []],
    ['get', 'LINEARIZABLE', ['shares a coordinator']],
    ['put', 'QUORUM', ['is batched', 'is fresh']],
    ['put', 'ONE', ['is fresh']],
    ['put', 'LOCAL_ONE', ['is fresh']],
    ['put', 'LINEARIZABLE', ['shares a coordinator', 'is a linear write', 'is fresh']],
  ] as const)(
    'that is a %s at %s has exactly the properties %j',
    async (kind, consistency, facts) => {
      const { kv, attempts, firstOperation, settle } = await connectRecording([]);
      const options = { consistency, zone: 'z1' };
      await settle<unknown>(kind === 'get' ? kv.get('key', options) : kv.put('key', 'v', options));
      const {
        bytes,
        batchedBytes,
        sharesCoordinator,
        isLinearWrite,
        record,
        isWaitingForReplicas,
      } = firstOperation();
      const all = {
        'shares a coordinator': sharesCoordinator,
        'is a linear write': isLinearWrite,
        'is batched': batchedBytes > 0,
        'is fresh': attempts[0]?.fresh,
        'is waiting for replicas': isWaitingForReplicas,
      };
      expect(Object.entries(all).flatMap(([fact, holds]) => (holds ? fact : []))).toEqual(facts);
      // The size is that of the key and the record. A batched write counts with the same size.
      expect([bytes, batchedBytes || bytes]).toEqual(['key'.length + record.length, bytes]);
    },
  );

  test('at LINEARIZABLE says how much older the oldest open write of its key is', async () => {
    const { cluster, kv, attempts, settle } = await connectRecording([
      { kind: 'serve', delayMs: 20 },
    ]);
    const absent = { expect: 'absent' } as const;
    const slow = kv.cas('k', absent, 'a');
    await cluster.time.advance(7);
    await settle(Promise.all([slow, kv.cas('k', absent, 'b'), kv.get('k', LINEARIZABLE)]));
    expect(attempts.map(({ options }) => options.openMs)).toEqual([0, 7, 0]);
  });

  // An operation holds a permit of the request window while its state is `running`.
  // `isWaitingForReplicas` means that it has released the permit.
  test('that lacks a quorum releases its permit', async () => {
    const { cluster, kv, firstOperation, settle } = await connectRecording([refuse('NO_QUORUM')]);
    const put = kv.put('k', 'v');
    expect(firstOperation().state).toBe('running');
    await cluster.time.advance(1);
    expect([firstOperation().isWaitingForReplicas, firstOperation().state === 'running']).toEqual([
      true,
      false,
    ]);
    await settle(put);
  });

  test('releases its permit after 250 ms if its node responds to later calls', async () => {
    const { cluster, kv, firstOperation, settle } = await connectRecording([
      { kind: 'serve', delayMs: 400 },
    ]);
    const put = kv.put('slow', 'v');
    await cluster.time.advance(200);
    await settle(kv.put('quick', 'v'));
    expect(firstOperation().isWaitingForReplicas).toBe(false);
    await cluster.time.advance(100);
    expect(firstOperation().isWaitingForReplicas).toBe(true);
    await settle(put);
  });

  test.each([
    ['that is a get continues', 'a get', HANG, undefined],
    ['that is a rejected put continues', 'a put', refuse('OVERLOADED'), undefined],
    ['that is a put in flight fails', 'a put', HANG, 'WRONG_CLUSTER'],
  ])('%s when the cluster is replaced', async (_, kind, behavior, code) => {
    const { cluster, kv, firstOperation } = await connectRecording([behavior]);
    let error: KvError | undefined;
    const call: Promise<unknown> = kind === 'a get' ? kv.get('k') : kv.put('k', 'v');
    call.catch((thrown: KvError) => (error = thrown));
    await cluster.time.advance(1);
    firstOperation().onClusterReplaced();
    await cluster.time.runReady();
    expect(error?.code).toBe(code);
  });
});

describe('a write', () => {
  test.each<[string, ErrorCode, Outcome, object, string]>([
    ['QUORUM', 'CLOCK_DRIFT', 'none', {}, 'is retried with a new version'],
    ['QUORUM', 'CLOCK_DRIFT', 'none', { version: OWN_VERSION }, 'is retried with the same version'],
    ['QUORUM', 'OVERLOADED', 'none', {}, 'is retried with the same version'],
    ['QUORUM', 'REFUSED', 'none', {}, 'is not retried'],
    ['LINEARIZABLE', 'REFUSED', 'none', {}, 'is retried with a new version'],
    ['LINEARIZABLE', 'REFUSED', 'unknown', {}, 'is not retried'],
    ['LINEARIZABLE', 'FORBIDDEN', 'none', {}, 'is not retried'],
    ['LINEARIZABLE', 'OVERLOADED', 'none', {}, 'is retried with a new version'],
    ['LINEARIZABLE', 'OVERLOADED', 'unknown', {}, 'is retried with the same version'],
    ['LINEARIZABLE', 'NO_QUORUM', 'none', {}, 'is retried with the same version'],
  ])(
    'at %s that fails with %s and the outcome %s, given the options %j, %s',
    async (level, code, outcome, options, next) => {
      const { kv, attempts, versions, settle } = await connectRecording([refuse(code, outcome)]);
      await settle(kv.put('k', 'v', { consistency: level as 'QUORUM', ...options }));
      const [before, after] = versions();
      const order = after && compareVersions(after, before as Version);
      const names =
        order === 0 ? 'is retried with the same version' : 'is retried with a new version';
      expect(order === undefined ? 'is not retried' : names).toBe(next);
      if (after) expect(attempts[1]?.fresh).toBe(outcome === 'none' && !('version' in options));
    },
  );

  // A version may be a tenth of `ttlMs` old. A delay excuses it only after the allowed clock drift
  // of 500 ms, and only if the clock's error (`jumpMs`) is less than half of the delay.
  test.each([
    ['keeps it after a long delay', { ttlMs: 1_000, slowMs: 600, jumpMs: 0, isKept: true }],
    ['gets a new one after a short delay', { ttlMs: 1_000, slowMs: 400, jumpMs: 0, isKept: false }],
    [
      'gets a new one if the delay was short for its time to live',
      { ttlMs: 9_000, slowMs: 600, jumpMs: 0, isKept: false },
    ],
    [
      'gets a new one if it does not expire',
      { ttlMs: undefined, slowMs: 600, jumpMs: 0, isKept: false },
    ],
    [
      'gets a new one if its clock was wrong',
      { ttlMs: 1_000, slowMs: 600, jumpMs: 450, isKept: false },
    ],
  ])('whose version is rejected as too old %s', async (_, { ttlMs, slowMs, jumpMs, isKept }) => {
    const { cluster, kv, attempts, versions, settle } = await connectRecording([HANG]);
    const put = kv.put('k', 'v', ttlMs ? { ttlMs } : {});
    await cluster.time.advance(slowMs);
    cluster.time.clock.skewMs = cluster.node('n1').clock.skewMs = jumpMs;
    cluster.openLinks[0]?.respondToPending(refusal('CLOCK_DRIFT', 'none', 'it lags'));
    await settle(put);
    const [before, after] = versions() as [Version, Version];
    expect(compareVersions(after, before) === 0).toBe(isKept);
    // `maxLagMs` is the age at which a node rejects the version. 0 means no limit.
    expect(attempts[1]?.options.maxLagMs).toBe(isKept ? 0 : (ttlMs ?? 0) / 10);
  });

  // The columns are the case, the options, the error before the last CLOCK_DRIFT, and the number of
  // attempts.
  test.each([
    [
      'gives up after two if its caller gave the version',
      { version: OWN_VERSION },
      'CLOCK_DRIFT',
      2,
    ],
    [
      'continues after one that follows another error, even if its caller gave the version',
      { version: OWN_VERSION },
      'OVERLOADED',
      3,
    ],
    ['continues after two if it may replace its version', {}, 'CLOCK_DRIFT', 3],
  ] as const)('that gets CLOCK_DRIFT errors %s', async (_, options, before, count) => {
    const { kv, attempts, settle } = await connectRecording([
      refuse(before),
      refuse('CLOCK_DRIFT'),
    ]);
    await settle(kv.put('k', 'v', options));
    expect(attempts).toHaveLength(count);
  });

  test.each([
    ['with a new version', false],
    ['with the same version if that is pinned because a caller has seen it', true],
  ])('is retried right after the first handshake, %s', async (_, isPinned) => {
    const { cluster, kv, firstOperation, versions, settle } = await connectRecording([
      refuse('UNAVAILABLE'),
    ]);
    const put = kv.put('k', 'v');
    await cluster.time.advance(1);
    const nowMs = cluster.time.clock.monotonicMs();
    if (isPinned) firstOperation().isVersionPinned = true;
    firstOperation().onConnected(nowMs);
    expect(firstOperation().wakeAtMs).toBe(nowMs);
    await settle(put);
    const [before, after] = versions() as [Version, Version];
    expect(compareVersions(after, before) === 0).toBe(isPinned);
  });
});

describe('the error of an operation', () => {
  // The last two columns say whether the error has a version and a request id.
  test.each([
    ['QUORUM', 'none', false, false],
    ['QUORUM', 'unknown', true, false],
    ['LINEARIZABLE', 'none', false, false],
    ['LINEARIZABLE', 'unknown', true, true],
  ] as const)(
    'at %s with the outcome %s has a version and a request id only if a resend needs them',
    async (consistency, outcome, hasVersion, hasId) => {
      const { cluster, kv, versions, settle } = await connectRecording([HANG]);
      const put = kv.put('k', 'v', { consistency });
      const receipt = { coordinator: 'n1', needed: 1, answered: 0, replicas: [] };
      cluster.openLinks[0]?.respondToPending({ ...refusal('FORBIDDEN', outcome, 'no'), receipt });
      const version = versions()[0] as Version;
      expect(await settle(put)).toMatchObject({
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

  // The columns are the case, the first calls, all later calls, and the expected code.
  test.each<[string, Behavior[], Behavior, ErrorCode]>([
    ['UNAVAILABLE from every node', [], refuse('UNAVAILABLE'), 'UNAVAILABLE'],
    ['OVERLOADED and then no response', [refuse('OVERLOADED')], HANG, 'TIMED_OUT'],
    [
      'no response from one node and STORE_FAILED from the others',
      [HANG],
      refuse('STORE_FAILED'),
      'TIMED_OUT',
    ],
    [
      'no response from one node and OVERLOADED from the others',
      [HANG],
      refuse('OVERLOADED'),
      'OVERLOADED',
    ],
    ['REFUSED for every version', [], refuse('REFUSED'), 'TIMED_OUT'],
  ])('that reaches its deadline after %s names the main cause', async (_, before, rest, code) => {
    const { kv, settle } = await connectRecording(
      [...before, ...Array<Behavior>(30).fill(rest)],
      /* nodes */ 3,
    );
    const error = await settle(kv.put('k', 'v', { ...LINEARIZABLE, timeoutMs: 400 }));
    expect(error).toMatchObject({
      code,
      advice: expect.stringContaining(ERROR_CODES[code].advice) as string,
    });
  });

  test('that waited behind a write of its key says so, at its deadline', async () => {
    const { cluster, kv, settle } = await connectRecording([{ kind: 'serve', delayMs: 100 }]);
    const slow = kv.put('k', 'a');
    const sinceMs = cluster.time.clock.monotonicMs();
    expect(await settle(kv.put('k', 'b', { ...LINEARIZABLE, timeoutMs: 50 }))).toMatchObject({
      code: 'TIMED_OUT',
      outcome: 'none',
      message: 'an earlier write to the key on this connection had not completed within 50 ms',
    });
    expect(cluster.time.clock.monotonicMs() - sinceMs).toBe(50);
    await settle(slow);
  });

  test('that an overloaded queue sheds has the outcome unknown only if its caller gave the version', async () => {
    const { trace, ended } = createTracer();
    const slow = Array.from({ length: 30 }, (): Behavior => ({ kind: 'serve', delayMs: 250 }));
    const { cluster, kv } = await connectRecording(slow, /* nodes */ 1, { trace });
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
    // Under overload, a call may wait for a quarter of its timeout: here 400 of 1,600 ms.
    expect(errors.get('new')?.message).toMatch(/^not sent after a wait of [4-9]\d\d ms/);
    expect(ended).toContain('put OVERLOADED');
  });
});

describe('a write that waits 80 ms for a permit of its key', () => {
  const absent = { expect: 'absent' } as const;

  /** Fills the key's window with writes that take 80 ms. The next write then meets `last`. */
  async function fillKeyWindow(last: Behavior) {
    const slow = Array.from({ length: KEY_WINDOW.calls }, (): Behavior => ({
      kind: 'serve',
      delayMs: 80,
    }));
    const world = await connectRecording([...slow, last]);
    for (let i = 0; i < KEY_WINDOW.calls; i++) void world.kv.cas('k', absent, 'v');
    return world;
  }

  // `atMs` is the time of the sent version, relative to the call. Connecting has taken 20 ms.
  test.each([
    ['gets a new version when it is sent', { options: {}, atMs: 80 }],
    ['keeps a version that its caller gave', { options: { version: OWN_VERSION }, atMs: -20 }],
  ])('%s', async (_, { options, atMs }) => {
    const { cluster, kv, versions, settle } = await fillKeyWindow(refuse('FORBIDDEN'));
    const sinceMs = cluster.time.clock.wallMs();
    const error = await settle(kv.cas('k', { ...absent, ...options }, 'v'));
    // The precision -0.5 allows a difference of about 1.5 ms.
    expect((versions().at(-1) as Version).wallMs - sinceMs).toBeCloseTo(atMs, -0.5);
    expect(error).toMatchObject({ message: 'as told', node: 'n1' });
  });

  test.each([
    [50, /^not sent within 50 ms/, undefined],
    [150, /^waited 80 of its 150 ms/, undefined],
    [160, /^waited 80 of its 160 ms/, 'n1'],
  ])(
    'and times out after %i ms blames a node only if the node had half of that time',
    async (timeoutMs, message, node) => {
      const { kv, settle } = await fillKeyWindow(HANG);
      const error = (await settle(kv.cas('k', { ...absent, timeoutMs }, 'v'))) as KvError;
      expect(error.message).toMatch(message);
      expect([error.node, error.advice.startsWith(ERROR_CODES.TIMED_OUT.advice)]).toEqual([
        node,
        !!node,
      ]);
    },
  );
});

test.each<[string, Behavior[], string[]]>([
  ['a retry', [refuse('UNAVAILABLE')], ['Put UNAVAILABLE', 'Put ok', 'put ok']],
  ['a refusal', [refuse('FORBIDDEN')], ['Put FORBIDDEN', 'put FORBIDDEN']],
  ['a hedge that wins', [HANG], ['Put TIMED_OUT', 'Put ok', 'put ok']],
])('the trace of %s has a span for each attempt', async (_, script, spans) => {
  const { trace, ended } = createTracer();
  const { kv, attempts, settle } = await connectRecording(script, /* nodes */ 3, { trace });
  await settle(kv.put('k', 'v'));
  expect(ended).toEqual(spans);
  // A trace id of 16 bytes, a span id of 8, and one byte of flags.
  for (const { options } of attempts) expect(options.traceparent).toHaveLength(25);
});

test.each([
  ['wins', undefined, ['Put TIMED_OUT', 'Put CANCELLED', 'put ok']],
  ['is refused', 'OVERLOADED', ['Put TIMED_OUT']],
] as const)(
  'if the first attempt %s after a hedge, the span of the hedge does not get that result',
  async (_, code, spans) => {
    const { trace, ended } = createTracer();
    const { cluster, kv, attempts, firstOperation } = await connectRecording(
      [HANG, HANG],
      /* nodes */ 3,
      { trace },
    );
    void kv.put('k', 'v');
    await cluster.time.until(() => attempts.length === 2, 1_000);
    firstOperation().onResponse({ ...refusal('OVERLOADED', 'none', ''), code });
    expect(ended).toEqual(spans);
  },
);
