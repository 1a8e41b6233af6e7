// Tests the rules about fault tolerance on constructed statuses, without a running cluster. `zones`
// has one letter per node: in `aab`, n1 and n2 are in zone a, and n3 is in zone b.
//
// `buildStatus(zones, replicas, edits)` describes a healthy cluster, and `edits` change the reports
// of single nodes. A check whether nodes may stop answers `yes`, `not-now` (waiting may help) or
// `never`. A node that wants to stop announces the intent `waiting`, and then `stopping` to claim
// its turn. Of two conflicting claims, the lower id wins. Among layouts, a finding is a probable
// mistake, and a note is a probably intended trade-off.

import { beforeAll, expect, test } from 'vitest';
import {
  buildPlacement,
  type ClusterStatus,
  type RespondingMember,
} from '../../../cli/admin/cluster-status.js';
import { describeLostMajority } from '../../../cli/admin/peers.js';
import { MAX_PEER_WAIT_MS, Readiness } from '../../../cli/commands/serve/readiness.js';
import { listDownMemberWarnings } from '../../../cli/commands/cluster/change-preview.js';
import { forecastDisks } from '../../../cli/admin/tolerance/disk-forecast.js';
import {
  describeTradeOffs,
  findLayoutMistakes,
  listLayoutWarnings,
} from '../../../cli/admin/findings/layout-risks.js';
import { checkStop } from '../../../cli/admin/tolerance/stop-check.js';
import {
  decideTurn,
  describeWaitingStops,
  isOutOfService,
} from '../../../cli/admin/tolerance/stop-turn.js';
import { formatShare, formatTolerance } from '../../../cli/admin/tolerance/tolerance-view.js';
import { reportLiveTolerance } from '../../../cli/admin/tolerance/availability.js';
import { computeClusterId } from '../../../src/core/cluster/cluster-id.js';
import { isCutOff } from '../../../src/core/cluster/fault-tolerance.js';
import { findIgnoredSettings, type ExplicitSettings } from '../../../src/node/ignored-settings.js';
import { subtractHistograms } from '../../../src/observe/histogram.js';
import type { Conditions } from '../../../src/wire/messages/reports.js';
import {
  cutFrom,
  NO_REQUIRED_LEVEL,
  buildStatus,
  sampleRealStatus,
  withConditions,
  withMemberChange,
  withLoad,
  withNodesDown,
  type Edit,
} from './statuses.js';

beforeAll(sampleRealStatus);

const troublesOf = (status: ClusterStatus) =>
  findLayoutMistakes(status).map(({ trouble }) => trouble);

test.each([
  // few-replicas: QUORUM fails if a node is down. zone-loss: it fails if a zone is down.
  // zone-lacks-keys: some zone has no replica of some keys.
  { zones: 'a', replicas: 1, findings: [], notes: 0 },
  { zones: 'aaa', replicas: 3, findings: [], notes: 0 },
  { zones: 'abc', replicas: 3, findings: [], notes: 0 },
  { zones: 'abc', replicas: 1, findings: ['few-replicas'], notes: 0 },
  { zones: 'ab', replicas: 3, findings: ['few-replicas'], notes: 0 },
  { zones: 'aabb', replicas: 3, findings: ['zone-loss'], notes: 0 },
  { zones: 'aabbccd', replicas: 3, findings: ['zone-lacks-keys'], notes: 0 },
  { zones: 'abcde', replicas: 3, findings: [], notes: 1 },
  { zones: 'aaabbb', replicas: 6, findings: [], notes: 1 },
  { zones: 'aaabbbccc', replicas: 9, findings: [], notes: 0 },
])(
  'zones $zones with $replicas replicas cause the findings $findings and $notes notes',
  ({ zones, replicas, findings: found, notes }) => {
    expect(troublesOf(buildStatus(zones, replicas))).toEqual(found);
    expect(describeTradeOffs(buildStatus(zones, replicas))).toHaveLength(notes);
  },
);

test('a weakness of the LOCAL levels becomes a finding once applications use those levels', () => {
  // n1 reports that it has served a get at LOCAL_ONE.
  const n1 = withLoad({
    durations: [{ operation: 'get', level: 'LOCAL_ONE', took: subtractHistograms([], []) }],
  });
  expect(troublesOf(buildStatus('abcd', 3, { n1 }))).toEqual(['zone-lacks-keys']);
  expect(troublesOf(buildStatus('aabbcc', 3, { n1 }))).toEqual(['few-local-replicas']);
  expect(troublesOf(buildStatus('aabbcc', 6, { n1 }))).toEqual([]);
});

