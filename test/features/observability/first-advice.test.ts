// The advice of `kvctl doctor`, for statuses that are derived from those of a healthy cluster.
//
// A finding has a code (`trouble`). `fails` marks a failure rather than a warning, and `because`
// names the node whose failure explains it.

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

/** The member with some fields of its status replaced. */
function withStatus(
  node: RespondingMember,
  change: Partial<RespondingMember['report']>,
): RespondingMember {
  return { ...node, report: { ...node.report, ...change } };
}

function down(node: RespondingMember): ObservedMember {
  return { ...node, report: undefined, reason: 'connection refused' };
}

/** The member as an outdated duplicate: a replaced machine that still runs at the address old:1. */
function asDuplicate(node: RespondingMember): RespondingMember {
  const reason = `n2 refuses it: it was elsewhere. ${REPLACED_NODE_ADVICE}`;
  const peers = node.report.peers.map((peer) => ({ ...peer, state: 'refused' as const }));
  return { ...withStatus(node, { state: 'waiting', reason, peers }), endpoint: `old:1/${node.id}` };
}

function failuresOf(...nodes: ObservedMember[]) {
  return collectFindings({ ...real, nodes }).filter(({ fails }) => fails);
}

test('a replaced machine that answers for its successor is one failure, at its own address', () => {
  const copy = asDuplicate(n3);
  expect([copy, n1].map(reporterAddressOf)).toEqual(['old:1', n1.address]);
  expect(failuresOf(n1, n2, copy)).toMatchObject([
    {
      sentence: expect.stringContaining('The process at old:1 '),
      advice: expect.stringMatching(`^Stop it.* start n3 at ${n3.address} `),
    },
  ]);
});

test('doctor does not advise starting the members whose addresses a duplicate node withholds', () => {
  const nodes = [asDuplicate(n1), down(n2), down(n3)].map((node) => ({
    ...node,
    address: NO_ADDRESS,
  }));
  expect(failuresOf(...nodes)).toMatchObject([{ advice: expect.stringMatching(/^Stop it/) }]);
});

test('for a node with an empty folder, doctor repeats the advice in the status of that node', () => {
  const reason = 'its data folder is empty. Check its volume';
  const empty = [n2, n3].map((node) => withStatus(node, { state: 'waiting', reason, peers: [] }));
  expect(failuresOf(down(n1), ...empty).filter(({ node }) => node === 'n2')).toMatchObject([
    { because: 'n1', advice: 'Check its volume.' },
  ]);
});

test('the verdict mentions damaged records, and doctor advises waiting for their repair before accepting their loss', () => {
  const damaged = withStatus(n1, { repair: { ...n1.report.repair, corruptKeys: 2 } });
  const observed = { ...real, nodes: [damaged, n2, n3] };
  expect(computeVerdict(observed)).toContain('may fail for keys with damaged records');
  expect(collectFindings(observed).map(({ advice }) => advice)).toContainEqual(
    expect.stringMatching(/wait for the repair.*--accept-loss/),
  );
});

/**
 * The findings about garbage collection while n3 is down, and n1 and n2 have this many tombstones.
 */
function findBlocked(tombstones: number) {
  const others = [n1, n2].map((node) => {
    const peers = node.report.peers.filter(({ nodeId }) => nodeId !== 'n3');
    return withStatus(node, { peers, contents: { keys: 0, tombstones } });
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
