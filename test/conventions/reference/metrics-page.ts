// Generates cluster/docs/metrics.md by formatting the metrics of a made-up node and gateway.

import { formatNodeMetrics } from '../../../cli/commands/serve/metrics.js';
import type { GatewayContext } from '../../../cli/gateway/context.js';
import { formatGatewayMetrics } from '../../../cli/gateway/monitor.js';
import { RouteMetrics } from '../../../cli/gateway/route-metrics.js';
import { BUCKETS_MS } from '../../../src/observe/histogram.js';
import type { NodeStatusReport } from '../../../src/wire/messages/reports.js';
import { STATUS } from '../../support/fake-node.js';
import { table } from './markdown.js';

const HEADER = ['Metric', 'Type', 'Labels', 'Meaning'];

/** Has just enough state for every metric to have a sample. The values do not matter. */
function scrapeExampleNode(): string {
  const took = { counts: [], sumMs: 0 };
  return formatNodeMetrics({
    ...STATUS,
    watches: { calls: 1, resolvedAgeMs: 1 },
    identity: { certificates: [{ name: '', role: '' }] },
    load: withOnes({
      requests: [{ operation: '', code: '', count: 1 }],
      durations: [{ operation: '', level: '', took }],
      disk: { wait: took, lookup: took, sync: took, reads: took },
      loop: { delay: took },
      peers: [{ nodeId: '' }],
      resources: withOnes({}),
    }),
  } as unknown as NodeStatusReport);
}

/** Every missing field reads as 1. */
function withOnes(fields: Record<string | symbol, unknown>): object {
  return new Proxy(fields, { get: (_, name) => fields[name] ?? 1 });
}

function scrapeExampleGateway(): string {
  const metrics = new RouteMetrics();
  metrics.observe('', { method: '', path: '' }, 200, 1);
  const client = { name: '', isConnected: true, usage: {}, members: [{ id: '' }] };
  const clients = withOnes({ all: [client] });
  const context = {
    metrics,
    clients,
    https: { expiresAtMs: 1 },
    connections: new Set(),
    stopping: {},
  };
  return formatGatewayMetrics(context as unknown as GatewayContext);
}

/** Turns a response of `/metrics` into a table, sorted by name. */
export function tabulateMetrics(scraped: string): string {
  const metrics = scraped.matchAll(/^# HELP (\w+) (.*)\n# TYPE \w+ (\w+)\n((?:\w.*\n)+)/gm);
  const rows = Array.from(metrics, ([, name, help = '', type = '', samples = '']) => {
    const labels = [...new Set(samples.match(/\w+(?==")/g))]
      .filter((label) => label !== 'node' && label !== 'le')
      .map((label) => `\`${label}\``);
    return [`\`${name}\``, type, labels.sort().join(', '), help];
  });
  return table(
    HEADER,
    rows.sort(([a = ''], [b = '']) => (a < b ? -1 : 1)),
  );
}

export function metricsPage(): string {
  return `# Metrics

With \`--metrics-port\`, nodes and gateways serve these metrics at \`/metrics\`. See [Monitoring](observing.md#metrics-and-alerts) for scraping and alerts.
The page is generated from the code.

A metric is absent while it has no value. Histograms have buckets from ${BUCKETS_MS[0]} ms to ${BUCKETS_MS.at(-1)} ms.

## Node

Every metric also has the label \`node\`.

${tabulateMetrics(scrapeExampleNode())}

## Gateway

[The gateway's guide](../../cli/gateway/operations.md#metrics) explains the labels.

${tabulateMetrics(scrapeExampleGateway())}
`;
}
