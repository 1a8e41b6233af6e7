// The verdict and the findings, in states that real nodes reach only by chance or only briefly.

import { beforeAll, expect, test, vi } from 'vitest';
import { withClockOffsets } from '../../../cli/admin/clocks.js';
import { collectFindings } from '../../../cli/admin/findings/findings.js';
import { describeLostMajority } from '../../../cli/admin/peers.js';
import { computeVerdict } from '../../../cli/admin/verdict.js';
import type { ClusterStatus, RespondingMember } from '../../../cli/admin/cluster-status.js';
import { checkHealth, renderStatus } from '../../../cli/commands/cluster/status.js';
import { formatOffset } from '../../../cli/commands/diagnose/node.js';
import type { Settings } from '../../../cli/options/settings.js';
import { ClusterPoller } from '../../../cli/ui/cluster-poller.js';
import { NO_FAULT_SETTINGS } from '../../../src/wire/messages/reports.js';
import {
  buildStatus,
  cutFrom,
  sampleRealStatus,
  withConditions,
  withNodesDown,
  type Edit,
} from '../fault-tolerance/statuses.js';

beforeAll(sampleRealStatus);

const DELAYED = withConditions({ injected: { ...NO_FAULT_SETTINGS, delayMs: 1_000 } });

/** Gives each node a clock that is this far ahead of the one of kvctl. */
function withClocks(status: ClusterStatus, aheadMs: number[], roundTripMs = 1): ClusterStatus {
  const nodes = status.nodes.map((node, at) => ({ ...node, roundTripMs, aheadMs: aheadMs[at] }));
  return { ...status, nodes: withClockOffsets(nodes) };
}

const seesPeerAt =
  (offsetMs: number): Edit =>
  ({ peers }) => ({ peers: peers.map((peer) => ({ ...peer, offsetMs, roundTripMs: 0 })) });

const listFindings = (status: ClusterStatus, ...troubles: string[]) =>
  collectFindings(status)
    .filter(({ trouble }) => troubles.includes(trouble))
    .map(({ sentence, advice }) => `${sentence} ${advice}`);

test('an injected delay that breaks the links is not reported as a cut', () => {
  const status = buildStatus('abc', 3, {
    n1: (report) => ({ ...DELAYED(report), ...cutFrom('n2', 'n3')(report) }),
  });
  expect(listFindings(status, 'network-slow', 'link-cut')).toEqual([
    'The messages of n1 are delayed by 1 s. Its calls to n2 and n3 time out. This fault was injected, and lasts until it is healed.',
  ]);
});

test('between two clocks, that of kvctl decides which is named, and the advice covers both', () => {
  const status = withNodesDown(buildStatus('abc', 3), ['n3']);
  expect(listFindings(withClocks(status, [-2_000, 0]), 'clock-off')).toEqual([
    'The clock of n1 is 2 s behind. It refuses writes with the timestamps of n2. It refuses to coordinate writes from SDKs and kvctl. Run chronyc tracking on n1 and n2.',
  ]);
});

test('neither a wrong clock of kvctl nor its distance makes a node look skewed', () => {
  const status = buildStatus('abcd', 3);
  const hourMs = 3_600_000;
  expect(listFindings(withClocks(status, [hourMs, hourMs, hourMs, hourMs]), 'clock-off')).toEqual(
    [],
  );
  expect(listFindings(withClocks(status, [900, -900, 0, 0], 2_000), 'clock-off')).toEqual([]);
});

test('a clock of kvctl that agrees with no node decides no tie', () => {
  const hourMs = 3_600_000;
  const listClockFindings = (spreadMs: number) =>
    listFindings(withClocks(buildStatus('ab', 2), [hourMs, hourMs + spreadMs]), 'clock-off');
  expect(listClockFindings(150)).toEqual([]);
  expect(listClockFindings(600)).toEqual([
    expect.stringMatching(/^The clock of n1 is 29\d ms behind/),
    expect.stringMatching(/^The clock of n2 is 29\d ms ahead/),
  ]);
});

test('a skew that the nodes have measured is named, however slowly they answer kvctl', () => {
  const status = buildStatus('ab', 2, { n1: seesPeerAt(-2_000), n2: seesPeerAt(2_000) });
  expect(listFindings(withClocks(status, [2_000, 0], 4_000), 'clock-off')).toEqual([
    expect.stringMatching(/^The clock of n1 is 2 s ahead/),
  ]);
});

