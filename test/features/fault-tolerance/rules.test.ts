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
import { reportLiveTolerance } from '../../../cli/admin/tolerance/unavailable-nodes.js';
import { computeClusterId } from '../../../src/core/cluster/cluster-id.js';
import { isCutOff } from '../../../src/core/cluster/fault-tolerance.js';
import { findIgnoredSettings, type ExplicitSettings } from '../../../src/node/ignored-settings.js';
import { subtractHistograms } from '../../../src/observe/histogram.js';
import type { Conditions } from '../../../src/wire/messages/reports.js';
import {
  cutFrom,
  DEFAULTS,
  lookAt,
  sampleRealStatus,
  withConditions,
  withList,
  withLoad,
  without,
  type Edit,
} from './statuses.js';

beforeAll(sampleRealStatus);

const troublesOf = (look: ClusterStatus) => findLayoutMistakes(look).map(({ trouble }) => trouble);

test.each([
  ['a', 1, [], 0],
  ['aaa', 3, [], 0],
  ['abc', 3, [], 0],
  ['abc', 1, ['few-replicas'], 0],
  ['ab', 3, ['few-replicas'], 0],
  ['aabb', 3, ['zone-loss'], 0],
  ['aabbccd', 3, ['zone-lacks-keys'], 0],
  ['abcde', 3, [], 1],
  ['aaabbb', 6, [], 1],
  ['aaabbbccc', 9, [], 0],
])(
  'zones %s with %i replicas give the findings %j and %i notes',
  (zones, replicas, found, notes) => {
    expect(troublesOf(lookAt(zones, replicas))).toEqual(found);
    expect(describeTradeOffs(lookAt(zones, replicas))).toHaveLength(notes);
  },
);

test('a limit of the LOCAL levels is a finding once applications use them', () => {
  const n1 = withLoad({
    durations: [{ operation: 'get', level: 'LOCAL_ONE', took: subtractHistograms([], []) }],
  });
  expect(troublesOf(lookAt('abcd', 3, { n1 }))).toEqual(['zone-lacks-keys']);
  expect(troublesOf(lookAt('aabbcc', 3, { n1 }))).toEqual(['few-local-replicas']);
  expect(troublesOf(lookAt('aabbcc', 6, { n1 }))).toEqual([]);
});

test.each([
  ['abc', 3, 'abcd', 3, /^LOCAL_ONE and LOCAL_QUORUM fail for up to \d+ %/],
  ['abc', 3, 'ab', 3, /only 2 replicas/],
  ['abc', 3, 'abc', 2, /only 2 replicas.*cluster replication 3/],
  ['abc', 3, 'abb', 3, /^If one zone is down, QUORUM fails for all keys/],
  ['aaabbbccc', 9, 'aaabbbccc', 8, /^If one node is down, LOCAL_QUORUM fails/],
  ['aaabbb', 6, 'aaabb', 6, /^If one node is down, LOCAL_QUORUM fails/],
  ['aaa', 3, 'aab', 3, /use three zones/],
  ['abc', 3, 'abca', 3, /^$/],
  ['a', 3, 'abc', 3, /^$/],
])('going from %s with %i replicas to %s with %i warns %s', (from, before, to, after, warning) => {
  expect(
    listLayoutWarnings(lookAt(from, before), buildPlacement(lookAt(to, after))).join(),
  ).toMatch(warning);
});

test('a preview warns of a member that is down, unless the change proceeds without it', () => {
  const { cluster, nodes } = lookAt('abc', 3);
  const look = {
    cluster,
    nodes: nodes.map((node) => (node.id === 'n2' ? { ...node, report: undefined } : node)),
  };
  expect(listDownMemberWarnings(look, { kind: 'remove', id: 'n3', absent: [] })).toEqual([
    expect.stringMatching(/^n2 .* will wait/),
  ]);
  expect(listDownMemberWarnings(look, { kind: 'remove', id: 'n3', absent: ['n2'] })).toEqual([]);
  expect(listDownMemberWarnings(look, { kind: 'rescue', lost: ['n2'], absent: [] })).toEqual([]);
});

