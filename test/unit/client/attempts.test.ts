// Tests how the SDK retries a request, and which error and outcome it reports. The fake nodes
// follow scripts, and their refusals have the message "as told".
//
// `new FakeCluster()` has three nodes that share their records, and respond after 1 ms of virtual
// time. Its optional arguments are the number of nodes and the replication factor. A `script` says
// how the next calls are treated, one entry per call, and a node's `behavior` applies after that.
// `cluster.sent` lists the calls that were sent, and `cluster.route` their nodes.
// `runUntilResolved` advances the time until a promise resolves, and `runUntilSettled` returns the
// promise's value or error.
//
// The `outcome` of a failure is `none` if the request certainly had no effect, and otherwise
// `unknown`.

import { getEventListeners } from 'node:events';
import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import type { PastAttempt } from '../../../src/client/connection/nodes/past-attempt.js';
import { REQUEST_WINDOW } from '../../../src/client/connection/tuning.js';
import { KvError } from '../../../src/core/errors.js';
import { RETRY_BURST, RETRY_RATIO } from '../../../src/core/load/tuning.js';
import { formatFailureMessage } from '../../../src/client/requests/failure-summary.js';
import type { Kv } from '../../../src/client/api/types/kv.js';
import type { NodeState } from '../../../src/client/connection/nodes/node-state.js';
import { versionOf } from '../../../src/core/records/record.js';
import { compareVersions, formatVersion, type Version } from '../../../src/core/records/version.js';
import { FakeCluster, SERVE, type Behavior } from './fake-cluster.js';
import { refusal } from './fake-register.js';
import { SUCCESS_RESPONSE } from '../../../src/io/messages/link.js';
import { runUntilSettled, runUntilResolved } from './run-until.js';

const SEED = 20_260_105;
const HANG: Behavior = { kind: 'hang', stores: false };
const STORE_AND_HANG: Behavior = { kind: 'hang', stores: true };

function refuse(code: KvError['code'], outcome: KvError['outcome']): Behavior {
  return { kind: 'refuse', code, outcome };
}

