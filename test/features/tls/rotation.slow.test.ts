// Identity files are replaced under a running cluster, whose limits are shortened so that it reacts
// quickly. `load` keeps writing and reading, and `load.goesOn` waits for a few more requests.
// `cluster.write(name, pem)` replaces an identity file, and `days(from, until)` is a validity
// period in days from now. `shop`, `till` and `late` are clients.
import { readFileSync, rmSync } from 'node:fs';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { listIdentityWarnings } from '../../../cli/admin/identity-notes.js';
import { serveMetrics } from '../../../cli/commands/serve/metrics.js';
import { connect } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import { days, TestCa, type IdentityOptions } from '../../support/identities.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { askAs } from '../../support/unary-calls.js';
import { Load } from './load.js';
import { openTls, verdictOn } from './raw-sockets.js';

describe('three nodes under load', () => {
  let cluster: InProcessCluster;
  let load: Load;

  beforeAll(async () => {
    cluster = await InProcessCluster.start(3, {
      tls: true,
      limits: { checkIntervalMs: 25, retireWithinMs: 300, retireGraceMs: 500, recheckMs: 1_000 },
    });
    const identity = cluster.write('shop', await cluster.ca.identity('writer', 'shop'));
    load = new Load(
      await connect({
        endpoints: cluster.endpoints,
        identity,
        timeoutMs: 30_000,
        connectTimeoutMs: 30_000,
      }),
      'load',
    );
    await load.goesOn();
  });

  afterAll(async () => {
    await load[Symbol.asyncDispose]();
    await cluster[Symbol.asyncDispose]();
  });

  const warningsOf = async (id: string) =>
    listIdentityWarnings([{ id, report: await cluster.node(id).status() }], Date.now()).join('\n');
  /** The gRPC health of n1: overall (''), or of its certificates. */
  const health = (service: '' | 'quorate.v1.identity') =>
    askAs(cluster.fileOf('n3'), cluster.node().endpoint, (client) => client.health(service));

  /** Waits until every node has exactly these warnings about certificates. '' means none. */
  async function untilAllWarn(warnings: string): Promise<void> {
    for (const { id } of cluster.nodes)
      await eventually(`${id} says: ${warnings}`, async () => (await warningsOf(id)) === warnings);
  }

  async function metrics(): Promise<string> {
    const server = await serveMetrics(0, () => cluster.node().status());
    const text = await (await fetch(`http://127.0.0.1:${server.port}/metrics`)).text();
    server.close();
    return text;
  }

  async function renewAll(ca: TestCa, options: IdentityOptions = {}): Promise<void> {
    const taken = () => cluster.log.filter((line) => line.includes('loaded a new identity')).length;
    const before = taken();
    cluster.write('shop', await ca.identity('writer', 'shop', options));
    for (const { id } of cluster.nodes) cluster.write(id, await ca.identity('node', id, options));
    await eventually('all nodes take their files', () => taken() === before + 3);
    await load.goesOn();
  }

  test('keep their identity while the file is half-written, wrong or missing, and say so', async () => {
    const good = readFileSync(cluster.fileOf('n1'), 'utf8');
    await eventually('n1 is healthy', async () => (await health('')) === 'SERVING');
    for (const [text, why] of [
      [good.slice(0, 500), 'incomplete'],
      [await cluster.ca.identity('node', 'n2'), 'belongs to node n2'],
      [await cluster.ca.identity('admin', 'n1'), 'belongs to client n1'],
      [await cluster.ca.identity('node', 'n1', days(-2, -1)), 'expired at'],
      [await cluster.ca.identity('node', 'n1', { hosts: [] }), 'both server and client'],
      [undefined, 'no such file'],
    ] as const) {
      if (text === undefined) rmSync(cluster.fileOf('n1'));
      else cluster.write('n1', text);
      await eventually(why, async () => (await warningsOf('n1')).includes(why));
      expect(await health('')).toBe('SERVING');
    }
    expect(await metrics()).toMatch(/^quorate_identity_stale\S* 1$/m);
    cluster.write('n1', good);
    await untilAllWarn('');
    // The log must not quote this line of the private key.
    expect(cluster.log.join()).not.toContain(good.split('\n')[2]);
    expect(load.failures).toEqual([]);
  });

  test('each warn about certificates of peers and clients that end soon, until they are renewed', async () => {
    cluster.write('n2', await cluster.ca.identity('node', 'n2', days(-90, 12)));
    const identity = cluster.write(
      'till',
      await cluster.ca.identity('reader', 'till', days(-90, 9)),
    );
    await using till = await connect({
      endpoints: cluster.endpoints,
      identity,
      connectTimeoutMs: 30_000,
    });
    await untilAllWarn(
      '2 certificates expire soon: till in 9 days, n2 in 12 days. Renew them: kvctl cert renew',
    );
    await eventually(
      'health warns',
      async () => (await health('quorate.v1.identity')) === 'NOT_SERVING',
    );
    expect(await health('')).toBe('SERVING');
    expect(await metrics()).toMatch(
      /^quorate_certificate_ends_seconds\S*name="ca",role="ca"\S* \d{10}$/m,
    );
    expect(cluster.log.join('\n')).toContain('the certificate of n2 is valid only until');

    cluster.write('n2', await cluster.ca.identity('node', 'n2'));
    cluster.write('till', await cluster.ca.identity('reader', 'till'));
    await untilAllWarn('');
    expect(await till.get('load/1', { timeoutMs: 30_000 })).toBeDefined();
    await eventually(
      'health is good',
      async () => (await health('quorate.v1.identity')) === 'SERVING',
    );
    expect(load.failures).toEqual([]);
  });

  test('move to a new CA without a failed request, and disconnect what the old one has signed', async () => {
    const next = await TestCa.create();
    const identity = cluster.write(
      'late',
      await cluster.ca.identity('reader', 'late', { alsoTrusts: next }),
    );
    await using late = await connect({
      endpoints: cluster.endpoints,
      identity,
      connectTimeoutMs: 30_000,
    });
    // Three steps: trust the new CA, be signed by it, and stop trusting the old CA. `late` keeps
    // its old certificate.
    await renewAll(cluster.ca, { alsoTrusts: next });
    await renewAll(next, { alsoTrusts: cluster.ca });
    await renewAll(next);
    await eventually(
      'the old certificate is out',
      async () =>
        (await late.get('key', { timeoutMs: 100 }).catch(({ code }: { code: string }) => code)) ===
        'UNAUTHENTICATED',
    );
    // The same SDK comes back once its file is replaced.
    cluster.write('late', await next.identity('reader', 'late'));
    expect(await late.get('load/1', { timeoutMs: 30_000 })).toBeDefined();
    await cluster.ready();
    await load.goesOn();
    expect(load.failures).toEqual([]);
    // The new identity must not have lowered the minimum TLS version.
    const old = openTls(cluster.node().endpoint, await next.identity('admin', 'a'), {
      maxVersion: 'TLSv1.2',
    });
    await expect(verdictOn(old)).rejects.toThrow('protocol version');
  });
});