test.each([
  {
    from: 'abc',
    before: 3,
    to: 'abcd',
    after: 3,
    warning: /^LOCAL_ONE and LOCAL_QUORUM fail for up to \d+ %/,
  },
  { from: 'abc', before: 3, to: 'ab', after: 3, warning: /only 2 replicas/ },
  {
    from: 'abc',
    before: 3,
    to: 'abc',
    after: 2,
    warning: /only 2 replicas.*cluster replication 3/,
  },
  {
    from: 'abc',
    before: 3,
    to: 'abb',
    after: 3,
    warning: /^If one zone is down, QUORUM fails for all keys/,
  },
  {
    from: 'aaabbbccc',
    before: 9,
    to: 'aaabbbccc',
    after: 8,
    warning: /^If one node is down, LOCAL_QUORUM fails/,
  },
  {
    from: 'aaabbb',
    before: 6,
    to: 'aaabb',
    after: 6,
    warning: /^If one node is down, LOCAL_QUORUM fails/,
  },
  { from: 'aaa', before: 3, to: 'aab', after: 3, warning: /use three zones/ },
  // These changes cause no warning.
  { from: 'abc', before: 3, to: 'abca', after: 3, warning: /^$/ },
  { from: 'a', before: 3, to: 'abc', after: 3, warning: /^$/ },
])(
  'a change from zones $from with $before replicas to zones $to with $after causes the warning $warning',
  ({ from, before, to, after, warning }) => {
    expect(
      listLayoutWarnings(buildStatus(from, before), buildPlacement(buildStatus(to, after))).join(),
    ).toMatch(warning);
  },
);

test('a preview warns of a member that is down, unless the change proceeds without it', () => {
  const { cluster, nodes } = buildStatus('abc', 3);
  const status = {
    cluster,
    nodes: nodes.map((node) => (node.id === 'n2' ? { ...node, report: undefined } : node)),
  };
  expect(listDownMemberWarnings(status, { kind: 'remove', id: 'n3', absent: [] })).toEqual([
    expect.stringMatching(/^n2 .* will wait/),
  ]);
  expect(listDownMemberWarnings(status, { kind: 'remove', id: 'n3', absent: ['n2'] })).toEqual([]);
  expect(listDownMemberWarnings(status, { kind: 'rescue', lost: ['n2'], absent: [] })).toEqual([]);
});

test('the note on a node without a majority omits the peers that it reaches', () => {
  const { report } = buildStatus('abc', 3).nodes[0] as RespondingMember;
  const members = report.members.map((each) =>
    each.nodeId === 'n3' ? { ...each, status: 'dead' as const } : each,
  );
  expect(describeLostMajority({ ...report, members }, [])).toMatch(/unreachable: n3 at \S+$/);
});

test('regions that are cut from each other are reported to serve their LOCAL levels', () => {
  const cut = cutFrom('n4', 'n5', 'n6');
  const rows = formatTolerance(
    reportLiveTolerance(buildStatus('aaabbb', 6, { n1: cut, n2: cut, n3: cut })),
  );
  expect(rows).toContainEqual(
    expect.objectContaining({ level: 'QUORUM, LINEARIZABLE', now: '0 %' }),
  );
  expect(rows.at(-1)).toMatchObject({
    level: 'LOCAL_QUORUM',
    zones: 'a and b',
    afterNodeLoss: '100 %',
  });
});

test('a share is shown as 0 % or 100 % only if that is exact', () => {
  expect([0, 1 / 256, 255 / 256, 1].map(formatShare)).toEqual(['0 %', '1 %', '99 %', '100 %']);
});

test.each<[string, Edit]>([
  ['is being rebuilt', () => ({ state: 'refilling' })],
  ['is stopping', () => ({ state: 'stopping' })],
  ['has a full disk', () => ({ state: 'read-only' })],
  ['has damaged records', ({ repair }) => ({ repair: { ...repair, corruptKeys: 1 } })],
  ['has an outdated list', withMemberChange({ listVersion: 0 })],
  ['cannot reach the third node', cutFrom('n3')],
  [
    'gets no pings from the third node',
    withLoad({ peers: [{ nodeId: 'n3', heardAgoMs: 9e4, readP99Ms: 0, repairedAgoMs: 0 }] }),
  ],
])('a node that %s may stop, but its peer may not', (_, n2) => {
  const status = buildStatus('abc', 3, { n2 });
  expect(checkStop(status, ['n1'], NO_REQUIRED_LEVEL).answer).toBe('not-now');
  expect(checkStop(status, ['n2'], NO_REQUIRED_LEVEL).answer).toBe('yes');
});

