// The pure functions that plan a membership change and judge its progress. No cluster runs here.
//
// A change takes three member lists. `plan` returns the planned list, or undefined if there is
// nothing to do. `advanceChange` returns the next list: switched, and then final. `next` holds the
// members after a planned change. `absent` lists the nodes that the operator has declared dead, and
// `lost` those that a rescue gives up. `replicating` sets the replication factor.
import { describe, expect, test } from 'vitest';
import { Layout } from '../../../src/core/members/layout.js';
import {
  describeChange,
  findEndangeredPartitions,
  includesChange,
  planMemberChange,
  findLostPartitions,
  type MemberChange,
} from '../../../src/core/members/member-change.js';
import {
  descendsFrom,
  EVERY_PARTITION,
  createInitialList,
  idsOf,
  isLostSince,
  MAX_MEMBERS,
  advanceChange,
  type MemberList,
} from '../../../src/core/members/member-list.js';
import {
  advancePartitionStates,
  type PartitionState,
} from '../../../src/core/members/partition-states.js';
import { isFilled, isSynced, listSources } from '../../../src/core/members/sources.js';
import type { MemberReport } from '../../../src/io/messages/member-rpcs.js';
import {
  buildChangeProgress,
  findPendingNodes,
} from '../../../src/maintenance/members/change-progress.js';
import { adding, removing, replacing, replicating } from './changing-cluster.js';

/** A first list of the nodes n1, n2, ..., with one letter for the zone of each. */
function createList(zones: string, replication = zones.length): MemberList {
  const members = zones.split('').map((zone, at) => ({ id: `n${at + 1}`, address: '', zone }));
  return createInitialList({ members, replication });
}

const plan = (list: MemberList, change: MemberChange) =>
  planMemberChange(new Layout(list), change, 'nonce') as MemberList;
const switchTo = (list: MemberList, change: MemberChange) => advanceChange(plan(list, change));
const rescuing = (...lost: string[]): MemberChange => ({ kind: 'rescue', lost, absent: [] });
const moving = (id: string, zone: string): MemberChange => ({ kind: 'zone', id, zone, absent: [] });
const ABORT: MemberChange = { kind: 'abort', absent: [] };

const THREE = createList('abc');
const FIVE = createList('abcde');
/** The three lists by which n4 replaces n3. */
const PLANNED = plan(THREE, replacing('n3', 'n4'));
const SWITCHED = advanceChange(PLANNED);
const FINAL = advanceChange(SWITCHED);

/** The consistency levels whose requests must wait for the end of the change, in partition 0. */
const listHeldBack = (list: MemberList) =>
  (['QUORUM', 'LOCAL_QUORUM', 'ALL'] as const).filter((level) =>
    new Layout(list).mustWaitForChange(0, level),
  );

