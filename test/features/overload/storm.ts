// Generates an open-loop load, which does not slow down when the cluster does.

import { KvError, type Kv } from '../../../src/index.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';

/**
 * Gives the clients a round trip of about 40 ms: the simulated delay of 0.3 ms each way, times 70.
 */
export function moveClientsAway({ world }: SimCluster): void {
  const clients = world.shape.nodes;
  for (let node = 0; node < clients; node++) {
    world.network.slowDown(clients, node, 70);
    world.network.slowDown(node, clients, 70);
  }
}

export interface CallEnd {
  /** Both times count from the start of the load. */
  readonly beganMs: number;
  readonly endedMs: number;
  readonly error: KvError | undefined;
}

/**
 * Starts calls at a steady rate, without waiting for earlier ones, and spreads them over the
 * connections. Resolves when all calls have ended.
 */
export async function callAtRate(
  sim: SimCluster,
  kvs: readonly Kv<string>[],
  perSecond: number,
  seconds: number,
  call: (kv: Kv<string>, n: number) => Promise<unknown>,
): Promise<CallEnd[]> {
  const { kernel } = sim.world;
  const startMs = kernel.nowMs;
  const calls: Promise<CallEnd>[] = [];
  for (let n = 0; n < perSecond * seconds; n++) {
    const dueMs = startMs + (n * 1_000) / perSecond;
    if (dueMs > kernel.nowMs) await sim.sleep(Math.max(dueMs - kernel.nowMs, 2));
    const beganMs = kernel.nowMs - startMs;
    const end = (error?: KvError) => ({ beganMs, endedMs: kernel.nowMs - startMs, error });
    calls.push(call(kvs[n % kvs.length] as Kv<string>, n).then(() => end(), end));
  }
  return Promise.all(calls);
}

export function successesPerSecond(ends: readonly CallEnd[], fromMs: number, toMs: number): number {
  const within = ends.filter(({ error, endedMs }) => !error && endedMs >= fromMs && endedMs < toMs);
  return (within.length * 1_000) / (toMs - fromMs);
}

const decrement = (left = '0') => `${Number(left) - 1}`;
const order = ([left]: (string | undefined)[]) => [decrement(left), 'placed'];
const sagas = new WeakMap<Kv<string>, ReturnType<Kv<string>['saga']>>();

/** Kinds of calls that all change one hot key, as the orders for one item in a shop do. */
export const HOT_KEY_CALLS = {
  atomic: (kv) => kv.atomic('stock', decrement),
  orders: (kv, n) => kv.atomic(['stock', `order/${n}`], order),
  sharedOrders: (kv, n) => kv.atomic(['stock', `order/${n}`], order, { shareCommit: true }),
  transactions: (kv, n) => kv.transaction().put('stock', `${n}`).put(`order/${n}`, '').commit(),
  checks: async (kv, n) => {
    const found = await kv.getEntry('stock');
    const { committed } = await kv
      .transaction()
      .check('stock', found)
      .put('stock', `${n}`)
      .commit();
    if (!committed) throw new KvError('STALE', 'the check has failed');
  },
  appends: (kv, n) => kv.stream('sales').append([n]),
  counters: (kv) => kv.counter('stock').add(-1),
  gauges: (kv, n) => kv.counter('stock').add(n % 7 < 3 ? 1 : -1),
  sagas(kv, n) {
    const saga =
      sagas.get(kv) ??
      kv.saga('buy', [
        { name: 'reserve', run: ({ tx }) => tx.update('stock', decrement) },
        { name: 'confirm', run: ({ tx, runId }) => tx.put(`order/${runId}`, 'placed') },
      ]);
    sagas.set(kv, saga);
    return saga.run(`${n}`, {});
  },
} satisfies Record<string, (kv: Kv<string>, n: number) => Promise<unknown>>;