test.each([{ change: 'n4 joins' }, { listVersion: 2 }])(
  'no node may stop while a member reports the membership change %j',
  (list) => {
    const status = buildStatus('abc', 3, { n2: withMemberChange(list) });
    for (const id of ['n1', 'n4'])
      expect(checkStop(status, [id], NO_REQUIRED_LEVEL).answer).toBe('not-now');
  },
);

test.each([
  { zones: 'a', replicas: 1, ids: 'n1', flags: {}, answer: 'never' },
  { zones: 'aabbcc', replicas: 3, ids: 'n1 n2', flags: {}, answer: 'yes' },
  { zones: 'aabbcc', replicas: 3, ids: 'n1 n3', flags: {}, answer: 'never' },
  { zones: 'aaabbb', replicas: 6, ids: 'n1 n4', flags: {}, answer: 'yes' },
  { zones: 'aaabbb', replicas: 6, ids: 'n1 n2', flags: {}, answer: 'never' },
  { zones: 'aaabbb', replicas: 6, ids: 'n1 n2', flags: { consistency: 'QUORUM' }, answer: 'yes' },
  {
    zones: 'aaabbb',
    replicas: 6,
    ids: 'n1 n2 n3',
    flags: { consistency: 'LOCAL_QUORUM', zone: 'b' },
    answer: 'yes',
  },
  {
    zones: 'aaabbb',
    replicas: 6,
    ids: 'n1 n2 n3',
    flags: { consistency: 'LOCAL_QUORUM' },
    answer: 'never',
  },
  { zones: 'aaabbbccc', replicas: 9, ids: 'n1 n2 n3', flags: {}, answer: 'yes' },
] as const)(
  'in zones $zones with $replicas replicas, stopping $ids with the flags $flags gets the answer $answer',
  ({ zones, replicas, ids, flags, answer }) => {
    expect(
      checkStop(buildStatus(zones, replicas), ids.split(' '), { ...NO_REQUIRED_LEVEL, ...flags })
        .answer,
    ).toBe(answer);
  },
);

test('a node of a large cluster may stop although peers are not pinged in every round', () => {
  const peers = buildStatus('abc'.repeat(4), 3).nodes.map(({ id }) => ({
    nodeId: id,
    // Almost three gossip rounds, which is normal among twelve nodes.
    heardAgoMs: 2_900,
    readP99Ms: 0,
    repairedAgoMs: 0,
  }));
  const status = buildStatus('abc'.repeat(4), 3, { n2: withLoad({ peers }) });
  expect(checkStop(status, ['n1'], NO_REQUIRED_LEVEL).answer).toBe('yes');
});

test.each([
  { zones: 'abc', replicas: 3, intents: { n1: 'waiting' }, answer: 'yes', intent: 'stopping' },
  { zones: 'abc', replicas: 3, intents: { n1: 'stopping' }, answer: 'not-now', intent: 'waiting' },
  { zones: 'abc', replicas: 3, intents: { n3: 'stopping' }, answer: 'not-now', intent: 'stopping' },
  {
    zones: 'abc',
    replicas: 3,
    // All nodes want to stop, so this is a shutdown.
    intents: { n1: 'stopping', n3: 'waiting' },
    answer: 'yes',
    intent: 'stopping',
  },
  { zones: 'abc', replicas: 3, intents: { n1: 'stopping' }, answer: 'not-now', intent: 'waiting' },
  { zones: 'aabbcc', replicas: 3, intents: { n1: 'stopping' }, answer: 'yes', intent: 'stopping' },
  {
    zones: 'aaabbb',
    replicas: 6,
    intents: { n1: 'stopping' },
    answer: 'not-now',
    intent: 'waiting',
  },
  { zones: 'abc', replicas: 1, intents: {}, answer: 'never', intent: 'waiting' },
] as const)(
  'in zones $zones with $replicas replicas and the stop intents $intents, n2 gets the answer $answer and announces $intent',
  ({ zones, replicas, intents, answer, intent }) => {
    const edits = Object.entries<Conditions['stopIntent']>(intents).map(
      ([id, stopIntent]) => [id, withConditions({ stopIntent })] as const,
    );
    const status = buildStatus(zones, replicas, Object.fromEntries(edits));
    expect(decideTurn(status, 'n2', NO_REQUIRED_LEVEL)).toMatchObject({
      check: { answer },
      intent,
    });
  },
);

