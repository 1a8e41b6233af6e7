// The advice of `kvctl doctor`, for statuses that are derived from those of a healthy cluster.

import { beforeAll, expect, test } from 'vitest';
import { collectFindings } from '../../../cli/admin/findings/findings.js';
import type {
  ClusterStatus,
  RespondingMember,
  ObservedMember,
} from '../../../cli/admin/cluster-status.js';
import { reporterAddressOf } from '../../../cli/admin/recovery-advice.js';
import { computeVerdict } from '../../../cli/admin/verdict.js';
import { fetchClusterStatus } from '../../../cli/admin/node-reports.js';
import { NO_ADDRESS } from '../../../src/core/members/addresses.js';
import { REPLACED_NODE_ADVICE } from '../../../src/io/observations.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';

let real: ClusterStatus;
let n1: RespondingMember, n2: RespondingMember, n3: RespondingMember;

beforeAll(async () => {
  await using cluster = await InProcessCluster.start(3, { inMemory: true });
  real = await fetchClusterStatus(cluster.settings);
  [n1, n2, n3] = real.nodes as [RespondingMember, RespondingMember, RespondingMember];
});

function saying(
  node: RespondingMember,
  change: Partial<RespondingMember['report']>,
): RespondingMember {
  return { ...node, report: { ...node.report, ...change } };
}

function down(node: RespondingMember): ObservedMember {
  return { ...node, report: undefined, reason: 'connection refused' };
}

/** The member as an outdated duplicate: a replaced machine that still runs at the address old:1. */
function copyOf(node: RespondingMember): RespondingMember {
  const reason = `n2 refuses it: it was elsewhere. ${REPLACED_NODE_ADVICE}`;
  const peers = node.report.peers.map((peer) => ({ ...peer, state: 'refused' as const }));
  return { ...saying(node, { state: 'waiting', reason, peers }), endpoint: `old:1/${node.id}` };
}

function failuresOf(...nodes: ObservedMember[]) {
  return collectFindings({ ...real, nodes }).filter(({ fails }) => fails);
}

test('a replaced machine that answers for its successor is one failure, at its own address', () => {
  const copy = copyOf(n3);
  expect([copy, n1].map(reporterAddressOf)).toEqual(['old:1', n1.address]);
  expect(failuresOf(n1, n2, copy)).toMatchObject([
    {
      sentence: expect.stringContaining('The process at old:1 '),
      advice: expect.stringMatching(`^Stop it.* start n3 at ${n3.address} `),
    },
  ]);
});

test('doctor does not advise starting the members whose addresses a duplicate node withholds', () => {
  const nodes = [copyOf(n1), down(n2), down(n3)].map((node) => ({ ...node, address: NO_ADDRESS }));
  expect(failuresOf(...nodes)).toMatchObject([{ advice: expect.stringMatching(/^Stop it/) }]);
});

test('for a node with an empty folder, doctor repeats the advice in the status of that node', () => {
  const reason = 'its data folder is empty. Check its volume';
  const empty = [n2, n3].map((node) => saying(node, { state: 'waiting', reason, peers: [] }));
  expect(failuresOf(down(n1), ...empty).filter(({ node }) => node === 'n2')).toMatchObject([
    { because: 'n1', advice: 'Check its volume.' },
  ]);
});

test('damaged records limit the verdict, and their repair comes before their loss', () => {
  const damaged = saying(n1, { repair: { ...n1.report.repair, corruptKeys: 2 } });
  const look = { ...real, nodes: [damaged, n2, n3] };
  expect(computeVerdict(look)).toContain('may fail for keys with damaged records');
  expect(collectFindings(look).map(({ advice }) => advice)).toContainEqual(
    expect.stringMatching(/wait for the repair.*--accept-loss/),
  );
});

function findBlocked(tombstones: number) {
  const others = [n1, n2].map((node) => {
    const peers = node.report.peers.filter(({ nodeId }) => nodeId !== 'n3');
    return saying(node, { peers, contents: { keys: 0, tombstones } });
  });
  const findings = collectFindings({ ...real, nodes: [...others, down(n3)] });
  return findings.filter(({ trouble }) => trouble === 'gc-blocked');
}

test('an absent node is named as holding up garbage collection once tombstones wait for it', () => {
  expect(findBlocked(0)).toEqual([]);
  expect(findBlocked(40)).toMatchObject([
    { node: 'n3', sentence: expect.stringMatching(/^n3 is blocking .* n1 has 40 tombstones\.$/) },
  ]);
});