describe('a request', () => {
  test.each([
    ['a get', (kv: Kv<string>, key: string) => kv.get(key)],
    ['a put at ONE', (kv: Kv<string>, key: string) => kv.put(key, 'value', { consistency: 'ONE' })],
  ])('such as %s goes to the first replica of its key, and takes one call', async (_, operate) => {
    const cluster = new FakeCluster(9, 3);
    const kv = await cluster.connect();
    const keys = Array.from({ length: 50 }, (__, i) => `key ${i}`);
    await runUntilResolved(cluster, Promise.all(keys.map((key) => operate(kv, key))));
    const firsts = keys.map((key) => ({ key, node: kv.preferenceOf(key)[0] }));
    expect(cluster.sent.map(({ key, node }) => ({ key, node }))).toEqual(firsts);
    expect(new Set(cluster.route).size).toBe(9);
  });

  test('that a node refuses goes to the next replica, as the same bytes', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const [first = '', second = ''] = kv.preferenceOf('k');
    cluster.node(first).script = [refuse('STORE_FAILED', 'unknown')];
    await runUntilResolved(cluster, kv.put('k', 'v'));
    expect(cluster.route).toEqual([first, second]);
    expect(cluster.sent[0]?.record).toEqual(cluster.sent[1]?.record);
  });

  test('that was stored without a response takes effect once, although another node gets it too', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const [first = '', second = ''] = kv.preferenceOf('k');
    cluster.node(first).script = [STORE_AND_HANG];
    const written = await runUntilResolved(cluster, kv.put('k', 'v'));
    expect(cluster.route).toEqual([first, second]);
    expect(cluster.cancelled).toEqual([first]);
    const versions = cluster.sent.map(({ record }) => formatVersion(versionOf(record)));
    expect(new Set(versions)).toEqual(new Set([formatVersion(written.version)]));
    expect(written).not.toHaveProperty('shadowedBy');
  });

  test('gives each attempt all the time that is left, and ends at its deadline', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    cluster.script = [HANG, HANG, HANG];
    const startMs = cluster.time.clock.monotonicMs();
    const error = await runUntilSettled(cluster, kv.put('k', 'v', { timeoutMs: 3_000 }));
    const tookMs = cluster.time.clock.monotonicMs() - startMs;
    expect(error).toMatchObject({ code: 'TIMED_OUT', outcome: 'unknown' });
    expect(tookMs).toBeGreaterThanOrEqual(3_000);
    expect(tookMs).toBeLessThanOrEqual(3_030); // A timer checks deadlines every 10 ms.
    expect(cluster.sent.map(({ node }) => node).slice(0, 3)).toEqual(kv.preferenceOf('k'));
    for (const { timeoutMs, atMs } of cluster.sent) {
      expect(timeoutMs).toBe(Math.ceil(startMs + 3_000 - atMs));
    }
  });

  test('that timed out reports its attempts, their nodes and their responses', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const [first = '', second = '', third = ''] = kv.preferenceOf('k');
    cluster.node(first).behavior = refuse('STORE_FAILED', 'none');
    cluster.node(second).behavior = HANG;
    cluster.node(third).behavior = HANG;
    const error = (await runUntilSettled(
      cluster,
      kv.put('k', 'v', { timeoutMs: 999.7 }),
    )) as KvError;
    expect(error.code).toBe('TIMED_OUT');
    expect(error.message).toMatch(/did not succeed within 1000 ms, after \d+ attempts: /);
    expect(error.message).toContain(`${first}: STORE_FAILED, as told`);
    expect(error.message).toMatch(new RegExp(`${second}: no answer in \\d+ ms`));
  });

  // The columns are the case, the last error code, the responses that follow two long error
  // messages, and the time in the queue.
  test.each([
    ['between two attempts', 'UNAVAILABLE', [], 0],
    ['during an attempt', 'TIMED_OUT', [[undefined, 'no answer in 56 ms']], 0],
    ['after a wait in the queue', 'TIMED_OUT', [[undefined, 'no answer in 56 ms']], 900],
    ['after a short error message', 'UNAVAILABLE', [['UNAVAILABLE', 'the connection broke']], 0],
  ] as const)(
    'that ends %s quotes the last long error message once in full, and shortens earlier ones',
    (_, lastCode, laterResponses, queuedMs) => {
      const earlier = `earlier ${'reason '.repeat(50)}remedy`;
      const last = `last ${'reason '.repeat(50)}remedy`;
      const responses = [
        ['UNAVAILABLE', earlier],
        ['UNAVAILABLE', last],
        ...laterResponses,
      ] as const;
      const sent = { node: { name: 'n1' } as NodeState, call: {}, sentAtMs: 0 };
      const attempts = responses.map(([code, message]): PastAttempt => ({
        ...sent,
        outcome: 'unknown',
        code,
        message,
      }));
      const lastMessage = attempts.findLast(({ code }) => code !== undefined)?.message ?? '';
      const message = formatFailureMessage(
        attempts,
        lastCode,
        lastMessage,
        /* timeoutMs */ 2_000,
        queuedMs,
      );
      // 13 repetitions fit into the limit of 100 characters.
      expect(message).toMatch(/n1: UNAVAILABLE, earlier (reason ){13}\.\.\.;/);
      expect(message).toContain(last);
      expect(message.match(/remedy/g)).toHaveLength(1);
    },
  );

  test('that every node refused for the same reason names the reason once', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    for (const node of cluster.nodes) node.behavior = refuse('NO_QUORUM', 'none');
    const put = kv.put('k', 'v', { timeoutMs: 1_000 });
    const { message } = (await runUntilSettled(cluster, put)) as KvError;
    expect(message).toMatch(/^as told \(\d+ attempts: n\d, n\d, n\d\)$/);
  });

  test('keeps the code of the last response when time runs out between two attempts', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    for (const node of cluster.nodes) node.behavior = refuse('NO_QUORUM', 'none');
    const error = await runUntilSettled(cluster, kv.put('k', 'v', { timeoutMs: 1_000 }));
    expect(error).toMatchObject({ code: 'NO_QUORUM', outcome: 'none' });
  });

  describe.each([
    ['gets no response', HANG],
    ['times out at the node', refuse('TIMED_OUT', 'unknown')],
  ])('whose last retry %s', (_, lastBehavior) => {
    /** The error of a put with a timeout of a second, which all nodes refuse for `refusedMs`. */
    async function errorAfter(code: KvError['code'], refusedMs: number): Promise<unknown> {
      const cluster = new FakeCluster();
      const kv = await cluster.connect();
      for (const node of cluster.nodes) node.behavior = refuse(code, 'none');
      cluster.time.timers.after(refusedMs, () => {
        for (const node of cluster.nodes) node.behavior = lastBehavior;
      });
      return runUntilSettled(cluster, kv.put('k', 'v', { timeoutMs: 1_000 }));
    }

    test.each(['NO_QUORUM', 'RECORD_CORRUPT', 'UNAVAILABLE'] as const)(
      'fails with %s if that used up most of its time, and may have taken effect',
      async (code) => {
        const error = await errorAfter(code, /* refusedMs */ 900);
        expect(error).toMatchObject({ code, outcome: 'unknown' });
        expect(error).toHaveProperty('message', expect.stringMatching(/^as told/));
        expect(error).toHaveProperty('version');
      },
    );

    test('fails with TIMED_OUT if it was refused only at first', async () => {
      expect(await errorAfter('NO_QUORUM', /* refusedMs */ 300)).toMatchObject({
        code: 'TIMED_OUT',
      });
    });
  });

  test('that fails with an earlier refusal names the node that gave it', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    for (const node of cluster.nodes) node.behavior = refuse('STORE_FAILED', 'none');
    let lastToRefuse: string | undefined;
    cluster.time.timers.after(900, () => {
      lastToRefuse = cluster.route.at(-1);
      for (const node of cluster.nodes) node.behavior = HANG;
    });
    const error = await runUntilSettled(cluster, kv.put('k', 'v', { timeoutMs: 1_000 }));
    expect(cluster.route.at(-1)).not.toBe(lastToRefuse);
    expect(error).toMatchObject({ code: 'STORE_FAILED', node: lastToRefuse });
  });

  test('fails at once when trying again cannot help', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    cluster.script = [refuse('NOT_SUPPORTED', 'none')];
    const error = await runUntilSettled(cluster, kv.get('k', { consistency: 'LINEARIZABLE' }));
    expect(error).toMatchObject({ code: 'NOT_SUPPORTED', outcome: 'none', node: cluster.route[0] });
    expect(cluster.sent).toHaveLength(1);
  });

  test('reads from another node when a record fails its checksum', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    await runUntilSettled(cluster, kv.put('k', 'v'));
    const [first = ''] = kv.preferenceOf('k');
    cluster.node(first).behavior = { kind: 'corrupt' };
    expect(await runUntilSettled(cluster, kv.get('k'))).toBe('v');
  });

  test('succeeds with its first attempt after it was hedged, and cancels the hedge', async () => {
    const cluster = new FakeCluster();
    // A canceled call can still get its response, as if that were already on its way.
    cluster.respondsAfterCancel = true;
    const kv = await cluster.connect();
    const [first = '', second = ''] = kv.preferenceOf('k');
    cluster.node(first).script = [HANG];
    for (const node of cluster.nodes) if (node.member.id !== first) node.behavior = HANG;
    const put = kv.put('k', 'v', { timeoutMs: 4_000 });
    await cluster.time.until(() => cluster.sent.length === 2, 3_000);
    for (const link of cluster.node(first).links) link.respondToPending(SUCCESS_RESPONSE);
    expect(await runUntilSettled(cluster, put)).toHaveProperty('version');
    expect(cluster.cancelled).toEqual([second]);
  });
});

