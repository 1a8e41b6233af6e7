// The rows of nodes.ts. They use the same keys whether or not a cluster has key groups.

import { randomUUID } from 'node:crypto';
import type { Kv } from '../../../src/index.js';
import { keyOf, mustExist, putAll } from '../speed/callers.js';
import { below, someValue } from '../speed/draws.js';
import { openDeliveries, ROUTES, type OpenRoute } from '../speed/deliveries.js';
import { operationOf, type Operation } from '../speed/quorate-store.js';
import { VALUE_BYTES } from '../speed/rows.js';
import type { Data, Task } from '../speed/task.js';

/** One connection to a cluster. */
interface Client {
  readonly kv: Kv<Uint8Array>;
  readonly data: Data;
  /** The number of callers for the whole cluster. */
  readonly callers: number;
}

export interface OpenWorkload {
  readonly operate: Operation;
  readonly stop?: () => Promise<unknown>;
}

export interface Workload {
  readonly title: string;
  /** Callers per node. */
  readonly callers: number;
  /** Connections per node. Default: one for the cluster. */
  readonly connections?: number;
  /** Prepares the workload. This time is not measured. */
  open(client: Client): OpenWorkload | Promise<OpenWorkload>;
}

const GROUP_KEYS = 20;
const STREAM_EVENTS = 20;
const CALLERS_PER_QUEUE = 4;

export const WORKLOADS: Readonly<Record<string, Workload>> = {
  'group-transaction': {
    title: 'transaction of 3 puts in one group',
    callers: 16,
    open: ({ kv, data }) => ({ operate: () => putThree(kv, `cart/{${below(data.keys)}}`) }),
  },
  append: {
    title: 'append',
    callers: 8,
    open: ({ kv }) => ({
      operate: (caller) => kv.stream(`written/{${caller}}`).append([drawEvent()]),
    }),
  },
  read: { title: `read a stream of ${STREAM_EVENTS} events`, callers: 8, open: openStreams },
  job: { title: 'job, 2 queues for each node', callers: 2 * CALLERS_PER_QUEUE, open: openQueues },
  mix: { title: '`QUORUM` get and put, half each', callers: 64, open: ungrouped('mix') },
  connections: {
    title: 'get and put, 8 connections for each node',
    callers: 64,
    connections: 8,
    open: ungrouped('mix'),
  },
  linearizable: {
    title: '`LINEARIZABLE` put',
    callers: 64,
    open: ungrouped('put', 'LINEARIZABLE'),
  },
  transaction: {
    title: 'transaction of 3 unrelated puts',
    callers: 16,
    open: ungrouped('transaction', 'LINEARIZABLE'),
  },
  scan: { title: 'scan of 100 ungrouped keys', callers: 8, open: ungrouped('scan') },
  'groups-scan': {
    title: `scan of 100 keys in groups of ${GROUP_KEYS}`,
    callers: 8,
    open: ({ kv, data }) => ({
      async operate() {
        const range = { gte: groupedKeyOf(below(data.keys)), lt: 'user0', limit: 100 };
        for await (const entry of kv.scan(range)) mustExist(entry);
      },
    }),
  },
  'hot-group': {
    title: 'transaction of 3 puts, all in the same group',
    callers: 16,
    open: ({ kv, data }) => ({ operate: () => putThree(kv, `cart/{hot}/${below(data.keys)}`) }),
  },
};

/** Stores `data.keys` keys without a group, and as many in groups. */
export async function loadKeys(kv: Kv<Uint8Array>, data: Data): Promise<void> {
  const all = kv.with({ consistency: 'ALL' });
  let next = 0;
  await putAll(data, 0, (key, value) => all.put(key, value));
  await putAll(data, 0, (_, value) => all.put(groupedKeyOf(next++), value));
}

function groupedKeyOf(number: number): string {
  return `user/{${keyOf(Math.floor(number / GROUP_KEYS))}}/${number % GROUP_KEYS}`;
}

function ungrouped(
  operation: Task['operation'],
  consistency: Task['level'] = 'QUORUM',
): Workload['open'] {
  return ({ kv, data }) => ({
    operate: operationOf(kv.with({ consistency }), { operation }, data),
  });
}

function putThree(kv: Kv<Uint8Array>, prefix: string): Promise<unknown> {
  return [0, 1, 2]
    .reduce((all, at) => all.put(`${prefix}/${at}`, someValue(VALUE_BYTES)), kv.transaction())
    .commit();
}

function drawEvent(): string {
  return someValue(VALUE_BYTES / 2).toString('hex');
}

async function openStreams({ kv, callers }: Client): Promise<OpenWorkload> {
  const run = randomUUID();
  const streamOf = (caller: number) => kv.stream(`${run}/{${caller}}`);
  await Promise.all(
    Array.from({ length: callers }, async (_, caller) => {
      for (let events = 0; events < STREAM_EVENTS; events += 2)
        await streamOf(caller).append([drawEvent(), drawEvent()]);
    }),
  );
  return {
    async operate(caller) {
      let events = 0;
      for await (const _ of streamOf(caller).read()) events++;
      if (events !== STREAM_EVENTS) throw new Error(`a stream has ${events} events`);
    },
  };
}

async function openQueues({ kv, callers }: Client): Promise<OpenWorkload> {
  const queues = Array.from({ length: callers / CALLERS_PER_QUEUE }, (_, at) =>
    openDeliveries(kv, ROUTES.job as OpenRoute, `${randomUUID()}{${at}}`, VALUE_BYTES),
  );
  await Promise.all(queues.map(({ operate }) => operate(0)));
  return {
    operate: (caller) => (queues[caller % queues.length] as OpenWorkload).operate(caller),
    stop: () => Promise.all(queues.map(({ stop }) => stop())),
  };
}