test.each([
  // If n3 was allowed to stop, all nodes are leaving. That is a shutdown, in which nobody needs to
  // wait.
  ['unannounced', [], 'not-now'],
  ['after prepare-stop', ['n3'], 'yes'],
])(
  'if n3 went down %s, so that the recorded stops are %j, both waiting nodes get the answer %s',
  (_, stoppingPeers, answer) => {
    const waiting = withConditions({ stopIntent: 'waiting', stoppingPeers });
    const status = withNodesDown(buildStatus('abc', 3, { n1: waiting, n2: waiting }), ['n3']);
    for (const id of ['n1', 'n2'])
      expect(decideTurn(status, id, NO_REQUIRED_LEVEL).check.answer).toBe(answer);
  },
);

test('a node that has restarted after its prepare-stop no longer counts toward a shutdown', () => {
  const n1 = withConditions({ stopIntent: 'stopping', stoppingPeers: ['n3'] });
  expect(decideTurn(buildStatus('abc', 3, { n1 }), 'n2', NO_REQUIRED_LEVEL).check.answer).toBe(
    'not-now',
  );
});

test('the next node waits while clients reconnect to one that has just started', () => {
  // Clients get 10 seconds to reconnect.
  const status = buildStatus('abc', 3, { n1: () => ({ uptimeMs: 9_000 }) });
  expect(decideTurn(status, 'n2', NO_REQUIRED_LEVEL).check.reason).toContain(
    'n1 has only just started',
  );
  expect(decideTurn(status, 'n1', NO_REQUIRED_LEVEL).check.answer).toBe('yes');
});

test.each([
  ['waiting', 'n1 is refilling', /^n2 is waiting to stop: n1 is refilling.*SIGTERM/],
  ['stopping', 'n1 is about to stop', /^n2 is waiting to stop: n1 is about to stop/],
  ['stopping', '', /^$/],
  ['none', '', /^$/],
] as const)(
  'the intent %s with the reason "%s" is described as %s',
  (stopIntent, stopWaitReason, text) => {
    const status = buildStatus('abc', 3, { n2: withConditions({ stopIntent, stopWaitReason }) });
    expect(describeWaitingStops(withNodesDown(status, ['n3'])).join()).toMatch(text);
  },
);

/** The answer for n1 if no other node responds to kvctl. */
function answerAlone(status: ClusterStatus): string {
  const nodes = status.nodes.map((node) =>
    node.id === 'n1' ? node : { ...node, report: undefined },
  );
  return decideTurn({ ...status, nodes }, 'n1', NO_REQUIRED_LEVEL).check.answer;
}

test('the last running node may stop, unless the others are only out of the reach of kvctl', () => {
  expect(answerAlone(buildStatus('a', 1))).toBe('yes');
  expect(answerAlone(buildStatus('abc', 3, { n1: cutFrom('n2', 'n3') }))).toBe('yes');
  expect(answerAlone(buildStatus('abc', 3))).toBe('not-now');
});

test.each([
  { state: 'refilling', change: '', isOut: true },
  { state: 'refilling', change: 'n4 leaves', isOut: false },
  { state: 'removed', change: 'n1 leaves', isOut: true },
  { state: 'read-only', change: '', isOut: false },
] as const)(
  'for a node that is $state during the membership change $change, isOutOfService is $isOut',
  ({ state, change, isOut }) => {
    const { report } = buildStatus('abc', 3, { n1: withMemberChange({ change }) })
      .nodes[0] as RespondingMember;
    expect(isOutOfService({ ...report, state })).toBe(isOut);
  },
);

test.each([
  { zones: 'aabc', replicas: 3, id: 'n3', lost: 'n1 n2', isReady: true },
  { zones: 'aaaaabc', replicas: 3, id: 'n1', lost: 'n6 n7', isReady: false },
  { zones: 'aabbcc', replicas: 3, id: 'n2', lost: 'n1 n3', isReady: true },
  { zones: 'aabbc', replicas: 3, id: 'n2', lost: 'n1 n5', isReady: true },
  { zones: 'abc', replicas: 2, id: 'n1', lost: 'n3', isReady: true },
  { zones: 'abc', replicas: 1, id: 'n1', lost: 'n3', isReady: true },
  { zones: 'abc', replicas: 1, id: 'n1', lost: 'n2 n3', isReady: false },
  { zones: 'aaabbb', replicas: 6, id: 'n1', lost: 'n3 n4 n5 n6', isReady: true },
  { zones: 'aaabbb', replicas: 6, id: 'n1', lost: 'n2 n3 n4 n5 n6', isReady: false },
  { zones: 'aaabbb', replicas: 3, id: 'n1', lost: 'n2 n4 n5 n6', isReady: false },
  { zones: 'abc', replicas: 3, id: 'n1', lost: 'n2 n3', isReady: false },
])(
  'in zones $zones with $replicas replicas, the readiness of $id without $lost is $isReady',
  ({ zones, replicas, id, lost, isReady }) => {
    expect(isCutOff(buildPlacement(buildStatus(zones, replicas)), id, lost.split(' '))).toBe(
      !isReady,
    );
  },
);