describe('the outcome of a request', () => {
  /**
   * The behavior of the first attempt, and the expected code and outcome. The second attempt is
   * always refused with NOT_SUPPORTED.
   */
  const cases: readonly (readonly [string, readonly Behavior[], string, KvError['outcome']])[] = [
    [
      'is none if every attempt had the outcome none',
      [refuse('NO_QUORUM', 'none')],
      'NOT_SUPPORTED',
      'none',
    ],
    [
      'is unknown if one attempt had the outcome unknown',
      [refuse('NO_QUORUM', 'unknown')],
      'NOT_SUPPORTED',
      'unknown',
    ],
    ['is unknown if one attempt has had no response', [STORE_AND_HANG], 'NOT_SUPPORTED', 'unknown'],
  ];
  test.each(cases)('%s', async (_name, script, code, outcome) => {
    const cluster = new FakeCluster(1, 1);
    const twoNodes = new FakeCluster(2, 2);
    // An attempt that hangs can only be hedged if there is a second node.
    const chosen = script[0]?.kind === 'hang' ? twoNodes : cluster;
    const kv = await chosen.connect();
    const [first = '', second = first] = kv.preferenceOf('k');
    chosen.node(first).script = [...script];
    chosen.node(second).script.push(refuse('NOT_SUPPORTED', 'none'));
    const error = await runUntilSettled(chosen, kv.put('k', 'v'));
    expect(error).toMatchObject({ code, outcome });
    expect(chosen.sent).toHaveLength(2);
  });

  /**
   * Anything that a correct node may do: if it reports the outcome `none`, it has stored nothing.
   */
  const validBehavior: fc.Arbitrary<Behavior> = fc.oneof(
    fc.constant<Behavior>({ kind: 'serve', delayMs: 700 }),
    fc.boolean().map((stores): Behavior => ({ kind: 'hang', stores })),
    fc
      .constantFrom('NO_QUORUM', 'CLOCK_DRIFT', 'UNAVAILABLE', 'NOT_SUPPORTED', 'OVERLOADED')
      .map((code) => refuse(code, 'none')),
    fc
      .tuple(fc.constantFrom('NO_QUORUM', 'TIMED_OUT', 'STORE_FAILED'), fc.boolean())
      .map(([code, stores]): Behavior => {
        return { kind: 'refuse', code, outcome: 'unknown', stores };
      }),
  );

  test('is none only if the write is stored nowhere, and a stored write has one version, whatever the nodes do', async () => {
    await fc.assert(
      fc.asyncProperty(
        fc.array(validBehavior, { maxLength: 8 }),
        fc.boolean(),
        async (script, respondsAfterCancel) => {
          const cluster = new FakeCluster();
          cluster.respondsAfterCancel = respondsAfterCancel;
          const kv = await cluster.connect();
          cluster.script = [...script];
          const result = await runUntilSettled(cluster, kv.put('k', 'v', { timeoutMs: 3_000 }));
          const [stored] = cluster.records.values();
          if (result instanceof KvError) {
            if (result.outcome === 'none') expect(stored).toBeUndefined();
          } else {
            expect(versionOf(stored as Uint8Array)).toEqual(result.version);
            expect(result).not.toHaveProperty('shadowedBy');
          }
          // A new version is allowed only if all earlier attempts had the outcome `none`.
          cluster.sent.forEach(({ record }, index) => {
            const before = cluster.sent[index - 1]?.record ?? record;
            if (Buffer.compare(record, before) === 0) return;
            for (const earlier of script.slice(0, index)) {
              expect(earlier).toMatchObject({ kind: 'refuse', outcome: 'none' });
            }
          });
          await kv.close();
        },
      ),
      { seed: SEED, numRuns: 200 },
    );
  });

  test('that is unknown comes with the version, with which the write can be resent and takes effect once', async () => {
    const cluster = new FakeCluster(1, 1);
    const kv = await cluster.connect();
    cluster.node('n1').behavior = { kind: 'hang', stores: true };
    const error = (await runUntilSettled(cluster, kv.put('k', 'v', { timeoutMs: 100 }))) as KvError;
    expect(error.outcome).toBe('unknown');
    const version = error.version as Version;
    cluster.node('n1').behavior = { kind: 'serve' };
    expect(await runUntilSettled(cluster, kv.put('k', 'v', { version }))).toEqual({ version });
    expect(
      new Set(cluster.sent.map(({ record }) => Buffer.from(record).toString('hex'))).size,
    ).toBe(1);
  });

  test('of a get is always none', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    for (const node of cluster.nodes) node.behavior = HANG;
    const error = await runUntilSettled(cluster, kv.get('k', { timeoutMs: 300 }));
    expect(error).toMatchObject({ code: 'TIMED_OUT', outcome: 'none' });
  });

  test('becomes none again when a late response shows that an attempt had no effect', async () => {
    const cluster = new FakeCluster(2, 2);
    cluster.respondsAfterCancel = true;
    const kv = await cluster.connect();
    const [first = '', second = ''] = kv.preferenceOf('k');
    cluster.node(first).script = [HANG];
    cluster.node(second).behavior = HANG;
    const put = kv.put('k', 'v', { timeoutMs: 2_000 });
    await cluster.time.until(() => cluster.sent.length === 2, 2_000);
    for (const link of cluster.node(first).links) {
      link.respondToPending(refusal('TIMED_OUT', 'none', 'never begun'));
    }
    for (const link of cluster.node(second).links) {
      link.respondToPending(refusal('NOT_SUPPORTED', 'none', 'as told'));
    }
    expect(await runUntilSettled(cluster, put)).toMatchObject({
      code: 'NOT_SUPPORTED',
      outcome: 'none',
    });
  });
});

