// The current SDK queues the waiters of a lock and hands the lock over. The SDK of 0.1.0 does
// neither, and both must still exclude each other.

import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { expect, test } from 'vitest';
import { HANDOVER_RECORD } from '../../../src/client/patterns/locks/lease-record.js';
import { connect } from '../../../src/index.js';
import { builtCheckout, kvctlOf } from '../../released/checkout.js';
import { KVCTL } from '../../support/kvctl.js';
import { ProcessCluster } from '../../support/process-cluster.js';

const RELEASE_0_1_0 = '4bc9043';
const checkout = builtCheckout(RELEASE_0_1_0);
const earlier = (await import(join(checkout, 'dist/src/index.js'))) as { connect: typeof connect };

test.each([
  ['this release', KVCTL],
  ['0.1.0', kvctlOf(checkout)],
])(
  'the current SDK and that of 0.1.0 never hold a lock together on a node of %s',
  async (_, program) => {
    await using cluster = await ProcessCluster.start(1, [], program);
    let last = { held: false, token: '' };
    await Promise.all(
      // Four current clients and two old ones compete for the lock.
      [connect, connect, connect, connect, earlier.connect, earlier.connect].map(async (open) => {
        await using kv = await open({ endpoints: cluster.endpoints, timeoutMs: 30_000 });
        for (let round = 0; round < 20; round++) {
          const lock = await kv.lock('jobs', { ttlMs: 60_000 });
          // The previous holder has let go, and the fencing token has grown.
          expect([last.held, last.token < lock.token]).toEqual([false, true]);
          last = lock;
          await sleep(2);
          expect(await lock.release()).toBe(true);
        }
      }),
    );
    // The old SDK must read the record of a handover as an expired lease.
    await using kv = await earlier.connect({ endpoints: cluster.endpoints });
    await kv.cas('lock/passed', { expect: 'absent' }, JSON.stringify(HANDOVER_RECORD));
    expect(await kv.lock('passed', { waitMs: 30_000 })).toHaveProperty('held', true);
  },
);
