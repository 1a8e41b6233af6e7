// Tests mutual TLS on real nodes, with the SDK, kvctl, Python and OpenSSL as clients.
//
// A `Load` makes requests in the background, and collects their failures. Its `goesOn` waits for a
// few more requests.

import { execFile } from 'node:child_process';
import { copyFileSync, existsSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { EXIT } from '../../../cli/output/failure.js';
import { listNodeSpecs } from '../../../cluster/state/layout.js';
import { findTakenPort } from '../../../cluster/node-process.js';
import { connect } from '../../../src/index.js';
import { Load } from '../../features/tls/load.js';
import { openTcp } from '../../features/tls/raw-sockets.js';
import { eventually } from '../../support/eventually.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctl, kvctlOk } from '../../support/kvctl.js';
import { built } from '../../support/paths.js';
import { freePorts } from '../../support/ports.js';
import { NodeProcess } from '../../support/process-cluster.js';
import { tempFolder } from '../../support/temp-folder.js';
import { askAs } from '../../support/unary-calls.js';

const PYTHON = process.env['PYTHON'] ?? '/usr/bin/python3';
/**
 * Gets the key `greeting` with a hand-encoded request. Arguments: endpoint, CA file, own identity.
 */
const PYTHON_CLIENT = String.raw`
import grpc, sys
endpoint, trusted, own = sys.argv[1], *(open(f, 'rb').read() if f else None for f in sys.argv[2:])
credentials = grpc.ssl_channel_credentials(trusted, own, own)
channel = grpc.secure_channel(endpoint, credentials, [('grpc.enable_http_proxy', 0)])
try:
    print(channel.unary_unary('/quorate.v1.Kv/Get')(b'\x0a\x08greeting', timeout=30))
except grpc.RpcError as error:
    print(error.code())
`;
const PROGRAM = `
const { connect } = await import(${JSON.stringify(built('src/index.js'))});
const kv = await connect();
await kv.put('greeting', 'hello');
await kv.close();`;

let folder: string;

beforeAll(() => {
  folder = tempFolder();
});

const optionsAs = (identity = '') => ({
  cwd: folder,
  env: { ...process.env, QUORATE_IDENTITY: identity },
});

async function run(command: string, args: readonly string[], identity?: string): Promise<string> {
  return (await promisify(execFile)(command, args, optionsAs(identity))).stdout;
}

const succeeds = (line: string, identity?: string) => kvctlOk(line, optionsAs(identity));

describe('a cluster that is set up as its manual says', () => {
  let nodes: NodeProcess[] = [];
  let n1: string;

  beforeAll(async () => {
    nodes = (await freePorts(3)).map((port, at) => {
      const id = `n${at + 1}`;
      return new NodeProcess(id, `127.0.0.1:${port}`, [
        '--identity',
        join(folder, `${id}.pem`),
        '--data',
        join(folder, id),
      ]);
    });
    n1 = nodes[0]?.endpoint ?? '';
    await succeeds(
      `cert init prod --members ${nodes.map(({ id, endpoint }) => `${id}=${endpoint}/${id}`).join(',')}`,
    );
    for (const node of nodes) {
      copyFileSync(join(folder, 'prod', `${node.id}.pem`), join(folder, `${node.id}.pem`));
      node.launch();
    }
    await succeeds('cert add shop --role writer --in prod');
    await succeeds('cluster init --identity prod/admin.pem');
    await eventually(
      'all serve',
      () =>
        succeeds('cluster status --identity prod/admin.pem').then(
          () => true,
          () => false,
        ),
      120_000,
    );
  });
  afterAll(() => Promise.all(nodes.map((node) => node.stop())));

  test('serves a program and kvctl that have only an identity file, and tells a client without one what it lacks', async () => {
    await run(process.execPath, ['--input-type=module', '-e', PROGRAM], 'prod/shop.pem');
    expect(await succeeds('get greeting', 'prod/admin.pem')).toContain('hello');
    expect(await kvctl(`get greeting --endpoints ${n1}`, optionsAs())).toMatchObject({
      code: EXIT.refusedIdentity,
      stderr: expect.stringContaining('QUORATE_IDENTITY') as unknown,
    });
  });

  test('serves a Python client with a certificate, and none with a foreign one or without', async () => {
    const python = (own: string) => run(PYTHON, ['-c', PYTHON_CLIENT, n1, 'prod/shop.pem', own]);
    await succeeds(`cert init prod --in foreign --members n1=${n1}`);
    expect(await python('prod/shop.pem')).toContain('hello');
    expect(await python('foreign/admin.pem')).toContain('UNAVAILABLE');
    expect(await python('')).toContain('UNAVAILABLE');
  });

  test('shows and checks its certificates', async () => {
    expect(await succeeds('cert show prod/shop.pem')).toMatch(/^role +writer$/m);
    // New certificates are valid for 398 days, so a check of 30 days passes, and one of 400 days
    // fails.
    expect(await succeeds('cert check --within 30d', 'prod/admin.pem')).toMatch(
      /^n2 +node .* in 398 days$/m,
    );
    expect(await kvctl('cert check --within 400d', optionsAs('prod/admin.pem'))).toMatchObject({
      code: 1,
    });
  });

  test('has certificates that pass the strict checks of OpenSSL, also after each renewal', async () => {
    for (const how of ['--all', '--new-ca', '--new-ca', '--new-ca']) {
      await succeeds(`cert renew ${how} --in foreign`);
      for (const [name, purpose] of [
        ['n1', 'sslserver'],
        ['admin', 'sslclient'],
      ]) {
        const line = `verify -x509_strict -purpose ${purpose} -CAfile foreign/ca.pem foreign/${name}.pem`;
        expect(await run('openssl', line.split(' '))).toContain('OK');
      }
    }
  });
});

test('100 SDKs connect at once despite the limit on handshakes, and a connection with half an HTTP/2 preface is closed', async () => {
  await using cluster = await InProcessCluster.start(1, { tls: true, flags: { insecure: true } });
  const identity = await cluster.ca.identity('writer', 'shop');
  const options = {
    endpoints: cluster.endpoints,
    identity,
    connectTimeoutMs: 60_000,
    timeoutMs: 60_000,
  };
  await using load = new Load(await connect(options), 'load');
  const incomplete = openTcp(cluster.node().endpoint).resume();
  incomplete.write('PRI * HTTP/2');
  await load.goesOn();
  const crowd = await Promise.all(Array.from({ length: 100 }, () => connect(options)));
  await Promise.all(crowd.map((kv) => kv.close()));
  await eventually('the incomplete connection is closed', () => incomplete.closed);
  expect(load.failures).toEqual([]);
});

test('a client whose certificate expires keeps working if its file was renewed, and is refused otherwise', async () => {
  await using cluster = await InProcessCluster.start(1, {
    tls: true,
    limits: { checkIntervalMs: 100, retireWithinMs: 100 },
  });
  const shortLived = await cluster.ca.identity('writer', 'shop', {
    notAfterMs: Date.now() + 6_000,
  });
  const identity = cluster.write('shop', shortLived);
  await using load = new Load(await connect({ endpoints: cluster.endpoints, identity }), 'load');
  cluster.write('shop', await cluster.ca.identity('writer', 'shop'));
  await askAs(shortLived, cluster.node().endpoint, (client) =>
    eventually('it is refused', () =>
      client.describe().then(
        () => false,
        ({ message }: Error) => message.includes('expired at'),
      ),
    ),
  );
  await eventually(
    'only the new one is in use',
    async () =>
      // `soon` marks a certificate that is about to expire.
      (await cluster.node().status()).identity?.certificates.some(({ soon }) => soon) === false,
  );
  await load.goesOn();
  expect(load.failures).toEqual([]);
});

test('the commands of the local cluster also work with --secure', async () => {
  const main = [built('cluster/main.js'), '--state-dir', 'local'];
  const admin = join(folder, 'local/identities/admin.pem');
  const script = (line: string) => run(process.execPath, [...main, ...line.split(' ')], admin);
  let basePort: number;
  do [basePort = 0] = await freePorts(1);
  while (await findTakenPort(listNodeSpecs({ nodeCount: 3, basePort })));
  try {
    await script(`up --secure --base-port ${basePort}`);
    expect(await script('env')).toMatch(/^export QUORATE_IDENTITY='.*admin\.pem'$/m);
    expect(await script('demo')).toContain('300 of 300');
    await script('kill n2');
    await succeeds('put greeting hello', admin);
    for (const line of ['start n2', 'partition n3', 'heal', 'skew n1 +50ms']) await script(line);
    expect(await script('logs')).toContain('admin has connected');
  } finally {
    await script('wipe --yes');
  }
  expect(existsSync(admin)).toBe(false);
});