test('the note on a node without a majority omits the peers that it reaches', () => {
  const { report } = lookAt('abc', 3).nodes[0] as RespondingMember;
  const members = report.members.map((each) =>
    each.nodeId === 'n3' ? { ...each, status: 'dead' as const } : each,
  );
  expect(describeLostMajority({ ...report, members })).toMatch(/unreachable: n3 at \S+$/);
});

test('regions that are cut from each other are reported to serve their LOCAL levels', () => {
  const cut = cutFrom('n4', 'n5', 'n6');
  const rows = formatTolerance(
    reportLiveTolerance(lookAt('aaabbb', 6, { n1: cut, n2: cut, n3: cut })),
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

test('a single partition is never rounded away', () => {
  expect([0, 1 / 256, 255 / 256, 1].map(formatShare)).toEqual(['0 %', '1 %', '99 %', '100 %']);
});

test.each<[string, Edit]>([
  ['is being rebuilt', () => ({ state: 'refilling' })],
  ['is stopping', () => ({ state: 'stopping' })],
  ['has a full disk', () => ({ state: 'read-only' })],
  ['has damaged records', ({ repair }) => ({ repair: { ...repair, corruptKeys: 1 } })],
  ['has an outdated list', withList({ listVersion: 0 })],
  ['cannot reach the third node', cutFrom('n3')],
  [
    'gets no pings from the third node',
    withLoad({ peers: [{ nodeId: 'n3', heardAgoMs: 9e4, readP99Ms: 0, repairedAgoMs: 0 }] }),
  ],
])('a node that %s may stop, but its peer may not', (_, n2) => {
  const look = lookAt('abc', 3, { n2 });
  expect(checkStop(look, ['n1'], DEFAULTS).answer).toBe('not-now');
  expect(checkStop(look, ['n2'], DEFAULTS).answer).toBe('yes');
});

test.each([{ change: 'n4 joins' }, { listVersion: 2 }])(
  'no node may stop while another reports %j',
  (list) => {
    const look = lookAt('abc', 3, { n2: withList(list) });
    for (const id of ['n1', 'n4']) expect(checkStop(look, [id], DEFAULTS).answer).toBe('not-now');
  },
);

test.each([
  ['a', 1, 'n1', {}, 'never'],
  ['aabbcc', 3, 'n1 n2', {}, 'yes'],
  ['aabbcc', 3, 'n1 n3', {}, 'never'],
  ['aaabbb', 6, 'n1 n4', {}, 'yes'],
  ['aaabbb', 6, 'n1 n2', {}, 'never'],
  ['aaabbb', 6, 'n1 n2', { consistency: 'QUORUM' }, 'yes'],
  ['aaabbb', 6, 'n1 n2 n3', { consistency: 'LOCAL_QUORUM', zone: 'b' }, 'yes'],
  ['aaabbb', 6, 'n1 n2 n3', { consistency: 'LOCAL_QUORUM' }, 'never'],
  ['aaabbbccc', 9, 'n1 n2 n3', {}, 'yes'],
] as const)(
  'in zones %s with %i replicas, stopping %s with %j: %s',
  (zones, replicas, ids, flags, answer) => {
    expect(
      checkStop(lookAt(zones, replicas), ids.split(' '), { ...DEFAULTS, ...flags }).answer,
    ).toBe(answer);
  },
);

test('a node of a large cluster may stop although peers are not pinged in every round', () => {
  const peers = lookAt('abc'.repeat(4), 3).nodes.map(({ id }) => ({
    nodeId: id,
    heardAgoMs: 2_900,
    readP99Ms: 0,
    repairedAgoMs: 0,
  }));
  const look = lookAt('abc'.repeat(4), 3, { n2: withLoad({ peers }) });
  expect(checkStop(look, ['n1'], DEFAULTS).answer).toBe('yes');
});

test.each([
  ['abc', 3, { n1: 'waiting' }, 'yes', 'stopping'],
  ['abc', 3, { n1: 'stopping' }, 'not-now', 'waiting'],
  ['abc', 3, { n3: 'stopping' }, 'not-now', 'stopping'],
  ['abc', 3, { n1: 'stopping', n3: 'waiting' }, 'yes', 'stopping'],
  ['abc', 3, { n1: 'stopping', n3: '' }, 'not-now', 'waiting'],
  ['aabbcc', 3, { n1: 'stopping' }, 'yes', 'stopping'],
  ['aaabbb', 6, { n1: 'stopping' }, 'not-now', 'waiting'],
  ['abc', 1, {}, 'never', 'waiting'],
] as const)(
  'in zones %s with %i replicas and the intents %j, n2 gets %s and announces %s',
  (zones, replicas, intents, answer, intent) => {
    const edits = Object.entries<Conditions['stopIntent']>(intents).map(
      ([id, stopIntent]) => [id, withConditions({ stopIntent })] as const,
    );
    const look = lookAt(zones, replicas, Object.fromEntries(edits));
    expect(decideTurn(look, 'n2', DEFAULTS)).toMatchObject({ check: { answer }, intent });
  },
);

test.each([
  ['without a turn', [], 'not-now'],
  ['after its turn', ['n3'], 'yes'],
])(
  'if n3 went down %s, the answer to both others follows from that',
  (_, stoppingPeers, answer) => {
    const waiting = withConditions({ stopIntent: 'waiting', stoppingPeers });
    const look = without(lookAt('abc', 3, { n1: waiting, n2: waiting }), ['n3']);
    for (const id of ['n1', 'n2']) expect(decideTurn(look, id, DEFAULTS).check.answer).toBe(answer);
  },
);

test('a node that has returned from its turn is not taken for part of a shutdown', () => {
  const n1 = withConditions({ stopIntent: 'stopping', stoppingPeers: ['n3'] });
  expect(decideTurn(lookAt('abc', 3, { n1 }), 'n2', DEFAULTS).check.answer).toBe('not-now');
});

test('the next node waits while clients reconnect to one that has just started', () => {
  const look = lookAt('abc', 3, { n1: () => ({ uptimeMs: 9_000 }) });
  expect(decideTurn(look, 'n2', DEFAULTS).check.reason).toContain('n1 has only just started');
  expect(decideTurn(look, 'n1', DEFAULTS).check.answer).toBe('yes');
});

test.each([
  ['waiting', 'n1 is refilling', /^n2 is waiting to stop: n1 is refilling.*SIGTERM/],
  ['stopping', 'n1 is about to stop', /^n2 is waiting to stop: n1 is about to stop/],
  ['waiting', '', /^n2 is waiting to stop: .* because n3 does not answer/],
  ['stopping', '', /^$/],
  ['none', '', /^$/],
] as const)(
  'the intent %s with the reason "%s" is described as %s',
  (stopIntent, stopWaitReason, text) => {
    const look = lookAt('abc', 3, { n2: withConditions({ stopIntent, stopWaitReason }) });
    expect(describeWaitingStops(without(look, ['n3'])).join()).toMatch(text);
  },
);

/** The answer for n1 if no other node responds to kvctl. */
function answerAlone(look: ClusterStatus): string {
  const nodes = look.nodes.map((node) =>
    node.id === 'n1' ? node : { ...node, report: undefined },
  );
  return decideTurn({ ...look, nodes }, 'n1', DEFAULTS).check.answer;
}

test('the last running node may stop, unless the others are only out of the reach of kvctl', () => {
  expect(answerAlone(lookAt('a', 1))).toBe('yes');
  expect(answerAlone(lookAt('abc', 3, { n1: cutFrom('n2', 'n3') }))).toBe('yes');
  expect(answerAlone(lookAt('abc', 3))).toBe('not-now');
});

test.each([
  ['refilling', '', true],
  ['refilling', 'n4 leaves', false],
  ['removed', 'n1 leaves', true],
  ['read-only', '', false],
] as const)(
  'a node that is %s during the change "%s" is out of service: %s',
  (state, change, isOut) => {
    const { report } = lookAt('abc', 3, { n1: withList({ change }) }).nodes[0] as RespondingMember;
    expect(isOutOfService({ ...report, state })).toBe(isOut);
  },
);

test.each([
  ['aabc', 3, 'n3', 'n1 n2', true],
  ['aaaaabc', 3, 'n1', 'n6 n7', false],
  ['aabbcc', 3, 'n2', 'n1 n3', true],
  ['aabbc', 3, 'n2', 'n1 n5', true],
  ['abc', 2, 'n1', 'n3', true],
  ['abc', 1, 'n1', 'n3', true],
  ['abc', 1, 'n1', 'n2 n3', false],
  ['aaabbb', 6, 'n1', 'n3 n4 n5 n6', true],
  ['aaabbb', 6, 'n1', 'n2 n3 n4 n5 n6', false],
  ['aaabbb', 3, 'n1', 'n2 n4 n5 n6', false],
  ['abc', 3, 'n1', 'n2 n3', false],
])(
  'in zones %s with %i replicas, %s is ready without %s: %s',
  (zones, replicas, id, lost, isReady) => {
    expect(isCutOff(buildPlacement(lookAt(zones, replicas)), id, lost.split(' '))).toBe(!isReady);
  },
);

/** Asks for the readiness of a node that n3 has not reached yet. */
function askWhileStarting(
  readiness: Readiness,
  uptimeMs: number,
  status: 'alive' | 'suspect' | 'dead',
) {
  const n1 = withConditions({ unheardPeers: ['n3'] });
  const { report } = lookAt('abc', 3, { n1 }).nodes[0] as RespondingMember;
  const members = report.members.map((each) => (each.nodeId === 'n3' ? { ...each, status } : each));
  return readiness.findUnreadyReason({ ...report, uptimeMs, members });
}

test('a starting node waits for its running peers to reach it, and then stays ready', () => {
  const readiness = new Readiness();
  expect(askWhileStarting(readiness, 1_000, 'alive')).toMatch(/^starting: n3 cannot reach .* 39 s/);
  expect(askWhileStarting(readiness, 1_000, 'suspect')).toMatch(/^starting: n3/);
  expect(askWhileStarting(readiness, 1_000, 'dead')).toBeUndefined();
  expect(askWhileStarting(readiness, 1_000, 'alive')).toBeUndefined();
});

test('a starting node outwaits a DNS cache, but not a broken link', () => {
  expect(askWhileStarting(new Readiness(), 35_000, 'alive')).toMatch(/^starting: n3/);
  expect(askWhileStarting(new Readiness(), MAX_PEER_WAIT_MS, 'alive')).toBeUndefined();
});

test('the data of a removed node is expected on the other node of its zone alone', () => {
  const look = lookAt('abca', 3);
  const disks = forecastDisks(look.nodes, buildPlacement(look), buildPlacement(lookAt('abc', 3)));
  const moved = Math.round(((disks[3]?.partitionsBefore ?? 0) * 4e6) / 768);
  expect(disks.map(({ expectedBytes }) => expectedBytes)).toEqual([1e6 + moved, 1e6, 1e6, 0]);
});

test('a survivor that does not serve yet is expected to keep its data', () => {
  const look = without(lookAt('abc', 3, { n1: () => ({ state: 'waiting' }) }), ['n2', 'n3']);
  const [n1] = forecastDisks(look.nodes, buildPlacement(look), buildPlacement(lookAt('a', 3)));
  expect(n1?.expectedBytes).toBe(1e6);
});

test.each<[ExplicitSettings, string[]]>([
  [{}, []],
  [{ cluster: 'shop', replication: 3, zone: 'a' }, []],
  [{ cluster: 'other' }, ['']],
  [{ replication: 1 }, ['kvctl cluster replication 2']],
  [{ zone: 'x' }, ['kvctl cluster zone n1 x']],
  [{ members: [{ id: 'n2', address: 'moved:1', zone: 'default' }] }, []],
  [{ members: [{ id: 'n2', address: 'h:2', zone: 'x' }] }, ['kvctl cluster zone n2 x']],
  [{ members: [{ id: 'n4', address: 'h:4', zone: 'a' }] }, ['kvctl cluster add n4=h:4/a']],
])('the settings %j need the commands %j to take effect', (explicit, commands) => {
  const roster = { members: lookAt('abc', 3).cluster.members, replication: 3 };
  const ignored = findIgnoredSettings(
    { ...roster, node: 'n1', cluster: 'shop', explicit },
    { ...roster, clusterName: 'shop', clusterId: computeClusterId('shop', roster.members, 1) },
  );
  expect(ignored.map(({ command }) => command)).toEqual(commands);
});