describe('planning a change', () => {
  test.each([
    ['n3 leaves', removing('n3')],
    ['n4 joins with 256 of 256 partitions, n3 leaves', replacing('n3', 'n4')],
    ['n2 moves to zone z', moving('n2', 'z')],
    ['the replication factor becomes 2', replicating(2)],
  ])('"%s" takes three lists, and asking again adds none', (description, change) => {
    const planned = plan(THREE, change);
    const lists = [planned, advanceChange(planned), advanceChange(advanceChange(planned))];
    expect(lists.map(({ version }) => version)).toEqual([2, 3, 4]);
    expect(lists.map(describeChange)).toEqual([description, description, '']);
    expect(lists.map((list) => includesChange(list, ABORT))).toEqual([false, false, true]);
    for (const list of lists) expect(plan(list, change)).toBeUndefined();
  });

  test.each([
    ['the last member', createList('a'), removing('n1')],
    ['the limit is', createList('a'.repeat(MAX_MEMBERS), 1), adding('extra')],
    ['is already a member', THREE, replacing('n3', 'n2')],
    ['would lose two replicas at once', THREE, replicating(1)],
    [
      'at once in zone a',
      createList('aaa'),
      { kind: 'add', absent: [], nodes: ['b', 'c'].map((id) => ({ id, zone: id, address: '' })) },
    ],
    ['another change', PLANNED, removing('n2')],
    ['another change', PLANNED, replacing('n3', 'n5')],
    ['another change', PLANNED, moving('n3', 'z')],
    ['too late to abort', SWITCHED, ABORT],
    ['too late to abort', plan(THREE, rescuing('n2', 'n3')), ABORT],
    ['too few replicas are left', THREE, replacing('n3', 'n4', /* dead */ 'n2', 'n3')],
    ['too few replicas are left', THREE, removing('n3', /* dead */ 'n2')],
    ['no member would be left', THREE, rescuing('n1', 'n2', 'n3')],
  ] as const)('is refused with "%s"', (message, list, change) => {
    expect(() => plan(list, change)).toThrow(message);
  });

  test('a cluster can grow to exactly the limit', () => {
    const list = createList('a'.repeat(MAX_MEMBERS - 1), 1);
    expect(plan(list, adding('last')).next?.members).toHaveLength(MAX_MEMBERS);
  });

  test('an abort restores the members and forgets who was declared dead', () => {
    expect(plan(plan(THREE, removing('n3', /* dead */ 'n3')), ABORT)).toEqual({
      ...THREE,
      version: 3,
    });
    expect(plan(THREE, ABORT)).toBeUndefined();
  });

  test('removing a dead node during another change only declares it dead', () => {
    for (const list of [PLANNED, SWITCHED])
      expect(plan(list, removing('n2', /* dead */ 'n2'))).toEqual({
        ...list,
        version: list.version + 1,
        absent: ['n2'],
      });
  });

  test('replacements inherit a seat, and a returning name gets a new one', () => {
    expect(plan(FINAL, replacing('n4', 'n0')).next?.members[0]).toEqual({
      id: 'n0',
      address: '',
      zone: 'c',
      seat: 'n3',
    });
    expect(
      plan(FINAL, adding('n1 n3 n5')).next?.members.map(({ zone, seat }) => [zone, seat]),
    ).toEqual([
      // The zones and seats of n1 to n5. n4 has the seat `n3`, so n3 gets its name plus the list
      // version. Without a seat, a member uses its id.
      ['a', undefined],
      ['b', undefined],
      ['default', 'n3#5'],
      ['c', 'n3'],
      ['default', undefined],
    ]);
  });

  test('only the partitions that get other replicas move', () => {
    const layout = new Layout(switchTo(createList('aaa'), adding('n4', 'a')));
    const gained = EVERY_PARTITION.filter((at) => idsOf(layout.replicasOf(at)).includes('n4'));
    const listJoined = (id: string) =>
      EVERY_PARTITION.filter((at) => layout.placement.isJoining?.(at, id));
    expect(EVERY_PARTITION.filter((at) => layout.formerReplicasOf(at).length > 0)).toEqual(gained);
    expect([listJoined('n4'), listJoined('n1')]).toEqual([gained, []]);
    expect(layout.placement).toMatchObject({ version: 3, isSwitching: true });
    expect(describeChange(layout.list)).toContain(`with ${gained.length} of`);
  });

  test.each([
    [removing('n3'), ['ALL']],
    [moving('n3', 'a'), ['LOCAL_QUORUM']],
    [replacing('n3', 'n4'), []],
  ])('the switch of %j holds back the levels %j', (change, expected) => {
    expect(listHeldBack(plan(THREE, change))).toEqual([]);
    expect(listHeldBack(switchTo(THREE, change))).toEqual(expected);
  });
});

