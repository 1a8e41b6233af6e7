// `kvctl explain` shows each replica's copy of a key. It first asks one coordinator (`explain`),
// and then directly asks the replicas that did not respond to it (`explainLocal`).

import { expect, test, vi } from 'vitest';
import { gatherCopies } from '../../../cli/admin/gather-copies.js';
import type { Settings } from '../../../cli/options/settings.js';
import { KvError } from '../../../src/core/errors.js';
import type { Clock } from '../../../src/io/ports/clock.js';
import type { Node } from '../../../src/node/create-node.js';
import { createRepairHandlers } from '../../../src/node/repairs.js';

test('if a replica is frozen, the two steps of explain together take no longer than its timeout', async () => {
  let nowMs = 0;
  using clock = vi.spyOn(performance, 'now');
  clock.mockImplementation(() => nowMs);
  // A fake client, in which each call that depends on the frozen n2 uses up all of its time.
  const getPooledClient = (_: string, timeoutMs: number) => ({
    describe: () => Promise.resolve({ nodeId: 'n1', members: [{ id: 'n2', address: 'n2:1' }] }),
    status: () => Promise.resolve({ nodeId: 'n2', peers: [] }),
    explain(_key: Uint8Array, waitMs = timeoutMs) {
      nowMs += waitMs;
      return Promise.resolve({ replicas: [{ node: 'n2', result: 'failed' }] });
    },
    explainLocal() {
      nowMs += timeoutMs;
      return Promise.reject(new KvError('TIMED_OUT', 'frozen'));
    },
  });
  const settings = { endpoints: ['n1:1'], timeoutMs: 40, statusTimeoutMs: 40, getPooledClient };
  const { states } = await gatherCopies(Buffer.from('k'), settings as unknown as Settings);
  expect(states).toMatchObject([{ node: 'n2', reason: 'frozen' }]);
  expect(nowMs).toBe(40);
});

test('explain shows a stage whose vote was withdrawn as undecided, because the other replicas may commit it', () => {
  const stage = { key: new Uint8Array(64), coordinatorId: 'n1', vote: 'withdrawn' };
  // Only the parts of a node that the handler reads.
  const node = {
    buildWelcome: () => ({ nodeId: 'n1' }),
    replicasOf: () => ['n1'],
    replica: {
      stages: { findSynced: () => ({ stage }) },
      horizons: { of: () => ({ promised: [], committed: [] }) },
    },
    maintenance: { antiEntropy: { peers: [] } },
  };
  const handlers = createRepairHandlers(node as unknown as Node, { wallMs: () => 0 } as Clock);
  expect(handlers.local(Buffer.from('k')).stage?.outcome).toBe('undecided');
});