describe('a version that a node refuses', () => {
  test('is replaced after the clocks were measured again, if no attempt can have taken effect', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const [first = ''] = kv.preferenceOf('k');
    cluster.node(first).script = [refuse('CLOCK_DRIFT', 'none')];
    for (const node of cluster.nodes) node.clock.skewMs = 60_000;
    const written = await runUntilResolved(cluster, kv.put('k', 'v'));
    const [before, after] = cluster.sent.map(({ record }) => versionOf(record));
    expect(compareVersions(before as Version, after as Version)).toBeLessThan(0);
    expect(written.version).toEqual(after);
    expect(kv.cluster().clockOffsetMs).toBeCloseTo(60_000, -1); // Within 5 ms.
    expect((after as Version).wallMs).toBeGreaterThan((before as Version).wallMs + 59_000);
  });

  test('is kept if an earlier attempt may have taken effect', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const [first = '', second = ''] = kv.preferenceOf('k');
    cluster.node(first).script = [refuse('UNAVAILABLE', 'unknown')];
    cluster.node(second).script = [refuse('CLOCK_DRIFT', 'none')];
    await runUntilResolved(cluster, kv.put('k', 'v'));
    expect(cluster.sent).toHaveLength(3);
    for (const { record } of cluster.sent) expect(record).toEqual(cluster.sent[0]?.record);
  });

  test('ends the write when the caller gave it and a second node refuses it too', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    for (const node of cluster.nodes) node.behavior = refuse('CLOCK_DRIFT', 'none');
    const version: Version = { wallMs: 5, logical: 0, writerHi: 1, writerLo: 2 };
    const error = await runUntilSettled(cluster, kv.put('k', 'v', { version }));
    // A version from the caller marks a resend, and the earlier send may have taken effect.
    expect(error).toMatchObject({ code: 'CLOCK_DRIFT', outcome: 'unknown', version });
    expect(new Set(cluster.route).size).toBe(2);
    expect(cluster.sent).toHaveLength(2);
  });

  test('is kept if the caller gave it', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const version: Version = { wallMs: 1_700_000_000_000, logical: 3, writerHi: 1, writerLo: 2 };
    const [first = ''] = kv.preferenceOf('k');
    cluster.node(first).script = [refuse('CLOCK_DRIFT', 'none')];
    expect(await runUntilSettled(cluster, kv.put('k', 'v', { version }))).toEqual({ version });
    expect(cluster.sent).toHaveLength(2);
    for (const { record } of cluster.sent) expect(versionOf(record)).toEqual(version);
  });
});

