// Checks the four rules of "Where a call waits" in src/client/requests/README.md. Each `find…`
// function runs a scenario in virtual time, and returns the violations of one rule.

import { formatSortable } from '../../../src/client/patterns/pattern-context.js';
import type { ClientOperation } from '../../../src/client/requests/operation.js';
import {
  RequestWindow,
  type WindowedRequest,
} from '../../../src/client/requests/request-window.js';
import { NodeCoordinator } from '../../../src/coordinator/coordinator.js';
import { DelayedError, UnrecoverableError, type Kv, type KvError } from '../../../src/index.js';
import { CALL_KINDS } from '../../released/programs/kinds/all.js';
import { HOLDERS } from '../../released/programs/kinds/holders.js';
import type { CallKinds, CallKindSpec } from '../../released/programs/kinds/kind.js';
import { limitRate } from '../../sim/world/limit-rate.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { upTo } from '../../support/shared-store.js';
import { around } from '../transactions/interference.js';
import { callAtRate } from './storm.js';

/**
 * The requests per second that all nodes together can serve. One node then needs 2 s, a third of a
 * lease, for a full request window.
 */
const CAPACITY = 3_000;
export const LEASE_MS = 6_000;
const LONGEST_TIMEOUT_MS = 60_000;
/** A burst is compared with the same calls made this many at a time. */
const PACED_CONCURRENCY = 64;

export interface Conditions {
  readonly roundTripMs?: number;
  /** Undefined for nodes that take no time to compute. */
  readonly capacity?: number;
}

type Scene<T> = (kv: Kv<string>, sim: SimCluster, applyConditions: () => void) => Promise<T>;

/**
 * Runs `scene` on three nodes. The conditions take effect only when the scene calls
 * `applyConditions`, so that it can first store its data quickly.
 */
export function withConditions<T>({ roundTripMs = 0, capacity }: Conditions, scene: Scene<T>) {
  return withSimCluster(3, {}, async (sim) => {
    const { network, nodes } = sim.world;
    // These tests need no record of what the disks store, and keeping one takes time.
    for (const { disk } of nodes) disk.witness = () => {};
    return scene(await sim.connect(), sim, () => {
      for (const node of nodes) {
        network.delay(nodes.length, node.host, roundTripMs / 2);
        network.delay(node.host, nodes.length, roundTripMs / 2);
        if (capacity !== undefined) limitRate(node, (nodes.length * 1_000) / capacity);
      }
    });
  });
}

/** Makes `count` calls, `atOnce` at a time, and returns the distinct codes of those that failed. */
export async function collectErrorCodes(
  count: number,
  atOnce: number,
  call: (index: number) => Promise<unknown>,
): Promise<string[]> {
  const codes = new Set<string>();
  let next = 0;
  const work = async (): Promise<void> => {
    while (next < count)
      await call(next++).catch((error: KvError) => codes.add(error.code ?? error.message));
  };
  await Promise.all(upTo(Math.min(atOnce, count)).map(work));
  return [...codes];
}

function burstOfTransactions(kv: Kv<string>, count: number, reads: number): Promise<unknown> {
  const withLongTimeout = kv.with({ timeoutMs: LONGEST_TIMEOUT_MS });
  return collectErrorCodes(count, count, (index) =>
    withLongTimeout.transaction(async (tx) => {
      for (const read of upTo(reads)) await tx.get(`item/${index}/${read}`);
    }),
  );
}

export type Load = (kv: Kv<string>, sim: SimCluster) => Promise<unknown>;

/**
 * Loads that could delay the renewal of a lease. Each keeps the connection busy for longer than a
 * lease.
 */
export const LOADS = {
  'a flood of puts': (kv, sim) =>
    callAtRate(sim, [kv], 2 * CAPACITY, 8, (_, n) => kv.put(`${n}`, 'v')),
  'a burst of transactions': (kv) => burstOfTransactions(kv, 8_000, 2),
  'a burst of attempts to take the lock': (kv) => {
    const withLongTimeout = kv.with({ timeoutMs: LONGEST_TIMEOUT_MS });
    return collectErrorCodes(8_000, 8_000, () => withLongTimeout.tryLock('lock'));
  },
  'a burst of sagas with large values': (kv) => {
    const value = 'x'.repeat(400_000);
    const saga = kv.saga('large', [{ name: 'put', run: ({ tx, runId }) => tx.put(runId, value) }]);
    return collectErrorCodes(200, 200, (index) => saga.run(`${index}`, {}));
  },
  /** A lease is renewed every third of its duration. The failures end shortly before it expires. */
  'renewals that are shed for two periods': async (_, sim) => {
    let isFailing = true;
    around(RequestWindow, 'acquirePermit', (acquirePermit, [request, nowMs]) => {
      if (!isFailing || !(request as ClientOperation).isLinearWrite)
        return acquirePermit(request, nowMs);
      request.refuse();
    });
    await sim.sleep(0.8 * LEASE_MS);
    isFailing = false;
    await sim.sleep(LEASE_MS);
  },
} satisfies Record<string, Load>;

