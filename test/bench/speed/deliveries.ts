// Operations that last from a write until a worker, a consumer or a watch has received it.

import { randomUUID } from 'node:crypto';
import { json, type Kv } from '../../../src/index.js';
import { runCallers } from './callers.js';
import { someValue } from './draws.js';
import type { Seen, Task } from './task.js';

interface Message {
  readonly id: number;
  readonly padding: string;
}

interface Route {
  send(message: Message, caller: number): Promise<unknown>;
  stop(): Promise<unknown>;
}

/** `name` is new in each turn, so that no turn reads what earlier ones wrote. */
export type OpenRoute = (
  kv: Kv<Message>,
  name: string,
  receive: (message: Message) => void,
) => Route;

const WORKER_CONCURRENCY = 16;
const DELIVERED_WITHIN_MS = 60_000;

export const ROUTES: Partial<Record<Task['operation'], OpenRoute>> = {
  job(kv, name, receive) {
    const queue = kv.queue<Message>(name);
    const worker = queue.work(receive, { concurrency: WORKER_CONCURRENCY });
    return { send: (message) => queue.add(message), stop: () => worker.stop() };
  },
  'consumed-append'(kv, name, receive) {
    const consumer = kv.streams<Message>(`${name}/`).consume(name, {
      apply({ stream, event }, tx) {
        tx.put(`latest/${stream}`, event);
        receive(event);
      },
    });
    return {
      send: (message, caller) => kv.stream(`${name}/${caller}`).append([message]),
      stop: () => consumer.stop(),
    };
  },
  'watched-transaction'(kv, name, receive) {
    const changes = kv.watch({ prefix: `${name}/0/` });
    const following = (async () => {
      for await (const change of changes) if (change.type === 'put') receive(change.value);
    })();
    return {
      send: (message, caller) =>
        [0, 1, 2]
          .reduce((all, at) => all.put(`${name}/${at}/${caller}`, message), kv.transaction())
          .commit(),
      stop: () => Promise.all([changes[Symbol.asyncIterator]().return?.(), following]),
    };
  },
};

/** Each caller sends a message when its last one has been acknowledged and received. */
export async function runDeliveries(
  kv: Kv<Uint8Array>,
  open: OpenRoute,
  { inFlight, valueBytes, durationMs }: Record<'inFlight' | 'valueBytes' | 'durationMs', number>,
): Promise<Seen> {
  const { operate, stop } = openDeliveries(kv, open, randomUUID(), valueBytes);
  try {
    // The start of the receiver is not measured.
    await operate(0);
    return await runCallers(inFlight, durationMs, operate);
  } finally {
    await stop();
  }
}

/** `operate` sends a message, and waits until it has been acknowledged and received. */
export function openDeliveries(
  kv: Kv<Uint8Array>,
  open: OpenRoute,
  name: string,
  valueBytes: number,
  createCodec = json,
): { operate: (caller: number) => Promise<unknown>; stop: () => Promise<unknown> } {
  const waiting = new Map<number, () => void>();
  const route = open(kv.withCodec(createCodec<Message>()), name, ({ id }) => waiting.get(id)?.());
  let sent = 0;
  const operate = async (caller: number): Promise<void> => {
    const id = sent++;
    let timer: NodeJS.Timeout | undefined;
    const received = new Promise<void>((resolve, reject) => {
      waiting.set(id, resolve);
      timer = setTimeout(() => reject(new Error('a message has not arrived')), DELIVERED_WITHIN_MS);
    });
    try {
      const padding = someValue(valueBytes / 2).toString('hex');
      await Promise.all([received, route.send({ id, padding }, caller)]);
    } finally {
      clearTimeout(timer);
      waiting.delete(id);
    }
  };
  return { operate, stop: () => route.stop() };
}
