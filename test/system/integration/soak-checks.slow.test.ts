// The soak benchmark's verdict is published, so its checks must notice wrong data. Each case starts
// one of its workloads, and then changes the data behind the workload's back.
//
// A case has a part of the expected error message, the workload, and the change. `keyOf(n)` and
// `valueOf(n)` are the nth key and value that a workload writes.

import { expect, test } from 'vitest';
import type { Kv } from '../../../src/index.js';
import { startTestStore } from '../../../src/testing/test-store.js';
import { events } from '../../bench/soak/events.js';
import { jobs } from '../../bench/soak/jobs.js';
import { deletedKeys, expiringKeys, overwrittenKeys } from '../../bench/soak/keys.js';
import { valueOf } from '../../bench/soak/ledger.js';
import { transfers } from '../../bench/soak/transfers.js';
import type { Workload } from '../../bench/soak/workload.js';
import { keyOf } from '../../bench/speed/callers.js';

type Case = [
  message: string,
  start: (kv: Kv<string>) => Workload<string> | Promise<Workload<string>>,
  tamper: (kv: Kv<string>) => Promise<unknown>,
];

test.each<Case>([
  ['holds 999', (kv) => overwrittenKeys(kv, /* count */ 5), (kv) => kv.put(keyOf(1), valueOf(999))],
  ['holds nothing', (kv) => overwrittenKeys(kv, /* count */ 5), (kv) => kv.delete(keyOf(1))],
  [
    'instead of nothing',
    (kv) => deletedKeys(kv, /* count */ 1),
    (kv) => kv.put(`churn/${keyOf(0)}`, valueOf(0)),
  ],
  ['has not expired', (kv) => expiringKeys(kv, /* ttlMs */ 10), (kv) => kv.put('ttl/1', '')],
  ['is off by', transfers, (kv) => kv.delete('account/1')],
  ['no job has deleted', jobs, (kv) => kv.put('order/9', '')],
])(
  'the check of a workload passes, and after tampering fails with "%s"',
  async (message, start, tamper) => {
    await using store = await startTestStore();
    const workload = await start(store.kv);
    for (const operation of Object.values(workload.operations))
      for (let round = 0; round < 3; round++) await operation();
    await workload.check();
    await tamper(store.kv);
    await expect(workload.check()).rejects.toThrow(message);
  },
);

test.each<Case>([
  ['has applied other events', events, (kv) => kv.put('applied', '{"length":0,"hash":1}')],
  ['was not appended', events, (kv) => kv.stream('events').append([0])],
])(
  'after tampering, the check of the stream workload fails with "%s"',
  async (message, start, tamper) => {
    await using store = await startTestStore();
    const workload = await start(store.kv);
    await tamper(store.kv);
    await expect(workload.check()).rejects.toThrow(message);
  },
);
