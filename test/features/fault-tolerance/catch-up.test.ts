import { beforeAll, expect, test } from 'vitest';
import type { RepairRow } from '../../../cli/admin/repair-all.js';
import { CatchUpState } from '../../../cli/commands/cluster/catch-up-state.js';
import { idsOf } from '../../../src/core/members/member-list.js';
import { lookAt, sampleRealStatus, without } from './statuses.js';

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

function compared(node: string, peer: string, reason = ''): RepairRow {
  return { node, peer, unreachable: false, complete: reason === '', reason, ...COUNTS };
}

test.each([
  ['aaabbb', 6, '', 'yes'],
  ['aaabbb', 6, 'n3 n6', 'yes'],
  ['aaabbb', 6, 'n2 n3', 'not-now'],
  ['aaabbb', 6, 'n5 n6', 'not-now'],
  ['aaabbbccc', 9, 'n3 n6 n9', 'yes'],
  ['aaabbbccc', 9, 'n7 n8 n9', 'not-now'],
  ['aaaaabbbbb', 6, 'n1 n10', 'yes'],
  ['abc', 3, '', 'yes'],
  ['abcd', 3, '', 'yes'],
])(
  'in zones %s with %i replicas and "%s" down, zone a can catch up: %s',
  (zones, replicas, down, answer) => {
    const look = without(lookAt(zones, replicas), down.split(' '));
    const up = idsOf(look.nodes.filter(({ report }) => report));
    const state = new CatchUpState('a');
    expect(state.check(look).answer).toBe('not-now');
    const repaired = idsOf(state.findRepairable(look));
    state.record(
      look,
      repaired.flatMap((node) => up.map((peer) => compared(node, peer))),
    );
    expect(state.check(look).answer).toBe(answer);
    expect(state.findRepairable(look).length === 0 || answer === 'not-now').toBe(true);
  },
);

test('only a complete comparison under the current member list counts', () => {
  const look = lookAt('ab', 2);
  const state = new CatchUpState('a');
  state.record(look, [compared('n1', 'n2', 'it took too long')]);
  expect(state.check(look).reason).toBe(
    'n1 may lack writes that only n2 had (n2: it took too long)',
  );
  state.record(look, [{ ...compared('n1', 'n2'), left: 2 } as RepairRow]);
  expect(state.check(look).reason).toContain('(n2: 2 keys could not be copied yet)');
  state.record(look, [compared('n1', 'n2')]);
  expect(state.check(look).answer).toBe('yes');
  const changed = { ...look, cluster: { ...look.cluster, placementVersion: 9 } };
  expect(state.check(changed).answer).toBe('not-now');
});