/**
 * Returns why a node that n3 has not reached yet is not ready, or undefined if it is ready.
 * `status` is the state of n3 in gossip.
 */
function askWhileStarting(
  readiness: Readiness,
  uptimeMs: number,
  status: 'alive' | 'suspect' | 'dead',
) {
  const n1 = withConditions({ unheardPeers: ['n3'] });
  const { report } = buildStatus('abc', 3, { n1 }).nodes[0] as RespondingMember;
  const members = report.members.map((each) => (each.nodeId === 'n3' ? { ...each, status } : each));
  return readiness.findUnreadyReason({ ...report, uptimeMs, members });
}

test('a starting node waits for its running peers to reach it, and then stays ready', () => {
  const readiness = new Readiness();
  // The node waits for up to 40 s, of which 1 s has passed.
  expect(askWhileStarting(readiness, 1_000, 'alive')).toMatch(/^starting: n3 cannot reach .* 39 s/);
  expect(askWhileStarting(readiness, 1_000, 'suspect')).toMatch(/^starting: n3/);
  expect(askWhileStarting(readiness, 1_000, 'dead')).toBeUndefined();
  expect(askWhileStarting(readiness, 1_000, 'alive')).toBeUndefined();
});

test('a starting node waits for a peer longer than DNS caches last (30 s), but not forever', () => {
  expect(askWhileStarting(new Readiness(), 35_000, 'alive')).toMatch(/^starting: n3/);
  expect(askWhileStarting(new Readiness(), MAX_PEER_WAIT_MS, 'alive')).toBeUndefined();
});

test('the disk forecast moves all data of a removed node to the other node of its zone', () => {
  const status = buildStatus('abca', 3);
  const disks = forecastDisks(
    status.nodes,
    buildPlacement(status),
    buildPlacement(buildStatus('abc', 3)),
  );
  // Four nodes store 1 MB each, in 3 × 256 = 768 replicas of partitions.
  const moved = Math.round(((disks[3]?.partitionsBefore ?? 0) * 4e6) / 768);
  expect(disks.map(({ expectedBytes }) => expectedBytes)).toEqual([1e6 + moved, 1e6, 1e6, 0]);
});

test('the disk forecast expects a surviving node that does not serve yet to keep its data', () => {
  const status = withNodesDown(buildStatus('abc', 3, { n1: () => ({ state: 'waiting' }) }), [
    'n2',
    'n3',
  ]);
  const [n1] = forecastDisks(
    status.nodes,
    buildPlacement(status),
    buildPlacement(buildStatus('a', 3)),
  );
  expect(n1?.expectedBytes).toBe(1e6);
});

test.each<[ExplicitSettings, string[]]>([
  [{}, []],
  [{ cluster: 'shop', replication: 3, zone: 'a' }, []],
  // The setting is ignored, and no command can apply it.
  [{ cluster: 'other' }, ['']],
  // The advice lowers the replication factor by one step.
  [{ replication: 1 }, ['kvctl cluster replication 2']],
  [{ zone: 'x' }, ['kvctl cluster zone n1 x']],
  [{ members: [{ id: 'n2', address: 'moved:1', zone: 'default' }] }, []],
  [{ members: [{ id: 'n2', address: 'h:2', zone: 'x' }] }, ['kvctl cluster zone n2 x']],
  [{ members: [{ id: 'n4', address: 'h:4', zone: 'a' }] }, ['kvctl cluster add n4=h:4/a']],
])('the settings %j need the commands %j to take effect', (explicit, commands) => {
  const roster = { members: buildStatus('abc', 3).cluster.members, replication: 3 };
  const ignored = findIgnoredSettings(
    { ...roster, node: 'n1', cluster: 'shop', explicit },
    { ...roster, clusterName: 'shop', clusterId: computeClusterId('shop', roster.members, 1) },
  );
  expect(ignored.map(({ command }) => command)).toEqual(commands);
});