/**
 * Rule 1: other calls on its connection never cost a holder its lease. Returns the kinds of holders
 * (lock, job and so on) that lost their lease, or whose work another connection took over.
 */
export function findLostLeases(load: Load, roundTripMs = 0): Promise<string[]> {
  return withConditions({ roundTripMs, capacity: CAPACITY }, async (kv, sim, applyConditions) => {
    const signals = new Map<string, AbortSignal>();
    for (const [kind, hold] of Object.entries(HOLDERS))
      void hold(kv, kind, LEASE_MS, (signal) => new Promise(() => signals.set(kind, signal)));
    await sim.until(() => signals.size === Object.keys(HOLDERS).length);
    const taken = new Set<string>();
    const rival = await sim.connect();
    rival.queue('job').work(() => void taken.add('job'));
    const steps = [{ name: 'long', run: () => void taken.add('saga') }];
    rival.saga('saga', steps, { leaseMs: 1_000 }).resume();
    applyConditions();
    await load(kv, sim);
    return [...signals].flatMap(([kind, { aborted }]) => (aborted || taken.has(kind) ? kind : []));
  });
}

/**
 * Rule 1 for the results of jobs that take a transaction. Returns the states of two jobs, of which
 * one fails for good during a long burst of commits, and the other is postponed by an hour.
 */
export function findStatesOfEndedJobs(): Promise<unknown[]> {
  return withConditions({ roundTripMs: 300 }, async (kv, sim, applyConditions) => {
    const errors = [new UnrecoverableError('gone'), new DelayedError(3_600_000)];
    const rival = (await sim.connect()).queue('q');
    await rival.addMany([0, 1].map((data) => ({ data, id: `${data}` })));
    const fail = (index: number) => sim.sleep(1_500).then(() => Promise.reject(errors[index]));
    kv.queue<number>('q').work(fail, { concurrency: 2, leaseMs: LEASE_MS, onError() {} });
    await sim.sleep(500);
    applyConditions();
    const states = sim.sleep(2_000).then(() => Promise.all(['0', '1'].map((id) => rival.get(id))));
    const patient = kv.with({ timeoutMs: LONGEST_TIMEOUT_MS });
    await collectErrorCodes(4_000, 4_000, (n) => patient.transaction().put(`${n}`, 'v').commit());
    return (await states).map((job) => job?.state);
  });
}

const SINGLE_CALLS: Record<string, (kv: Kv<string>, key: string) => Promise<unknown>> = {
  get: (kv, key) => kv.get(key),
  put: (kv, key) => kv.put(key, 'v'),
  addition: (kv, key) => kv.counter(key).add(1),
  transaction: (kv, key) => kv.transaction().put(key, 'v').commit(),
  // It reaches the window only when the first put has ended.
  'second put': (kv, key) =>
    Promise.all(upTo(2).map(() => kv.put(key, 'v', { consistency: 'LINEARIZABLE' }))),
};

const keyOf = (request: WindowedRequest) => String(Buffer.from((request as ClientOperation).key));

/**
 * Rule 2: a call of one request never waits for a permit behind a request that was made after it.
 * Makes such calls during a burst of transactions, and returns the calls that were overtaken.
 */
export function findOvertakenCalls(roundTripMs: number): Promise<string[]> {
  const waiting = new Set<WindowedRequest>();
  const overtaken = new Set<string>();
  around(RequestWindow, 'acquirePermit', (acquirePermit, [request, nowMs]) => {
    if (keyOf(request) in SINGLE_CALLS) waiting.add(request);
    acquirePermit(request, nowMs);
  });
  around(RequestWindow, 'markInFlight', (markInFlight, [request]) => {
    waiting.delete(request);
    for (const other of waiting)
      if (other.arrivedMs < request.arrivedMs) overtaken.add(keyOf(other));
    markInFlight(request);
  });
  return withConditions({ roundTripMs, capacity: CAPACITY }, async (kv, sim, applyConditions) => {
    applyConditions();
    const burst = burstOfTransactions(kv, 3_000, 3);
    await sim.sleep(100);
    const withLongTimeout = kv.with({ timeoutMs: LONGEST_TIMEOUT_MS });
    const calls = Object.entries(SINGLE_CALLS).map(([name, call]) => call(withLongTimeout, name));
    await Promise.all([burst, ...calls]);
    return [...overtaken].sort();
  });
}

const QUICK_STEPS = upTo(4).map((step) => ({ name: `${step}`, run() {} }));

/** The kinds of calls that the compatibility tests use, plus special cases of sagas and deletions. */
const KINDS: CallKinds = {
  ...CALL_KINDS,
  'stream delete of 50 commits': {
    requests: 60,
    needsOwnKey: true,
    // Writes the stream's keys directly, which is much faster than appends.
    prepare: (kv, key) =>
      kv.putMany(upTo(50).map((n) => [`stream/${key}/#at/${formatSortable(n)}`, '{"events":[0]}'])),
    open:
      ({ kv }) =>
      (key) =>
        kv.stream(key).delete(),
  },
  'saga whose steps do not wait': {
    requests: 20,
    open({ kv }) {
      const saga = kv.saga('quick', QUICK_STEPS);
      return (key) => saga.run(key, {});
    },
  },
  'saga that has finished before': {
    requests: 4,
    prepare: (kv, key) => kv.saga('quick', QUICK_STEPS).run(key, {}),
    open({ kv }) {
      const saga = kv.saga('quick', QUICK_STEPS);
      return (key) => saga.run(key, {});
    },
    needsOwnKey: true,
  },
};

