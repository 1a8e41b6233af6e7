// Uses one stream from the SDK of the latest release and from the current one. `upTo(n)` lists the
// numbers from 0 to n - 1.

import { join } from 'node:path';
import { expect, test } from 'vitest';
import * as current from '../../../src/index.js';
import { builtLatest } from '../../released/checkout.js';
import { PATIENT } from '../../support/patient.js';
import { ProcessCluster } from '../../support/process-cluster.js';
import { upTo } from '../../support/shared-store.js';

test('consumers and producers of the latest release and of this one take turns, and each event is applied once', async () => {
  const older = (await import(join(builtLatest(), 'dist/src/index.js'))) as typeof current;
  await using cluster = await ProcessCluster.start(3);
  const options = { endpoints: cluster.endpoints, ...PATIENT };
  await using oldKv = await older.connect(options);
  await using newKv = await current.connect(options);
  // The bits of a stream's number select the old or the new producer in each of the four rounds.
  const streams = upTo(16);
  for (const [round, kv] of [oldKv, newKv, oldKv, newKv].entries()) {
    for (const n of streams) {
      const stream = ((n >> round) & 1 ? oldKv : newKv).stream(`s/${n}`);
      await stream.append([round]);
      await stream.append([round]);
      // Replaces the round's first event with the same value, so the expected result does not
      // change.
      await stream.redact(2 * round, round);
      await stream.trim({ keepLast: 3 });
    }
    await using consumer = kv.streams<number>('s/').consume('c', {
      apply: async ({ stream, event }, tx) =>
        tx.put(stream, `${(await tx.get(stream)) ?? ''}${event}`),
    });
    await expect.poll(() => consumer.status()).toMatchObject({ lag: 0, missed: 0 });
  }
  // The consumer has appended each event to a key named after its stream: two events from each
  // round.
  expect(await newKv.getMany(streams.map((n) => `s/${n}`))).toEqual(streams.map(() => '00112233'));
});
