// A consumer needs write access to its own keys and to its streams, which hold its checkpoints. The
// test grants these permissions step by step.

import { expect, test, vi } from 'vitest';
import { viewOf } from '../../../src/client/keys/view.js';
import { ConsumerKeys } from '../../../src/client/patterns/streams/consumers/consumer-keys.js';
import { readStatus } from '../../../src/client/patterns/streams/consumers/status.js';
import { StreamScope } from '../../../src/client/patterns/streams/stream-scope.js';
import { connect } from '../../../src/index.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { PATIENT } from '../../support/patient.js';
import { setAccess } from '../../support/set-access.js';

/** The status of a consumer that lacks write access to this prefix. */
const statusWithout = (prefix: string) => ({
  failing: 1,
  lastError: {
    stream: 'order/1',
    message: expect.stringContaining(`write access to "${prefix}"`),
  },
});

test('a consumer names each permission that it lacks, and calls no handler until it has all', async () => {
  await using cluster = await InProcessCluster.start(1, { tls: true });
  /** Lets the consumer's role `hook` read the streams, and write exactly these prefixes. */
  const grant = (...write: string[]) =>
    setAccess(cluster, { roles: { hook: { read: ['shop/stream/'], write } } });
  const connectAs = async (role: string) =>
    connect({
      endpoints: cluster.endpoints,
      identity: await cluster.ca.identity(role, `a-${role}`),
      ...PATIENT,
    });
  await grant();
  await using writer = await connectAs('writer');
  await using hook = await connectAs('hook');
  const shop = writer.namespace('shop/');
  await shop.stream('order/1').append(['placed']);
  const [handle, onError] = [vi.fn(), vi.fn()];
  await using consumer = hook
    .namespace('shop/')
    .streams('order/')
    .consume('c', { handle, onError, leaseMs: 600_000 });
  await expect.poll(() => consumer.status()).toMatchObject(statusWithout('shop/consumer/c/#'));

  // Reads the status through another role, as `kvctl consumer status` would.
  const keysAsWriter = new ConsumerKeys(new StreamScope(viewOf(shop), { prefix: 'order/' }), 'c');
  // The role may now write the consumer's own keys, but may not even read the streams.
  await setAccess(cluster, { roles: { hook: { write: ['shop/consumer/c/'] } } });
  await expect
    .poll(() => readStatus(keysAsWriter, {}))
    .toMatchObject(statusWithout('shop/stream/order/'));
  await expect(consumer.status()).rejects.toThrow('write access to "shop/stream/order/"');

  await grant('shop/consumer/c/');
  await expect.poll(() => onError.mock.lastCall?.[1]).toBeDefined();
  await expect
    .poll(() => readStatus(keysAsWriter, {}))
    .toMatchObject(statusWithout('shop/stream/order/'));
  expect(onError).toHaveBeenCalledWith(expect.objectContaining({ code: 'FORBIDDEN' }), {
    stream: 'order/1',
    position: 0,
  });
  expect(handle).not.toHaveBeenCalled();

  await grant('shop/consumer/c/', 'shop/stream/order/');
  await expect.poll(() => consumer.status()).toMatchObject({ lag: 0, failing: 0 });
  expect(handle).toHaveBeenCalledOnce();
});
