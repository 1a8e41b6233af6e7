import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { expect, test } from 'vitest';
import { HANDOVER_RECORD } from '../../../src/client/patterns/locks/lease-record.js';
import { connect } from '../../../src/index.js';
import { builtCheckout, kvctlOf } from '../../released/checkout.js';
import { KVCTL } from '../../support/kvctl.js';
import { ProcessCluster } from '../../support/process-cluster.js';

const checkout = builtCheckout('4bc9043');
const earlier = (await import(join(checkout, 'dist/src/index.js'))) as { connect: typeof connect };

test.each([
  ['this release', KVCTL],
  ['0.1.0', kvctlOf(checkout)],
])('SDKs with and without queues share a lock on a node of %s', async (_, program) => {
  await using cluster = await ProcessCluster.start(1, [], program);
  let last = { held: false, token: '' };
  await Promise.all(
    [connect, connect, connect, connect, earlier.connect, earlier.connect].map(async (open) => {
      await using kv = await open({ endpoints: cluster.endpoints, timeoutMs: 30_000 });
      for (let turn = 0; turn < 20; turn++) {
        const lock = await kv.lock('jobs', { ttlMs: 60_000 });
        expect([last.held, last.token < lock.token]).toEqual([false, true]);
        last = lock;
        await sleep(2);
        expect(await lock.release()).toBe(true);
      }
    }),
  );
  await using kv = await earlier.connect({ endpoints: cluster.endpoints });
  await kv.cas('lock/passed', { expect: 'absent' }, JSON.stringify(HANDOVER_RECORD));
  expect(await kv.lock('passed', { waitMs: 30_000 })).toHaveProperty('held', true);
});