test('a small skew is a failure if the cluster tolerates even less', () => {
  const { cluster, nodes } = withClocks(buildStatus('ab', 2), [80, 0]);
  const status = { cluster: { ...cluster, maxDriftMs: 20 }, nodes };
  expect(computeVerdict(status)).toContain('Writes at QUORUM stall or fail');
  expect(collectFindings(status).filter(({ fails }) => fails)).toMatchObject([
    { trouble: 'clock-off', node: 'n1' },
  ]);
});

test('a long --timeout does not keep the old status of a hung node on the page', async () => {
  const { cluster, nodes } = buildStatus('a', 1);
  const report = { ...(nodes[0] as RespondingMember).report, nodeId: 'n1' };
  let answer = Promise.resolve(report);
  const client = { describe: async () => cluster, status: () => answer, slow: async () => {} };
  const poller = new ClusterPoller({
    endpoints: ['h:1'],
    timeoutMs: 60_000,
    statusTimeoutMs: 60_000,
    getPooledClient: () => client,
  } as unknown as Settings);
  using now = vi.spyOn(performance, 'now');
  const pollAt = async (atMs: number) => {
    now.mockReturnValue(atMs);
    return (await poller.poll()).nodes[0]?.report?.state;
  };
  expect(await pollAt(0)).toBe('serving');
  let resume!: (late: typeof report) => void;
  answer = new Promise((resolve) => (resume = resolve));
  expect(await pollAt(1_000)).toBe('serving');
  const polled = pollAt(4_000);
  // The node answers later than a poll waits before it uses an old status.
  setTimeout(() => resume({ ...report, state: 'waiting' }), 300);
  expect(await polled).toBe('waiting');
});

test('a replica accepts a timestamp that an injected delay has aged', () => {
  const status = withClocks(buildStatus('abc', 3, { n3: DELAYED }), [-2_000, 0, 0]);
  expect(listFindings(status, 'clock-off')[0]).toContain('with the timestamps of n2. ');
});

test('the verdict does not promise to survive the loss of the only node that reaches the others', () => {
  const status = buildStatus('abc', 3, { n1: cutFrom('n2'), n2: cutFrom('n1') });
  expect(computeVerdict(status)).toContain('but cannot tolerate one more node failure');
});

test('the verdict says how many keys fail, and that nothing is known if no node responds', () => {
  const status = buildStatus('aaaaa', 3);
  expect(computeVerdict(withNodesDown(status, ['n1', 'n2']))).toMatch(
    /^Requests at QUORUM fail for \d+ % of the keys: 1 of 3 replicas is serving\.$/,
  );
  expect(computeVerdict(withNodesDown(status, ['n1', 'n2', 'n3', 'n4', 'n5']))).toContain(
    'unknown',
  );
});

test('cluster status fails while a node is cut off, or a clock is beyond the tolerance', () => {
  const healthy = buildStatus('abc', 3);
  expect(checkHealth(withClocks(healthy, [0, 300, 0]))).toBeUndefined();
  expect(checkHealth(withClocks(healthy, [0, 700, 0]))?.message).toContain('The clock of n2');
  expect(checkHealth(withClocks(healthy, [0, -700, 0]))?.message).toContain('The clock of n2');
  const injected = { ...NO_FAULT_SETTINGS, dropTo: ['n2', 'n3'], dropFrom: ['n2', 'n3'] };
  const cut = buildStatus('abc', 3, { n1: withConditions({ injected }) });
  expect(checkHealth(cut)?.message).toBe('n1 is cut off from n2 and n3.');
});

test('the offset of a node that hears only one peer is unknown', () => {
  const [n1, n2] = buildStatus('abc', 3, { n1: cutFrom('n3') }).nodes.map(({ report }) =>
    formatOffset({ ...(report as RespondingMember['report']), offsetMs: 0 }, 'table'),
  );
  expect(n1).toMatch(/^unknown/);
  expect(n2).toBe('0.0 ms from the median of its peers');
});

const refilling: Edit = () => ({ state: 'refilling' });

test('peers that answer but do not serve are not shown as unreachable', () => {
  const status = buildStatus('abc', 3, {
    n1: ({ peers }) => ({ peers: peers.map((peer) => ({ ...peer, state: 'connecting' })) }),
    n2: refilling,
    n3: refilling,
  });
  expect(describeLostMajority((status.nodes[0] as RespondingMember).report, status.nodes)).toBe(
    'n1 lacks a majority of the members; n2 answers, but is refilling; n3 answers, but is refilling',
  );
  expect(renderStatus(status)).toMatch(/^n1 .* 0\/2, 2 not serving/m);
});
