import { join } from 'node:path';
import { expect, test } from 'vitest';
import * as current from '../../../src/index.js';
import { builtCheckout } from '../../released/checkout.js';
import { PATIENT } from '../../support/patient.js';
import { ProcessCluster } from '../../support/process-cluster.js';
import { upTo } from '../../support/shared-store.js';

test('SDKs of 0.7.0 and of today append to a stream that is being trimmed, and share no position', async () => {
  const older = (await import(
    join(builtCheckout('0d9befa6'), 'dist/src/index.js')
  )) as typeof current;
  await using cluster = await ProcessCluster.start(3);
  const options = { endpoints: cluster.endpoints, ...PATIENT };
  await using oldKv = await older.connect(options);
  await using newKv = await current.connect(options);
  const lengths: number[] = [];
  const append = async (kv: current.Kv<string>): Promise<void> => {
    for (const n of upTo(200))
      await kv
        .stream('s')
        .append([n])
        .then(
          ({ length }) => lengths.push(length),
          (error: unknown) =>
            expect([kv === oldKv, error]).toMatchObject([true, { outcome: 'none' }]),
        );
  };
  const trim = async (): Promise<void> => {
    for (const _ of upTo(50)) await newKv.stream('s').trim({ keepLast: 0 });
  };
  await Promise.all([append(oldKv), append(newKv), trim()]);
  expect(lengths.length).toBeGreaterThan(300);
  const length = await oldKv.stream('s').length();
  expect(lengths.toSorted((a, b) => a - b)).toEqual(upTo(length).map((n) => n + 1));
});
