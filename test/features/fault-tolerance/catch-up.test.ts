// Tests when `kvctl cluster catch-up` concludes that a zone has all writes of the other zones.
// `zones` has one letter per node: in `aab`, n1 and n2 are in zone a, and n3 is in zone b.
//
// The answer is `yes`, or `not-now` while the zone may lack writes. `findRepairable` lists the
// nodes that still need a repair, and `record` takes the results of repairs.

import { beforeAll, expect, test } from 'vitest';
import type { RepairRow } from '../../../cli/admin/repair-all.js';
import { CatchUpState } from '../../../cli/commands/cluster/catch-up-state.js';
import { idsOf } from '../../../src/core/members/member-list.js';
import { buildStatus, sampleRealStatus, withNodesDown } from './statuses.js';

beforeAll(sampleRealStatus);

const COUNTS = {
  partitions: 0,
  differing: 0,
  pulled: 0,
  pushed: 0,
  left: 0,
  bytes: 0,
  durationMs: 0,
};

/** The result of one repair between two nodes. With a `reason`, the repair is incomplete. */
function compared(node: string, peer: string, reason = ''): RepairRow {
  return { node, peer, unreachable: false, complete: reason === '', reason, ...COUNTS };
}

test.each([
  { zones: 'aaabbb', replicas: 6, down: '', answer: 'yes' },
  { zones: 'aaabbb', replicas: 6, down: 'n3 n6', answer: 'yes' },
  { zones: 'aaabbb', replicas: 6, down: 'n2 n3', answer: 'not-now' },
  { zones: 'aaabbb', replicas: 6, down: 'n5 n6', answer: 'not-now' },
  { zones: 'aaabbbccc', replicas: 9, down: 'n3 n6 n9', answer: 'yes' },
  { zones: 'aaabbbccc', replicas: 9, down: 'n7 n8 n9', answer: 'not-now' },
  { zones: 'aaaaabbbbb', replicas: 6, down: 'n1 n10', answer: 'yes' },
  { zones: 'abc', replicas: 3, down: '', answer: 'yes' },
  { zones: 'abcd', replicas: 3, down: '', answer: 'yes' },
])(
  'in zones $zones with $replicas replicas and the nodes $down down, catching up zone a gets the answer $answer',
  ({ zones, replicas, down, answer }) => {
    const status = withNodesDown(buildStatus(zones, replicas), down.split(' '));
    const up = idsOf(status.nodes.filter(({ report }) => report));
    const state = new CatchUpState('a');
    expect(state.check(status).answer).toBe('not-now');
    const repaired = idsOf(state.findRepairable(status));
    state.record(
      status,
      repaired.flatMap((node) => up.map((peer) => compared(node, peer))),
    );
    expect(state.check(status).answer).toBe(answer);
    expect(state.findRepairable(status).length === 0 || answer === 'not-now').toBe(true);
  },
);

test('a zone catches up only through a complete comparison under the current member list', () => {
  const status = buildStatus('ab', 2);
  const state = new CatchUpState('a');
  state.record(status, [compared('n1', 'n2', 'it took too long')]);
  expect(state.check(status).reason).toBe(
    'n1 may lack writes that only n2 had (n2: it took too long)',
  );
  // `left` counts the keys that the repair could not copy.
  state.record(status, [{ ...compared('n1', 'n2'), left: 2 } as RepairRow]);
  expect(state.check(status).reason).toContain('(n2: 2 keys could not be copied yet)');
  state.record(status, [compared('n1', 'n2')]);
  expect(state.check(status).answer).toBe('yes');
  // Any other version stands for a new member list.
  const changed = { ...status, cluster: { ...status.cluster, placementVersion: 9 } };
  expect(state.check(changed).answer).toBe('not-now');
});
