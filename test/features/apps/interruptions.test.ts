// Workers, consumers, sagas and HTTP claims all run the application's work under a lease. Each test
// starts one piece of work, interrupts it, and checks whether a second client repeats it. The rule
// is that work is repeated unless it ended without being aborted.

import { describe, expect, test } from 'vitest';
import { claimJob } from '../../../src/client/patterns/queues/job-dispatcher.js';
import { getQueueAdmin } from '../../../src/client/patterns/queues/queue.js';
import { RemoteJob } from '../../../src/client/patterns/queues/remote-job.js';
import type { Kv } from '../../../src/index.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { startClient, type Client, REMOTE_WORKER } from './sim-client.js';

type Work = (signal: AbortSignal) => Promise<unknown>;

interface Runner {
  stop(options?: { timeoutMs: number }): Promise<unknown>;
}

interface Pattern {
  /** Stores one piece of work. */
  add(kv: Kv<string>): Promise<unknown>;
  start(kv: Kv<string>, work: Work): Runner;
}

const LEASE_MS = 1_000;
const OPTIONS = { leaseMs: LEASE_MS, onError() {} };

const PATTERNS = {
  worker: {
    add: (kv) => kv.queue('q').add(1),
    start: (kv, work) =>
      kv.queue('q').work((_, { signal }) => work(signal), { ...OPTIONS, backoffMs: 0 }),
  },
  consumer: {
    add: (kv) => kv.stream('s').append([1]),
    start: (kv, work) =>
      kv.stream('s').consume('c', { ...OPTIONS, handle: (_, { signal }) => work(signal) }),
  },
  saga: {
    // A saga has no way to only store a run, so this starts one and abandons it in its first step.
    add(kv) {
      const leaving = new AbortController();
      const saga = kv.saga('s', [{ name: 'step', run: () => leaving.abort() }], OPTIONS);
      return saga.run('1', 1, { signal: leaving.signal }).catch(() => undefined);
    },
    start: (kv, work) =>
      kv.saga('s', [{ name: 'step', run: ({ signal }) => work(signal) }], OPTIONS).resume(),
  },
  // The functions that the gateway calls. `stop` ends only the wait for a job, not the work.
  'HTTP claim': {
    add: (kv) => kv.queue('q').add(1),
    start(kv, work) {
      const { keys } = getQueueAdmin(kv.queue('q'));
      const stopping = new AbortController();
      const terms = { leaseMs: LEASE_MS, retries: 3, backoffMs: 0, waitMs: 60_000 };
      const run = async () => {
        const job = await claimJob(keys, { ...terms, ...REMOTE_WORKER, signal: stopping.signal });
        if (job === undefined) return;
        await work(new AbortController().signal);
        await new RemoteJob(keys, job.receipt).finish();
      };
      run().catch(() => undefined);
      return { stop: async () => stopping.abort() };
    },
  },
} satisfies Record<string, Pattern>;

const untilAborted: Work = (signal) =>
  new Promise((resolve) => signal.addEventListener('abort', resolve));

const WORKS = {
  'ends soon': (_, sim) => sim.sleep(LEASE_MS / 4),
  'returns when aborted': untilAborted,
  'throws when aborted': (signal) => untilAborted(signal).then(() => signal.throwIfAborted()),
  hangs: () => new Promise(() => {}),
} satisfies Record<string, (signal: AbortSignal, sim: SimCluster) => Promise<unknown>>;

const EVENTS = {
  stop: (runner) => runner.stop(),
  'stop with a timeout': (runner) => runner.stop({ timeoutMs: 100 }),
  close: (_, { kv }) => kv.close(),
  async 'a lost lease'(_, { process }, sim) {
    process.pause();
    await sim.sleep(4 * LEASE_MS);
    process.resume();
  },
} satisfies Record<string, (runner: Runner, client: Client, sim: SimCluster) => Promise<unknown>>;

/**
 * What a test can observe: whether the work's signal fired while it ran, whether the second client
 * ran it again, and whether the interrupting call returned.
 */
const DONE = { isAborted: false, isRepeated: false, hasCallReturned: true };
const ABORTED = { isAborted: true, isRepeated: true, hasCallReturned: true };
/** The lease expires, but no signal tells the work. */
const EXPIRED = { ...ABORTED, isAborted: false };
/** Without a timeout, a worker waits for its jobs, however long they take. */
const AWAITED = { ...DONE, hasCallReturned: false };
/** A saga aborts its steps at once, but waits for them unless it has a timeout. */
const BLOCKED = { ...ABORTED, hasCallReturned: false };

// prettier-ignore
const TABLE = [
  // Event                Work                     worker   consumer saga     HTTP claim
  ['stop',                'ends soon',            [DONE,    DONE,    ABORTED, DONE]],
  ['stop',                'returns when aborted', [AWAITED, ABORTED, ABORTED, EXPIRED]],
  ['stop',                'hangs',                [AWAITED, ABORTED, BLOCKED, EXPIRED]],
  ['stop with a timeout', 'ends soon',            [ABORTED, ABORTED, ABORTED, DONE]],
  ['stop with a timeout', 'returns when aborted', [ABORTED, ABORTED, ABORTED, EXPIRED]],
  ['stop with a timeout', 'throws when aborted',  [ABORTED, ABORTED, ABORTED, EXPIRED]],
  ['stop with a timeout', 'hangs',                [ABORTED, ABORTED, ABORTED, EXPIRED]],
  ['close',               'returns when aborted', [ABORTED, ABORTED, ABORTED, EXPIRED]],
  ['close',               'hangs',                [ABORTED, ABORTED, ABORTED, EXPIRED]],
  ['a lost lease',        'returns when aborted', [ABORTED, ABORTED, ABORTED, EXPIRED]],
  ['a lost lease',        'hangs',                [ABORTED, ABORTED, ABORTED, EXPIRED]],
] as const;

describe.each(TABLE)('after %s, work that %s', (event, work, outcomes) => {
  // One test for each column of the table.
  const cells = Object.entries<Pattern>(PATTERNS).map(
    ([name, pattern], n) => [name, outcomes[n], pattern] as const,
  );

  test.each(cells)('ends as the table says in a %s: %o', (_, outcome, pattern) =>
    withSimCluster(1, {}, async (sim) => {
      const [first, second] = [await startClient(sim, 'first'), await sim.connect()];
      const seen = { isAborted: false, isRepeated: false, hasCallReturned: false };
      let isRunning = false;
      await pattern.add(second);
      const runner = pattern.start(first.kv, async (signal) => {
        isRunning = true;
        signal.addEventListener('abort', () => (seen.isAborted ||= isRunning));
        await WORKS[work](signal, sim);
        isRunning = false;
      });
      await sim.until(() => isRunning);
      pattern.start(second, async () => (seen.isRepeated = true));
      void EVENTS[event](runner, first, sim).then(() => (seen.hasCallReturned = true));
      await sim.sleep(6 * LEASE_MS);
      expect(seen).toEqual(outcome);
    }),
  );
});
