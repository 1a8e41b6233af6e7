// How a node warns about running without TLS, and which identities it refuses to start with.
// `cluster.node().start` restarts the node with other flags. `askAs('', ...)` calls without TLS,
// and `days(from, until)` is a validity period in days from now.
import { describe, expect, test } from 'vitest';
import { listIdentityWarnings } from '../../../cli/admin/identity-notes.js';
import { serveMetrics } from '../../../cli/commands/serve/metrics.js';
import { reportWithoutIdentity, warnOfExposure } from '../../../src/node/exposure.js';
import { silentLog } from '../../../src/io/ports/log.js';
import { days } from '../../support/identities.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { askAs } from '../../support/unary-calls.js';

describe('a node', () => {
  test.each([
    ['127.0.0.1', 0],
    ['[::1]', 0],
    ['localhost', 0],
    ['0.0.0.0', 1],
    ['[::]', 1],
    ['192.0.2.1', 1],
  ])(
    'without an identity on %s gives %i warnings in its log and its status',
    async (host, count) => {
      const options = { cluster: 'test', node: 'n1', data: '', listen: { host, port: 1 } };
      const identity = await reportWithoutIdentity(options);
      const logged: string[] = [];
      // Logs the first warning at once. The call of its result stops the repeats.
      warnOfExposure(options, identity, {
        ...silentLog,
        warn: (_, message) => void logged.push(message),
      })();
      expect(
        logged.filter((line) => line.includes(`${host}:1 is open to the network`)),
      ).toHaveLength(count);
      expect(
        listIdentityWarnings([{ id: 'n1', report: { identity } }], /* nowMs */ 0),
      ).toHaveLength(count);
    },
  );

  test('that once had an identity starts without one only with --insecure, each time', async () => {
    await using cluster = await InProcessCluster.start(1, { tls: true });
    await expect(cluster.node().start({ identity: '' })).rejects.toThrow(
      'was started with one before',
    );
    await cluster.node().start({ identity: '', insecure: true });
    const { identity } = await askAs('', cluster.node().endpoint, (client) => client.status());
    expect(identity).toMatchObject({ tls: false, insecure: true });
    await expect(cluster.node().start({ identity: '' })).rejects.toThrow(
      'was started with one before',
    );
  });

  test('does not start with an identity that is not its own, or has expired', async () => {
    await using cluster = await InProcessCluster.start(1, { tls: true });
    const start = async (identity: Promise<string>) =>
      cluster.node().start({ identity: await identity });
    await expect(start(cluster.ca.identity('node', 'n2'))).rejects.toThrow('belongs to node n2');
    await expect(start(cluster.ca.identity('admin', 'n1'))).rejects.toThrow('has the role admin');
    await expect(start(cluster.ca.identity('node', 'n1', days(-2, -1)))).rejects.toThrow(
      'expired at',
    );
    await expect(cluster.node().start({ cluster: 'other' })).rejects.toThrow('n1 of cluster other');
  });

  test('with --insecure says so in log, status and metrics, and counts clients without TLS', async () => {
    await using cluster = await InProcessCluster.start(1, { tls: true, flags: { insecure: true } });
    const report = await askAs('', cluster.node().endpoint, (client) => client.status());
    expect(listIdentityWarnings([{ id: 'n1', report }], /* nowMs */ 0).join()).toContain(
      'without TLS: 1 from 127.0.0.1',
    );
    expect(cluster.log.join()).toContain('started with --insecure');
    const metrics = await serveMetrics(/* any port */ 0, () => Promise.resolve(report));
    const text = await (await fetch(`http://127.0.0.1:${metrics.port}/metrics`)).text();
    metrics.close();
    expect(text).toMatch(/^quorate_insecure\S* 1$/m);
  });
});
