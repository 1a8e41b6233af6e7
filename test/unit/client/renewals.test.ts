// `Renewals` keeps a lease alive by calling `renew` regularly. The holder may rely on the lease for
// `validMs` after it was `acquired`. Then `onLost` is called with the reason `expired`.

import { expect, test } from 'vitest';
import { viewOf } from '../../../src/client/keys/view.js';
import { readSendTime, Renewals } from '../../../src/client/patterns/renewals.js';
import { FakeCluster } from './fake-cluster.js';

test('a lease expires without another error if less than a millisecond is left for its renewal', async () => {
  const cluster = new FakeCluster();
  const kv = await cluster.connect();
  const { connection } = viewOf(kv);
  const acquired = readSendTime(connection);
  // Half a millisecond before `validMs` ends, which is less than the shortest valid timeout.
  await cluster.time.advance(899.5);
  const errors: unknown[] = [];
  const renewals = new Renewals(
    connection,
    {
      durationMs: 1_000,
      validMs: 900,
      renew: (options) => kv.put('lease', 'held', options).then(() => true),
      onError: (error) => errors.push(error),
      onLost: (reason) => errors.push(reason),
    },
    acquired,
  );
  await cluster.time.advance(1);
  renewals.stop();
  expect(errors).toEqual(['expired']);
});
