import type { Kv } from '../../../../src/index.js';
import { Arrivals, collect, find, increment, type CallKinds } from './kind.js';

async function storeStream(kv: Kv<string>, key: string): Promise<void> {
  for (const event of ['placed', 'paid']) await kv.stream(key).append([event]);
}

/** Event streams and their consumers. */
export const STREAM_KINDS: CallKinds = {
  'stream append': {
    requests: 3,
    open:
      ({ kv, value }) =>
      (key) =>
        kv.stream(key).append([value]),
  },
  'stream length and conditional append': {
    requests: 5,
    open:
      ({ kv, value }) =>
      async (key) => {
        const stream = kv.stream(key);
        await stream.append([value], { expected: await stream.length() });
      },
  },
  'stream read': {
    requests: 3,
    prepare: storeStream,
    open:
      ({ kv }) =>
      (key) =>
        collect(kv.stream(key).read()),
  },
  'stream watch': {
    requests: 10,
    prepare: storeStream,
    open:
      ({ kv }) =>
      (key) =>
        find(kv.stream(key).watch()),
  },
  'stream list': {
    requests: 4,
    prepare: storeStream,
    open:
      ({ kv }) =>
      (key) =>
        collect(kv.streams(key).list()),
  },
  'stream trim': {
    requests: 8,
    needsOwnKey: true,
    prepare: storeStream,
    open:
      ({ kv }) =>
      (key) =>
        kv.stream(key).trim({ keepLast: 1 }),
  },
  'stream redact': {
    requests: 8,
    needsOwnKey: true,
    prepare: storeStream,
    open:
      ({ kv }) =>
      (key) =>
        kv.stream(key).redact(0, 'redacted'),
  },
  'stream delete': {
    requests: 10,
    needsOwnKey: true,
    prepare: storeStream,
    open:
      ({ kv }) =>
      (key) =>
        kv.stream(key).delete(),
  },
  'stream snapshot': {
    requests: 5,
    prepare: storeStream,
    open:
      ({ kv, value }) =>
      async (key) => {
        const stream = kv.stream(key);
        await stream.saveSnapshot({ state: value, length: 2 });
        await stream.loadSnapshot();
      },
  },
  'event that a consumer applies': {
    requests: 15,
    open({ kv, defer }) {
      const arrivals = new Arrivals();
      const consumer = kv.streams<number>('key').consume('totals', {
        async apply({ stream, event }, tx) {
          tx.put(`total/${stream}`, increment(await tx.get(`total/${stream}`)));
          arrivals.report(event);
        },
        onError() {},
      });
      defer(async () => {
        await consumer.stop();
        await consumer.status();
      });
      return (key, index) => arrivals.after(index, () => kv.stream(key).append([index]));
    },
  },
  'event that a consumer handles': {
    requests: 6,
    open({ kv, defer, hold, sleep }) {
      const arrivals = new Arrivals();
      const stream = kv.stream<number>('events');
      const consumer = stream.consume('mailer', {
        async handle({ event }, { signal }) {
          await hold(signal, sleep(1));
          arrivals.report(event);
        },
        onError() {},
      });
      defer(() => consumer.stop());
      return (_, index) => arrivals.after(index, () => stream.append([index]));
    },
  },
};