describe('a signal', () => {
  test('fails its requests with CANCELLED and its reason, and a write that was sent has the outcome unknown', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    for (const node of cluster.nodes) node.behavior = HANG;
    const controller = new AbortController();
    const put = kv.put('k', 'v', { signal: controller.signal });
    const get = kv.get('k', { signal: controller.signal });
    await cluster.time.advance(5);
    controller.abort('enough');
    const error = await runUntilSettled(cluster, put);
    expect(error).toMatchObject({ code: 'CANCELLED', outcome: 'unknown', cause: 'enough' });
    expect(await runUntilSettled(cluster, get)).toMatchObject({
      code: 'CANCELLED',
      outcome: 'none',
    });
    expect(cluster.cancelled).toHaveLength(2);
  });

  test('gets one listener, however many operations it cancels', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const controller = new AbortController();
    const { signal } = controller;
    for (const node of cluster.nodes) node.behavior = HANG;
    const gets = Array.from({ length: 20 }, (_, i) => kv.get(`k${i}`, { signal }));
    await cluster.time.advance(5);
    expect(getEventListeners(signal, 'abort')).toHaveLength(1);
    controller.abort();
    for (const get of gets) {
      expect(await runUntilSettled(cluster, get)).toMatchObject({ code: 'CANCELLED' });
    }
    const unused = new AbortController().signal;
    for (const node of cluster.nodes) node.behavior = SERVE;
    await runUntilResolved(cluster, kv.get('k', { signal: unused }));
    expect(getEventListeners(unused, 'abort')).toEqual([]);
  });

  test('may live as long as the process, and keeps no finished operation in memory', async () => {
    const cluster = new FakeCluster();
    const { signal } = new AbortController();
    const kv = await cluster.connect({ signal });
    const others = await Promise.all([1, 2, 3].map(() => cluster.connect({ signal })));
    await runUntilResolved(cluster, kv.lock('held'));
    const options = { signal, waitMs: 500 };
    const iterators = others.flatMap<AsyncIterator<unknown>>((other) => [
      other.election('chief').observe({ signal })[Symbol.asyncIterator](),
      other.scan({ signal })[Symbol.asyncIterator](),
    ]);
    const all = [
      ...others.map((other) => other.lock('held', options)),
      ...others.map((other) => other.election('chief').campaign('one', options)),
      ...[1, 2, 3].map(() => kv.atomic('sum', (sum) => `${Number(sum ?? 0) + 1}`, { signal })),
      ...iterators.map((iterator) => iterator.next()),
    ];
    for (const one of all) one.catch(() => undefined);
    await cluster.time.advance(2);
    expect(getEventListeners(signal, 'abort')).toHaveLength(1);
    for (const one of all) await runUntilSettled<unknown>(cluster, one);
    for (const iterator of iterators) await iterator.return?.();
    expect(getEventListeners(signal, 'abort')).toEqual([]);
  });

  test('that has already fired prevents the request from being sent', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const signal = AbortSignal.abort('never');
    const error = await runUntilSettled(cluster, kv.put('k', 'v', { signal }));
    expect(error).toMatchObject({ code: 'CANCELLED', outcome: 'none', cause: 'never' });
    expect(cluster.sent).toEqual([]);
  });
});

