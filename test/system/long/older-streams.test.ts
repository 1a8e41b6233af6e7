// Uses one stream from the SDK of an earlier release and from the current one. `upTo(n)` lists the
// numbers from 0 to n - 1.

import { join } from 'node:path';
import { expect, test } from 'vitest';
import * as current from '../../../src/index.js';
import { builtCheckout } from '../../released/checkout.js';
import { RELEASED } from '../../released/releases.js';
import { PATIENT } from '../../support/patient.js';
import { ProcessCluster } from '../../support/process-cluster.js';
import { upTo } from '../../support/shared-store.js';

test('the SDK of 0.7.0 and the current one never append at the same position while a stream is trimmed', async () => {
  const older = (await import(
    join(builtCheckout(RELEASED['0.7.0']), 'dist/src/index.js')
  )) as typeof current;
  await using cluster = await ProcessCluster.start(3);
  const options = { endpoints: cluster.endpoints, ...PATIENT };
  await using oldKv = await older.connect(options);
  await using newKv = await current.connect(options);
  // Each append returns the stream's new length, so two appends at one position would return the
  // same.
  const lengths: number[] = [];
  const append = async (kv: current.Kv<string>): Promise<void> => {
    for (const n of upTo(200))
      await kv
        .stream('s')
        .append([n])
        .then(
          ({ length }) => lengths.push(length),
          (error: unknown) =>
            // Only the old SDK may fail, and only without effect.
            expect([kv === oldKv, error]).toMatchObject([true, { outcome: 'none' }]),
        );
  };
  const trim = async (): Promise<void> => {
    for (const _ of upTo(50)) await newKv.stream('s').trim({ keepLast: 0 });
  };
  await Promise.all([append(oldKv), append(newKv), trim()]);
  // Most of the 400 appends must have succeeded.
  expect(lengths.length).toBeGreaterThan(300);
  const length = await oldKv.stream('s').length();
  expect(lengths.toSorted((a, b) => a - b)).toEqual(upTo(length).map((n) => n + 1));
});

test('consumers and producers of 0.8.0 and of this release take turns, and each event is applied once', async () => {
  const older = (await import(
    join(builtCheckout(RELEASED['0.8.0']), 'dist/src/index.js')
  )) as typeof current;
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