const keyAt = (index: number) => `key${`${index}`.padStart(5, '0')}`;

/**
 * Stores the data for `count` calls of a kind, and returns a function that creates a caller with a
 * given timeout.
 */
async function prepareCalls(kv: Kv<string>, sim: SimCluster, kind: string, count: number) {
  const { prepare, open, needsOwnKey } = KINDS[kind] as CallKindSpec;
  const keys = prepare && !needsOwnKey ? Math.min(count, PACED_CONCURRENCY) : count;
  if (prepare)
    await collectErrorCodes(keys, PACED_CONCURRENCY, (index) => prepare(kv, keyAt(index)));
  return async (timeoutMs?: number) => {
    const call = await open({
      kv: kv.with({ timeoutMs }),
      value: 'v',
      sleep: (ms) => sim.sleep(ms),
      defer() {},
      hold: async (_, work) => void (await work),
    });
    return (index: number) => call(keyAt(index % keys), index);
  };
}

/**
 * Rule 3: a call of several steps is limited by the requests that it makes, not by a fixed number
 * of calls. On idle nodes, this starts calls at a rate that keeps 200 running, which is only a
 * tenth of the request window. Returns the error codes, and `slow` if a call waited for longer than
 * one call takes by itself.
 */
export function findSteadyLoadProblems(kind: string, roundTripMs: number): Promise<string[]> {
  const [running, count] = [200, 600];
  return withConditions({ roundTripMs }, async (kv, sim, applyConditions) => {
    const call = await (await prepareCalls(kv, sim, kind, count + 1))();
    applyConditions();
    const beganMs = sim.wallMs;
    await call(count);
    const aloneMs = sim.wallMs - beganMs;
    const perSecond = (1_000 * running) / aloneMs;
    const ends = await callAtRate(sim, [kv], perSecond, (count - 1) / perSecond, (_, n) => call(n));
    // Twice the time of a single call, plus a margin for jitter.
    const problems = ends.map(
      (end) => end.error?.code ?? (end.endedMs - end.beganMs > 2.25 * aloneMs ? 'slow' : []),
    );
    return [...new Set(problems.flat())];
  });
}

/**
 * Starts `count` calls of a kind at once, and a transaction every 300 ms until they have ended.
 * Returns the error codes of both.
 */
export function findErrorsBesideBurst(
  kind: string,
  count: number,
  conditions: Conditions,
): Promise<string[]> {
  return withConditions(conditions, async (kv, sim, applyConditions) => {
    const call = await (await prepareCalls(kv, sim, kind, count))();
    applyConditions();
    const done = new AbortController();
    const burst = collectErrorCodes(count, count, call).finally(() => done.abort());
    const update = () => {
      const key = `other/${sim.wallMs}`;
      return kv.transaction(async (tx) => tx.put(`${key}/copy`, (await tx.get(key)) ?? 'v'));
    };
    const calls = [burst];
    while (!done.signal.aborted) {
      calls.push(collectErrorCodes(1, 1, update));
      await sim.sleep(300);
    }
    return [...new Set((await Promise.all(calls)).flat())];
  });
}

/**
 * Rule 4: a burst succeeds if the same calls, 64 at a time, need a third of the timeout. Returns
 * the error codes, and `retries` if the nodes rejected more than a tenth of the burst's scan pages.
 */
export async function findBurstProblems(
  kind: string,
  count: number,
  conditions: Conditions,
): Promise<string[]> {
  const pages = { sent: 0, rejected: 0 };
  const play = (atOnce: number, timeoutMs: number) =>
    withConditions(conditions, async (kv, sim, applyConditions) => {
      const open = await prepareCalls(kv, sim, kind, count);
      applyConditions();
      const call = await open(timeoutMs);
      const beganMs = sim.wallMs;
      pages.sent = pages.rejected = 0;
      return { codes: await collectErrorCodes(count, atOnce, call), tookMs: sim.wallMs - beganMs };
    });
  around(NodeCoordinator, 'page', async (page, given) => {
    const response = await page(...given);
    pages.sent++;
    if ('code' in response && response.code === 'OVERLOADED') pages.rejected++;
    return response;
  });
  const paced = await play(PACED_CONCURRENCY, LONGEST_TIMEOUT_MS);
  if (paced.codes.length > 0) return paced.codes;
  const { codes } = await play(count, Math.min(3 * paced.tookMs, LONGEST_TIMEOUT_MS));
  return pages.rejected > pages.sent / 10 ? [...codes, 'retries'] : codes;
}