describe('under load,', () => {
  test('the window limits the requests in flight, and all requests succeed', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const puts = Array.from({ length: 5_000 }, (_, i) => kv.put(`key ${i}`, 'v'));
    expect(cluster.inFlight).toBe(REQUEST_WINDOW.calls);
    await cluster.time.advance(200);
    expect(await Promise.all(puts)).toHaveLength(5_000);
    expect(cluster.maxInFlight).toBe(REQUEST_WINDOW.calls);
  });

  test('a request that times out while waiting for the window was not sent, and the error says so', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    for (const node of cluster.nodes) node.behavior = HANG;
    const puts = Array.from({ length: 20_000 }, (_, i) => kv.put(`${i}`, 'v', { timeoutMs: 100 }));
    const results = Promise.allSettled(puts);
    await cluster.time.advance(200);
    const errors = (await results).map((result) => result.status === 'rejected' && result.reason);
    const summaries = errors.map((error: KvError) => `${error.code} ${error.outcome}`);
    expect(new Set(summaries.slice(0, REQUEST_WINDOW.calls))).toEqual(
      new Set(['TIMED_OUT unknown']),
    );
    expect(new Set(summaries.slice(REQUEST_WINDOW.calls))).toEqual(new Set(['TIMED_OUT none']));
    expect(cluster.sent).toHaveLength(REQUEST_WINDOW.calls + kv.cluster().hedgedRequests);
  });

  test('retries stay within the budget, however many requests fail at once', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    for (const node of cluster.nodes) node.behavior = refuse('OVERLOADED', 'none');
    const count = 3_000;
    const puts = Array.from({ length: count }, (_, i) => kv.put(`key ${i}`, 'v'));
    const results = Promise.allSettled(puts);
    // Past the default timeout of 5 s.
    await cluster.time.advance(6_000);
    await results;
    expect(cluster.sent.length).toBeLessThanOrEqual(count + count * RETRY_RATIO + RETRY_BURST);
  });
});