describe('a rescue', () => {
  const rescued = plan(THREE, rescuing('n2', 'n3'));

  test('leaps over unseen lists, and leaves the vote to the survivors', () => {
    // A rescue adds 1,000 to the version, to exceed any list that the lost members may have chosen.
    expect(rescued.version).toBe(1_001);
    expect(new Layout(rescued).voters).toEqual(['n1']);
    expect(plan(rescued, rescuing('n2'))).toBeUndefined();
    expect(advanceChange(advanceChange(rescued))).toMatchObject({
      members: [{ id: 'n1' }],
      lost: [],
    });
    expect([descendsFrom(rescued, THREE), descendsFrom(THREE, rescued)]).toEqual([true, false]);
    expect([THREE, rescued].map((own) => isLostSince(own, rescued, 'n2'))).toEqual([true, false]);
  });

  test.each([
    [['n5'], 'remove n5 --dead`'],
    [['n4', 'n5'], 'remove n4 --dead --absent n5`'],
  ])('of the minority %j is refused with the command to use instead', (lost, command) => {
    expect(() => plan(FIVE, rescuing(...lost))).toThrow(
      expect.objectContaining({ advice: expect.stringContaining(command) }),
    );
  });

  test('is allowed if half of the members are lost, although no write is', () => {
    const two = createList('ab');
    expect(findEndangeredPartitions(new Layout(two), ['n2'])).toEqual([]);
    expect(plan(two, rescuing('n2')).lost).toEqual(['n2']);
  });

  test('counts the former replicas when it reports what may be lost', () => {
    const layout = new Layout(SWITCHED);
    expect(findEndangeredPartitions(layout, ['n2', 'n3'])).toEqual(EVERY_PARTITION);
    expect(findEndangeredPartitions(layout, ['n3', 'n4'])).toEqual([]);
    expect(findLostPartitions(layout, ['n1', 'n2', 'n4'])).toEqual([]);
  });

  test('lets a switched change end before it removes the lost members', () => {
    const marked = plan(SWITCHED, rescuing('n1', 'n2'));
    expect(marked.next).toBeUndefined();
    expect(advanceChange(marked)).toMatchObject({
      before: undefined,
      next: { members: [{ id: 'n4' }] },
    });
  });

  test('keeps a former replica as the source if all new ones are lost', () => {
    const switched = switchTo(createList('aa', 1), replacing('n2', 'n3'));
    // A partition that this change has moved from n2 to n3.
    const partition = switched.moved.indexOf(switched.version);
    const findSources = (...absent: string[]) =>
      listSources(
        new Layout(advanceChange({ ...plan(switched, rescuing('n3')), absent })),
        partition,
        'n1',
      );
    expect(findSources()).toEqual(['n2']);
    expect(findSources('n2')).toEqual([]);
  });

  test('raises the quorum until the survivors have compared their records', () => {
    const switched = switchTo(createList('abcdef'), rescuing('n4', 'n5', 'n6'));
    const lists = [switched, advanceChange(switched), SWITCHED];
    expect(lists.map((list) => new Layout(list).placement.quorumOf?.(0))).toEqual([3, 2, 2]);
  });
});

/**
 * The nodes that a change waits for, given those declared dead and the reports of those that
 * respond.
 */
const listWaits = (list: MemberList, absent: string[], reports: Record<string, MemberReport>) =>
  findPendingNodes(new Layout({ ...list, absent }), new Map(Object.entries(reports)));

