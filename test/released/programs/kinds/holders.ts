import type { Consumer, Kv } from '../../../../src/index.js';

/**
 * Takes a lease, passes its signal to `work`, and gives the lease up when `work` has ended. An
 * undefined `leaseMs` stands for the pattern's default.
 */
export type Holding = (
  kv: Kv<string>,
  name: string,
  leaseMs: number | undefined,
  work: (lease: AbortSignal) => Promise<void>,
) => Promise<unknown>;

/** The patterns that hold a lease. */
export const HOLDERS: Readonly<Record<string, Holding>> = {
  async lock(kv, name, ttlMs, work) {
    const lock = await kv.lock(name, { ttlMs });
    await work(lock.signal);
    await lock.release();
  },
  async leadership(kv, name, ttlMs, work) {
    const term = await kv.election(name, { ttlMs }).campaign('leader');
    await work(term.signal);
    await term.resign();
  },
  async job(kv, name, leaseMs, work) {
    const queue = kv.queue(name);
    await queue.add('long');
    await new Promise<void>((resolve) => {
      const worker = queue.work(
        (_, { signal }) => work(signal).then(() => resolve(worker.stop())),
        { leaseMs, onError() {} },
      );
    });
  },
  saga: (kv, name, leaseMs, work) =>
    kv
      .saga(name, [{ name: 'long', run: ({ signal }) => work(signal) }], { leaseMs, onError() {} })
      .run('run', {}),
  async consumer(kv, name, leaseMs, work) {
    const stream = kv.stream(name);
    await stream.append(['long']);
    await new Promise<void>((resolve) => {
      const consumer: Consumer = stream.consume(name, {
        handle: (_, { signal }) => work(signal).then(() => resolve(consumer.stop())),
        leaseMs,
        onError() {},
      });
    });
  },
};
