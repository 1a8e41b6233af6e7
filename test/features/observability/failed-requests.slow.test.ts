import { expect, test } from 'vitest';
import { fetchClusterStatus, withNode } from '../../../cli/admin/node-reports.js';
import { fetchSlowRequests } from '../../../cli/admin/slow-requests.js';
import { connect } from '../../../src/index.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';

test('a request that timed out is listed as failed, and one that its caller canceled is not', async () => {
  await using cluster = await InProcessCluster.start(3, { inMemory: true });
  await using kv = await connect({ endpoints: cluster.endpoints, consistency: 'ALL' });
  const status = await fetchClusterStatus(cluster.settings);
  const listFailed = async () => {
    const { rows } = await fetchSlowRequests(cluster.settings, status, { failed: true, limit: 99 });
    return [...new Set(rows.map(({ key }) => Buffer.from(key).toString()))].sort();
  };
  const countInFlight = async () =>
    (await Promise.all(cluster.nodes.map((node) => node.status()))).filter(
      ({ inFlight }) => inFlight > 0,
    ).length;
  cluster.node('n3').disk.isHung = true;
  const canceler = new AbortController();
  const canceled = kv.put('canceled', 'x', { signal: canceler.signal, timeoutMs: 60_000 });
  await expect.poll(countInFlight).toBeGreaterThan(0);
  canceler.abort();
  await expect(canceled).rejects.toMatchObject({ code: 'CANCELLED' });
  const timedOut = { code: 'TIMED_OUT' };
  await expect(kv.put('late', 'x', { timeoutMs: 500 })).rejects.toMatchObject(timedOut);
  const unary = withNode(
    cluster.node().endpoint,
    { ...cluster.settings, timeoutMs: 2_000 },
    (node) => node.put(Buffer.from('unary'), Buffer.from('x'), { consistency: 'ALL' }),
  );
  await expect(unary).rejects.toMatchObject(timedOut);
  await expect.poll(listFailed).toEqual(['late', 'unary']);
});
