// The findings of `kvctl doctor` must stay short in a cluster of 100 nodes, n100 to n199.
import { beforeAll, expect, test } from 'vitest';
import { collectFindings } from '../../../cli/admin/findings/findings.js';
import type { ClusterStatus, RespondingMember } from '../../../cli/admin/cluster-status.js';
import { fetchClusterStatus } from '../../../cli/admin/node-reports.js';
import type { PeerStatusReport } from '../../../src/wire/messages/reports.js';
import { STATUS } from '../../support/fake-node.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';

const IDS = Array.from({ length: 100 }, (_, at) => `n${100 + at}`);

let real: ClusterStatus;

beforeAll(async () => {
  await using cluster = await InProcessCluster.start(3, { inMemory: true });
  real = await fetchClusterStatus(cluster.settings);
});

/**
 * Returns the failures that doctor finds among 100 copies of a real status. `isCut` selects the
 * pairs of nodes that cannot reach each other. The node `unreachable` does not respond to doctor.
 */
function failuresOf(isCut: (a: string, b: string) => boolean, unreachable = '') {
  const report = { ...(real.nodes[0] as RespondingMember).report, load: STATUS.load };
  const members = IDS.map((id) => ({ id, address: id, zone: 'z' }));
  const nodes = members.map((member) => {
    const peers = IDS.filter((id) => id !== member.id).map((id) => ({
      ...(report.peers[0] as PeerStatusReport),
      nodeId: id,
      address: id,
      state:
        isCut(member.id, id) || isCut(id, member.id)
          ? ('tripped' as const)
          : ('connected' as const),
    }));
    const ownReport = member.id === unreachable ? undefined : { ...report, peers };
    return {
      ...member,
      endpoint: member.id,
      roundTripMs: 1,
      reason: 'no answer',
      report: ownReport,
    };
  });
  return collectFindings({ cluster: { ...real.cluster, members }, nodes }).filter(
    ({ fails }) => fails,
  );
}

test('a node that is cut off from 99 others is one finding', () => {
  expect(failuresOf((id) => id === 'n150')).toEqual([
    {
      trouble: 'link-cut',
      node: 'n150',
      fails: true,
      sentence: 'n150 is cut off from n100, n101, n102 and 96 more.',
      advice: 'Check firewall and routes between n150 and n100, n101, n102 and 96 more.',
    },
  ]);
});

test('the finding about a node that accepts no connections names only a few of its peers', () => {
  expect(failuresOf(() => false, 'n150').map(({ sentence }) => sentence)).toEqual([
    'n150 accepts no new connections, but is still connected to n100, n101, n102 and 96 more (no answer).',
  ]);
});
