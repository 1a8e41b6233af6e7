// `STATUS` is a sample report of n1, and the source of the expected values. The node is
// quarantined, its clock is 12.5 ms behind, and it has made 6 writes. Its one peer, n2, is
// disconnected and suspected, was last compared 5 s ago, and is owed 3 hints.

import { afterEach, describe, expect, test } from 'vitest';
import { formatNodeMetrics, serveMetrics } from '../../../cli/commands/serve/metrics.js';
import type { MetricsServer } from '../../../cli/monitoring/metrics-server.js';
import type { Conditions, NodeStatusReport } from '../../../src/wire/messages/reports.js';
import { STATUS } from '../../support/fake-node.js';

function linesOf(text: string): string[] {
  return text.split('\n').filter((line) => line !== '' && !line.startsWith('#'));
}

describe('the metrics of a node', () => {
  test('show that it is quarantined, and how many requests it has refused because of clock drift', () => {
    const lines = linesOf(formatNodeMetrics(STATUS));
    expect(lines).toContain('quorate_state{state="quarantined",node="n1"} 1');
    expect(lines).toContain('quorate_state{state="serving",node="n1"} 0');
    expect(lines).toContain('quorate_drift_refusals_total{node="n1"} 1');
    expect(lines).toContain('quorate_clock_offset_seconds{node="n1"} -0.0125');
  });

  test('show for each peer how many hints are pending, and whether it is connected and alive', () => {
    const lines = linesOf(formatNodeMetrics(STATUS));
    expect(lines).toContain('quorate_hints_owed{target="n2",node="n1"} 3');
    expect(lines).toContain('quorate_peer_connected{peer="n2",node="n1"} 0');
    expect(lines).toContain('quorate_peer_alive{peer="n2",node="n1"} 0');
    expect(lines).toContain('quorate_last_compared_seconds{peer="n2",node="n1"} 5');
    const alone = formatNodeMetrics({ ...STATUS, peers: [], members: [] });
    expect(alone).not.toMatch(/quorate_(peer|hints_owed)/);
    const withoutHints = formatNodeMetrics({ ...STATUS, hints: { ...STATUS.hints, owed: [] } });
    expect(linesOf(withoutHints)).toContain('quorate_hints_owed{target="n2",node="n1"} 0');
  });

  test('are the current values at every scrape', () => {
    const twice = [formatNodeMetrics(STATUS), formatNodeMetrics({ ...STATUS, writes: 10 })];
    expect(twice[0]).toContain('quorate_writes_total{node="n1"} 6\n');
    expect(twice[1]).toContain('quorate_writes_total{node="n1"} 10\n');
    expect(twice[0]).toContain('# TYPE quorate_writes_total counter\n');
    expect(twice[0]).toContain('# TYPE quorate_in_flight gauge\n');
  });
});

describe('the metrics server', () => {
  let server: MetricsServer | undefined;
  afterEach(() => server?.close());

  test('reports liveness always, and readiness only while the node can serve requests', async () => {
    let report: NodeStatusReport = STATUS;
    server = await serveMetrics(/* any port */ 0, () => Promise.resolve(report));
    const ask = async (path: string) => {
      const answer = await fetch(`http://127.0.0.1:${server?.port}/health/${path}`);
      return `${answer.status} ${await answer.text()}`;
    };
    // A quarantined node still serves reads.
    expect(await ask('ready')).toBe('200 quarantined\n');
    report = { ...STATUS, state: 'refilling', reason: 'it needs n3' };
    expect(await ask('ready')).toBe('503 refilling: it needs n3\n');
    report = { ...STATUS, state: 'serving', conditions: { cutOff: true } as Conditions };
    expect(await ask('ready')).toMatch(/^503 cut off: it cannot reach a majority/);
    expect(await ask('live')).toBe('200 ok\n');
  });

  test('answers at /metrics, reports errors, and rejects a port that is in use', async () => {
    let scrapes = 0;
    const status = async () => {
      if (scrapes++ > 0) throw new Error('the disk is gone');
      return Promise.resolve(STATUS);
    };
    server = await serveMetrics(/* any port */ 0, status);
    const { port } = server;
    // Scrape configurations may add parameters, which are ignored.
    const scrape = () => fetch(`http://127.0.0.1:${port}/metrics?x=1`);
    const answer = await scrape();
    expect(answer.headers.get('content-type')).toMatch(/^text\/plain; version=0\.0\.4/);
    expect(await answer.text()).toBe(formatNodeMetrics(STATUS));
    expect((await fetch(`http://127.0.0.1:${port}/`)).status).toBe(404);
    const failure = await scrape();
    expect({ status: failure.status, text: await failure.text() }).toEqual({
      status: 500,
      text: 'Error: the disk is gone\n',
    });
    await expect(serveMetrics(port, status)).rejects.toThrow('EADDRINUSE');
  });
});
