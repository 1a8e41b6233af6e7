// `kv.close()` must let every call that has begun finish, even if the call has further requests to
// send. The tests run on three simulated nodes.

import { promisify } from 'node:util';
import session from 'express-session';
import { expect, test } from 'vitest';
import { quorateStore } from '../../../src/adapters/express-session.js';
import { KeyvQuorate } from '../../../src/adapters/keyv.js';
import { quorateDriver } from '../../../src/adapters/unstorage.js';
import type { Kv } from '../../../src/index.js';
import { withSimCluster } from '../../sim/world/sim-cluster.js';
import { upTo } from '../../support/shared-store.js';
import { startClient } from './sim-client.js';

const SESSION = { user: 'ada', cookie: { maxAge: 100_000, originalMaxAge: 100_000 } };

function sessionsOf(kv: Kv<string>) {
  const store = quorateStore(session, kv) as Required<session.Store>;
  return {
    set: () => promisify(store.set)('id', SESSION),
    touch: () => promisify(store.touch)('id', SESSION),
    destroy: () => promisify(store.destroy)('id'),
    length: promisify(store.length),
    all: promisify(store.all),
  };
}

/** Calls that take several requests, or wait in a queue of the SDK before their first one. */
const CALLS: Record<string, (kv: Kv<string>) => Promise<unknown>[]> = {
  'a get after a put at ONE': (kv) => [kv.put('k', 'v', { consistency: 'ONE' }), kv.get('k')],
  'a large batch': (kv) => [kv.putMany(upTo(2_500).map((n) => [`k${n}`, 'v']))],
  'linearizable puts of one key': (kv) =>
    upTo(3).map((n) => kv.put('k', `${n}`, { consistency: 'LINEARIZABLE' })),
  count: (kv) => [kv.count('old/', { pageSize: 1 })],
  deletePrefix: (kv) => [kv.deletePrefix('old/', { pageSize: 1 })],
  'a session': (kv) => [kv.session().put('k', 'v'), kv.session().get('k')],
  'a job with an id': (kv) => [1, 2].map((n) => kv.queue('q').add(n, { id: 'job' })),
  'stats, retry and remove of a queue': (kv) => {
    const queue = kv.queue('q');
    return [queue.stats(), queue.retry('job'), queue.remove('job')];
  },
  appends: (kv) => [1, 2, 3].map((n) => kv.stream('s').append([n])),
  'a conditional append': (kv) => [kv.stream('s').append([1], { expected: 0 })],
  'a trim': (kv) => [kv.stream('s').trim({ keepLast: 0 })],
  'the snapshot of a stream': (kv) => {
    const stream = kv.stream('s');
    return [stream.saveSnapshot({ state: 1, length: 0 }), stream.loadSnapshot(), stream.length()];
  },
  'a transaction with a job and an event': (kv) => [
    kv.transaction().add(kv.queue('q'), 1, { id: 'job' }).append(kv.stream('s'), [1]).commit(),
  ],
  'a merging counter': (kv) => [kv.mergingCounter('c').add(), kv.mergingCounter('c').get()],
  'a merging set and map': (kv) => [kv.mergingSet('s').add('a'), kv.mergingMap('m').set('a', 1)],
  'the status of a saga': (kv) => [kv.saga('s', [{ name: 'step', run() {} }]).status('run')],
  'the session store': (kv) => {
    const store = sessionsOf(kv);
    return [store.set(), store.touch(), store.destroy(), store.length(), store.all()];
  },
  'the keyv adapter': (kv) => {
    const store = new KeyvQuorate(kv);
    return [store.delete('k'), store.set('k', 1), store.get('k'), store.clear()];
  },
  'the unstorage driver': (kv) => {
    const driver = quorateDriver(kv);
    return [driver.setItem('k', 'v'), driver.getKeys(), driver.clear(), driver.getItem('k')];
  },
};

test.each(Object.entries(CALLS))(
  'close lets the calls in flight finish, and refuses later ones: %s',
  (_, makeCalls) =>
    withSimCluster(3, {}, async (sim) => {
      const { kv } = await startClient(sim, 'closing');
      await kv.transaction().put('old/1', 'v').put('old/2', 'v').put('old/3', 'v').commit();
      const [early, closing, late] = [makeCalls(kv), kv.close(), makeCalls(kv)];
      const refusals = late.map((call) => expect(call).rejects.toThrow('has been closed'));
      await Promise.all([...early, closing, ...refusals]);
    }),
);

test('a session that is touched and destroyed just before close is gone', () =>
  withSimCluster(3, {}, async (sim) => {
    const [{ kv }, other] = [await startClient(sim, 'closing'), await startClient(sim, 'other')];
    const store = sessionsOf(kv);
    await store.set();
    await Promise.allSettled([store.touch(), store.destroy(), kv.close()]);
    expect(await other.kv.get('sess/id')).toBeUndefined();
  }));