describe('while n4 replaces n3', () => {
  const LISTS = {
    first: THREE,
    planned: PLANNED,
    switched: SWITCHED,
    final: FINAL,
    aborted: plan(PLANNED, ABORT),
    'next switched': switchTo(FINAL, replacing('n2', 'n5')),
  };

  test.each([
    // A partition on a node is `held` (served), `lacking` (its data is missing), `ahead` (copied
    // before the switch), `arriving` (copied after it), `left` (kept for others to copy) or `none`.
    // Each row: the node, its state under one list, and its state under a later list.
    ['n1', 'held', 'planned', 'held', 'switched'],
    ['n1', 'held', 'switched', 'held', 'final'],
    ['n1', 'held', 'first', 'lacking', 'final'],
    ['n1', 'held', 'first', 'lacking', 'next switched'],
    ['n1', 'lacking', 'planned', 'lacking', 'switched'],
    ['n3', 'held', 'planned', 'left', 'switched'],
    ['n3', 'lacking', 'planned', 'none', 'switched'],
    ['n3', 'left', 'switched', 'left', 'switched'],
    ['n3', 'left', 'switched', 'none', 'final'],
    ['n3', 'left', 'switched', 'none', 'next switched'],
    ['n4', 'ahead', 'planned', 'ahead', 'planned'],
    ['n4', 'ahead', 'planned', 'none', 'aborted'],
    ['n4', 'ahead', 'planned', 'arriving', 'switched'],
    ['n4', 'ahead', 'planned', 'lacking', 'final'],
    ['n4', 'arriving', 'switched', 'arriving', 'switched'],
    ['n4', 'arriving', 'switched', 'lacking', 'final'],
  ] as const)(
    '%s goes from "%s" by the %s list to "%s" by the %s list',
    (id, state, from, after, to) => {
      expect(advancePartitionStates([state], LISTS[from], new Layout(LISTS[to]), id)).toEqual([
        after,
      ]);
    },
  );

  // A replica is *filled* once it may serve the partition, and *synced* once the change may end. A
  // node whose state is not given has `held`.
  test.each<[string, string, Record<string, PartitionState>, boolean, boolean]>([
    ['n4', 'n3', { n4: 'arriving' }, false, false],
    ['n4', 'n1 n2', { n4: 'arriving' }, false, false],
    ['n4', 'n1 n2', { n4: 'arriving', n3: 'none' }, true, true],
    ['n4', 'n1', { n4: 'arriving', n2: 'none', n3: 'none' }, false, false],
    ['n4', 'n1 n3', { n4: 'arriving' }, true, false],
    ['n4', 'n1 n3', { n4: 'lacking' }, false, false],
    ['n4', 'n1 n2 n3', { n4: 'lacking' }, true, true],
    ['n1', 'n2 n3', { n1: 'lacking' }, false, true],
    ['n1', 'n2 n3', { n1: 'lacking', n4: 'arriving' }, true, true],
    ['n3', 'n1 n2', { n3: 'left' }, true, true],
  ])(
    '%s, having copied from %s with states %j, is filled: %s, synced: %s',
    (nodeId, read, states, ...expected) => {
      const progress = {
        layout: new Layout(SWITCHED),
        partition: 0,
        nodeId,
        hasCopiedFrom: (id: string) => read.includes(id),
        stateOf: (id: string) => states[id] ?? 'held',
      };
      expect([isFilled(progress), isSynced(progress)]).toEqual(expected);
    },
  );

  const READY: MemberReport = {
    partitionStates: ['held'],
    waitReason: '',
    isQuarantined: false,
    isBusy: false,
    held: 10,
    copied: 0,
  };
  const COPYING: MemberReport = { ...READY, waitReason: 'copying' };

  test('the change waits for busy and silent nodes, but not for one declared dead', () => {
    expect(listWaits(PLANNED, ['n3'], { n1: READY, n4: COPYING })).toEqual([
      { node: 'n2', reason: 'it does not answer', silent: true },
      { node: 'n4', reason: 'copying', silent: false },
    ]);
    expect(listWaits(FINAL, [], {})).toEqual([]);
  });

  test('after the switch it waits for a dead node that is back, or that a majority needs', () => {
    const others = { n1: READY, n3: READY, n4: READY };
    expect(listWaits(PLANNED, ['n2'], { ...others, n2: COPYING })).toEqual([]);
    expect(listWaits(SWITCHED, ['n2'], others)).toEqual([]);
    expect(listWaits(SWITCHED, ['n1', 'n2'], others)).toEqual([]);
    expect(listWaits(SWITCHED, ['n2'], { ...others, n2: COPYING })).toMatchObject([{ node: 'n2' }]);
    expect(listWaits(SWITCHED, ['n1', 'n2'], { n3: READY, n4: READY })).toEqual(
      ['n1', 'n2'].map((node) => ({
        node,
        reason: expect.stringContaining('too few'),
        silent: false,
      })),
    );
  });

  test.each([
    ['copying', 7, 30, PLANNED],
    ['switched', 31, 31, SWITCHED],
    ['none', 0, 30, FINAL],
  ])('progress at step "%s" shows %i of an estimated %i records', (step, copied, total, list) => {
    const joining: MemberReport = {
      ...READY,
      partitionStates: ['ahead', 'arriving', 'lacking', 'none'],
      held: 0,
      copied,
    };
    const reports = new Map(Object.entries({ n1: READY, n2: READY, n4: joining }));
    expect(buildChangeProgress(new Layout(list), reports)).toMatchObject({
      step,
      copied,
      total,
    });
  });
});
