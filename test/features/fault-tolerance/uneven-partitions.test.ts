// A large key group makes its partition much larger than the others. `kvctl doctor` reports that as
// a finding, or only as a note if every node stores every key anyway.

import { beforeAll, expect, test } from 'vitest';
import {
  buildPlacement,
  listReplicaIdSets,
  type ClusterStatus,
} from '../../../cli/admin/cluster-status.js';
import {
  checkPartitionSizes,
  fetchGroupNotes,
  listPartitionNotes,
} from '../../../cli/admin/findings/partition-findings.js';
import { fetchClusterStatus } from '../../../cli/admin/node-reports.js';
import { forecastDisks } from '../../../cli/admin/tolerance/disk-forecast.js';
import { createPlacement } from '../../../src/core/cluster/placement.js';
import { connect } from '../../../src/index.js';
import { sum } from '../../../src/observe/histogram.js';
import { IdentitySource } from '../../../src/wire/tls/identity-source.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { askAs } from '../../support/unary-calls.js';
import { buildStatus, sampleRealStatus, withNodesDown } from './statuses.js';

beforeAll(sampleRealStatus);

/** Partition 0 has `large` keys, and each other one has `usual`. A key takes 100 bytes. */
function withKeys(zones: string, large: number, usual: number): ClusterStatus {
  const status = buildStatus(zones, 3);
  const nodes = status.nodes.map(({ report, ...node }) => {
    const partitionKeys = listReplicaIdSets(status).map(
      (ids, partition) => Number(ids.includes(node.id)) * (partition === 0 ? large : usual),
    );
    return {
      ...node,
      report: report && { ...report, partitionKeys, storeBytes: 100 * sum(partitionKeys) },
    };
  });
  return { ...status, nodes };
}

// A partition is large from 50,000 keys and 10 % of all keys. `zones` has one letter per node.
test.for([
  { zones: 'abcabc', large: 50_000, usual: 1_000, findings: 1, notes: 0 },
  { zones: 'abc', large: 50_000, usual: 1_000, findings: 0, notes: 1 },
  { zones: 'abcabc', large: 49_999, usual: 1, findings: 0, notes: 0 },
  { zones: 'abcabc', large: 1e6, usual: 1e5, findings: 0, notes: 0 },
])(
  'in zones $zones, a partition of $large keys among partitions of $usual causes $findings findings and $notes notes',
  ({ zones, large, usual, findings, notes }) => {
    expect(checkPartitionSizes(withKeys(zones, large, usual))).toHaveLength(findings);
    expect(listPartitionNotes(withKeys(zones, large, usual))).toHaveLength(notes);
  },
);

test('an outage does not make a partition look large', () => {
  const status = withKeys('abcabc', 1e6, 5e4);
  // Only one replica of partition 0 stays up, so the keys of many partitions cannot be counted.
  const others = status.nodes
    .map(({ id }) => id)
    .filter((id) => id !== listReplicaIdSets(status)[0]?.[0]);
  expect(checkPartitionSizes(withNodesDown(status, others))).toEqual([]);
});

test('the disk forecast gives a large group to the node that will copy it', () => {
  const status = withKeys('abcabc', 1e6, 0);
  // Remove one replica of partition 0. One other node must then copy its 100 MB.
  const members = status.cluster.members.filter(
    ({ id }) => id !== listReplicaIdSets(status)[0]?.[0],
  );
  const disks = forecastDisks(status.nodes, buildPlacement(status), createPlacement(members, 3));
  expect(disks.map(({ incomingBytes }) => Math.round(incomingBytes / 1e6)).filter(Boolean)).toEqual(
    [100],
  );
});

test('only an admin learns the name of a group, with its control characters escaped', async () => {
  await using cluster = await InProcessCluster.start(1, {
    tls: true,
    inMemory: true,
    flags: { 'key-groups': true },
  });
  const admin = cluster.write('admin', await cluster.ca.identity('admin', 'ada'));
  const reader = cluster.write('reader', await cluster.ca.identity('reader', 'bob'));
  const settingsOf = (file: string) => ({
    ...cluster.settings,
    identity: new IdentitySource(file),
  });
  await using kv = await connect({
    endpoints: cluster.endpoints,
    identity: admin,
    timeoutMs: 20_000,
  });
  await kv.putMany(Array.from({ length: 1_000 }, (_, index) => [`{big\n}/${index}`, '']));
  const real = await fetchClusterStatus(settingsOf(reader));
  const counts = real.nodes[0]?.report?.partitionKeys ?? [];
  // Scale the counts up, so that the partition counts as large without storing 100,000 keys.
  const partitionKeys = counts.map((keys) => 100 * keys);
  const nodes = real.nodes.map(({ report, ...node }) => ({
    ...node,
    report: report && { ...report, partitionKeys },
  }));
  const partition = counts.indexOf(1_000);
  const noteFor = async (file: string) =>
    (await fetchGroupNotes(settingsOf(file), { ...real, nodes })).get(partition);
  expect(await noteFor(admin)).toContain(String.raw`{big\n}, with 100 %`);
  expect(await noteFor(reader)).toBe('Naming its key group requires the admin role.');

  await askAs(admin, cluster.node().endpoint, async (node) => {
    // The node reads only a sample of the 1,000 keys.
    expect((await node.samplePartition(partition)).keys).toBeLessThan(510);
    await expect(node.samplePartition(256)).rejects.toThrow(/partition.*255/);
  });
});
