import { readFileSync } from 'node:fs';
import { expect, test } from 'vitest';
import { tabulateMetrics } from '../../conventions/reference/metrics-page.js';
import { Gateway } from '../../support/gateway.js';
import { freePorts } from '../../support/ports.js';
import { ProcessCluster } from '../../support/process-cluster.js';

test('metrics.md lists every metric that a real node and gateway export, with its type and labels', async () => {
  const [port] = await freePorts(1);
  await using cluster = await ProcessCluster.create(1);
  cluster.node().args = [...cluster.node().args, '--metrics-port', String(port)];
  await cluster.launch();
  await using gateway = await Gateway.startWithMetrics(cluster.endpoints);
  await gateway.call('PUT /v1/keys/a', { body: 'a' });

  const page = readFileSync('cluster/docs/metrics.md', 'utf8').split('\n');
  for (const response of [
    await fetch(`http://127.0.0.1:${port}/metrics`),
    await gateway.probe('/metrics'),
  ]) {
    // The rows of the Markdown table that metrics.md must have for these metrics.
    const rows = tabulateMetrics(await response.text());
    // Guards against an empty table, which would pass the next check.
    expect(rows).toContain('_request_duration_seconds');
    expect(rows.split('\n').filter((row) => !page.includes(row))).toEqual([]);
  }
});
