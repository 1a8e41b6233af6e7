import type { Kv } from '../../../../src/index.js';
import { Arrivals, collect, find, increment, type CallKinds } from './kind.js';

/** How long a job, a step or a critical section takes. */
const WORK_MS = 5;

async function storeDeadLetter(kv: Kv<string>, key: string): Promise<void> {
  const queue = kv.queue(key);
  await queue.add('poison');
  await new Promise<void>((resolve) => {
    const worker = queue.work(() => Promise.reject(new Error('poison')), {
      retries: 0,
      onError: () => resolve(worker.stop()),
    });
  });
}

/** Queues, sagas, locks and elections. */
export const WORK_KINDS: CallKinds = {
  'queue add': {
    requests: 2,
    open:
      ({ kv, value }) =>
      (key) =>
        kv.queue(key).add(value),
  },
  'queue tryAdd and remove': {
    requests: 8,
    open:
      ({ kv, value }) =>
      async (key, index) => {
        const queue = kv.queue(key);
        const { id } = await queue.tryAdd(value, { id: `${index}` });
        await queue.remove(id);
      },
  },
  'queue stats': {
    requests: 6,
    prepare: (kv, key) => kv.queue(key).add('waiting'),
    open:
      ({ kv }) =>
      (key) =>
        kv.queue(key).stats(),
  },
  'retry of dead letters': {
    requests: 40,
    needsOwnKey: true,
    prepare: storeDeadLetter,
    open:
      ({ kv }) =>
      async (key) => {
        const queue = kv.queue(key);
        for (const { id } of await collect(queue.deadLetters())) await queue.retry(id);
      },
  },
  'job that a worker runs': {
    requests: 10,
    open({ kv, defer, hold, sleep }) {
      const arrivals = new Arrivals();
      const queue = kv.queue<number>('jobs');
      const worker = queue.work(
        async (index, { signal }) => {
          await hold(signal, sleep(WORK_MS));
          arrivals.report(index);
        },
        { concurrency: 50, onError() {} },
      );
      defer(() => worker.stop());
      return (_, index) => arrivals.after(index, () => queue.add(index));
    },
  },
  saga: {
    requests: 20,
    open({ kv, value, defer, hold, sleep }) {
      const saga = kv.saga<string>(
        'order',
        [
          { name: 'reserve', run: ({ tx, input }) => tx.update(input, increment) },
          { name: 'charge', run: ({ signal }) => hold(signal, sleep(WORK_MS)) },
          {
            name: 'confirm',
            run({ tx, runId }) {
              tx.put(`order/${runId}`, value);
              tx.in(kv.namespace('carts/')).delete(runId);
              tx.add(kv.queue('outbox'), runId);
              tx.append(kv.stream(runId), ['confirmed']);
            },
          },
        ],
        { onError() {} },
      );
      const resumer = saga.resume();
      defer(() => resumer.stop());
      return async (key, index) => {
        const result = await saga.run(`${index}`, key);
        if (result.state === 'undone') throw new Error(`The saga was undone: ${result.error}`);
        await saga.status(`${index}`);
      };
    },
  },
  lock: {
    requests: 6,
    open:
      ({ kv, hold, sleep }) =>
      async (key) => {
        const lock = await kv.lock(key);
        await hold(lock.signal, sleep(WORK_MS));
        await lock.release();
      },
  },
  tryLock: {
    requests: 4,
    open:
      ({ kv, hold, sleep }) =>
      async (key) => {
        const lock = await kv.tryLock(key);
        if (lock) await hold(lock.signal, sleep(WORK_MS));
        await lock?.release();
      },
  },
  election: {
    requests: 12,
    open:
      ({ kv, hold }) =>
      async (key) => {
        const election = kv.election(key);
        const term = await election.campaign('candidate');
        await hold(term.signal, find(election.observe()));
        await term.resign();
      },
  },
};
