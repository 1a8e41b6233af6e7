import assert from 'node:assert/strict';
import { json, type Kv } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import { Deliveries } from './deliveries.js';
import type { Workload } from './workload.js';

/** Stands for a sequence of events. It changes if one is lost, repeated or out of order. */
interface Digest {
  readonly length: number;
  readonly hash: number;
}

const EMPTY: Digest = { length: 0, hash: 0 };

/** A stream with two readers, which must agree: a consumer that stores its digest, and a watch. */
export function events(kv: Kv<string>): Workload<'append' | 'trim'> {
  const digests = kv.withCodec(json<Digest>());
  const stream = digests.stream<number>('events');
  const deliveries = new Deliveries();
  const readApplied = async () => (await digests.get('applied')) ?? EMPTY;
  const consumer = stream.consume('digest', {
    async apply({ event }, tx) {
      tx.put('applied', extend((await tx.get('applied')) ?? EMPTY, event));
    },
  });

  const stopping = new AbortController();
  let watched = EMPTY;
  const watch = async (): Promise<void> => {
    for await (const { event } of stream.watch({ signal: stopping.signal })) {
      assert(deliveries.receive(event), `the event ${event} is a duplicate, or was not appended`);
      watched = extend(watched, event);
    }
  };
  watch().catch((error: unknown) => stopping.abort(error));

  let readAtLastTrim = 0;
  return {
    operations: {
      append: () => deliveries.send((id) => stream.append([id])),
      async trim() {
        await stream.trim({ before: readAtLastTrim });
        readAtLastTrim = Math.min(watched.length, (await readApplied()).length);
      },
    },
    async check() {
      await eventually('both readers are at the end of the stream', async () => {
        stopping.signal.throwIfAborted();
        return watched.length === (await stream.length()) && (await consumer.status()).lag === 0;
      });
      await consumer.stop();
      stopping.abort();
      deliveries.check();
      assert.deepEqual(await readApplied(), watched, 'the consumer has applied other events');
    },
  };
}

function extend({ length, hash }: Digest, event: number): Digest {
  return { length: length + 1, hash: Math.imul(hash ^ event, 16_777_619) };
}
