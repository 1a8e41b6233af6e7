// Runs real nodes under conditions that operators meet: full disks, damaged folders, few file
// handles and signals. In the launch scripts, `"$@"` is the node's command line.

import { spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, readFileSync, rmSync, truncateSync, writeFileSync } from 'node:fs';
import { connect, createServer } from 'node:net';
import { join } from 'node:path';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';
import { openUnaryClient, type UnaryClient } from '../../../src/wire/client/unary-client.js';
import { eventually } from '../../support/eventually.js';
import { freePorts } from '../../support/ports.js';
import { NodeProcess, ProcessCluster } from '../../support/process-cluster.js';
import { untilState } from '../../support/readiness.js';
import { tempFolder } from '../../support/temp-folder.js';

const bytes = (text: string): Uint8Array => new TextEncoder().encode(text);

let folder: string;
let node: NodeProcess;
let client: UnaryClient;

/** Sets `node` and `client` for a cluster of one node, without starting the node. */
async function prepare(data: string, ...extra: readonly string[]): Promise<void> {
  const [port = 0] = await freePorts(1);
  const endpoint = `127.0.0.1:${port}`;
  const args = ['--node', 'n1', '--members', `n1=${endpoint}`, '--data', data, ...extra];
  node = new NodeProcess('n1', endpoint, args);
  client = openUnaryClient(endpoint, { timeoutMs: 2_000 });
}

beforeEach(() => {
  folder = tempFolder();
});

afterEach(async () => {
  await node.stop('SIGKILL');
  client.close();
});

describe('a node keeps running', () => {
  test('if the disk of its log is full', async () => {
    await prepare(join(folder, 'n1'));
    node.launch('exec "$@" 2>/dev/full');
    await untilState([node], 'serving');
    await client.put(bytes('k'), bytes('v'));
    expect(await node.stop()).toBe(0);
  });

  test('if the reader of its log has ended', async () => {
    await prepare(join(folder, 'n1'), '--log-format', 'pretty');
    node.launch();
    await eventually('it says something', () => node.log !== '');
    node.stopReading();
    await untilState([node], 'serving');
    await client.put(bytes('k'), bytes('v'));
    expect(await node.stop()).toBe(0);
  });
});

test('a node that waits for the others does not look healthy', async () => {
  const [n2, n3] = await freePorts(2);
  await prepare(join(folder, 'n1'));
  const { endpoint } = node;
  const members = `n1=${endpoint},n2=127.0.0.1:${n2},n3=127.0.0.1:${n3}`;
  const args = ['--node', 'n1', '--members', members, '--data', join(folder, 'n1')];
  node = new NodeProcess('n1', endpoint, args);
  node.launch();
  await untilState([node], 'waiting');
  expect(await client.health('quorate.v1.Kv')).toBe('NOT_SERVING');
  expect(await client.health('quorate.v1.Kv.writes')).toBe('NOT_SERVING');
});

describe('a node with a damaged data folder', () => {
  test('does not start empty if it is alone, and can recover readable records on request', async () => {
    const data = join(folder, 'n1');
    await prepare(data);
    node.launch();
    await untilState([node], 'serving');
    await client.put(bytes('k'), bytes('v'));
    await node.stop();
    // LevelDB cannot open a store whose file CURRENT is empty.
    truncateSync(join(data, 'CURRENT'));
    node.launch();
    expect(await node.ended()).toBe(1);
    expect(node.log).toMatch(/CURRENT[^]*--trust-folder/);
    node.launch(`exec "$@" ${/--trust-folder t\w+/.exec(node.log)?.[0]}`);
    await untilState([node], 'serving');
    expect(await client.get(bytes('k'))).toMatchObject({ found: true });
  });

  test('is rebuilt from the others, and reports where it has kept the damaged store', async () => {
    await using cluster = await ProcessCluster.start(2);
    const [n1, n2] = cluster.nodes as [NodeProcess, NodeProcess];
    const toN1 = openUnaryClient(n1.endpoint, { timeoutMs: 2_000 });
    await eventually('they serve', () =>
      toN1.put(bytes('k'), bytes('v')).then(
        () => true,
        () => false,
      ),
    );
    await n2.stop();
    truncateSync(join(cluster.folder, 'n2', 'CURRENT'));
    n2.launch();
    const toN2 = openUnaryClient(n2.endpoint, { timeoutMs: 2_000 });
    await untilState([n2], 'serving');
    const { setAside } = await n2.status();
    expect(setAside).toMatchObject([{ reason: 'CURRENT does not name an existing manifest' }]);
    expect(n2.log).toContain(setAside[0]?.folder);
    expect(await toN2.get(bytes('k'), { consistency: 'ONE' })).toMatchObject({ found: true });
    toN1.close();
    toN2.close();
  });
});

test.each([
  [32, 'does not start, and names the limit'],
  [128, 'logs when it has used them all'],
])('a node with %i file handles %s', async (limit, what) => {
  await prepare(join(folder, 'n1'));
  node.launch(`ulimit -n ${limit}; exec "$@"`);
  const limitMessage = new RegExp(
    `too many files and connections are open: the limit for this process is ${limit}`,
  );
  if (what.includes('does not start')) {
    expect(await node.ended()).toBe(1);
    expect(node.log).toMatch(limitMessage);
    return;
  }
  await untilState([node], 'serving');
  // The client connects now, while the node still has file handles.
  await client.status();
  const port = Number(node.endpoint.split(':')[1]);
  const sockets = Array.from({ length: limit }, () =>
    connect(port, '127.0.0.1').on('error', () => {}),
  );
  await eventually('the node logs the limit', () => limitMessage.test(node.log));
  for (const socket of sockets) socket.destroy();
  await eventually('the node has file handles again', () => /can be opened again/.test(node.log));
  await client.put(bytes('k'), bytes('v'));
});

test('signals of log rotation neither end a node nor open a debugger', async () => {
  await prepare(join(folder, 'n1'));
  node.launch();
  await untilState([node], 'serving');
  for (const signal of ['SIGHUP', 'SIGUSR1', 'SIGUSR2'] as const) {
    node.signal(signal);
    await eventually(`${signal} is in the log`, () => node.log.includes(`${signal}: ignored`));
  }
  await client.put(bytes('k'), bytes('v'));
  expect(await node.stop()).toBe(0);
  expect(node.log).not.toMatch(/debugger/i);
});

/** Whether tests may mount a small disk that only the processes of a node see. */
const canMount = spawnSync('sh', ['-c', 'unshare -Urm mount -t tmpfs none /mnt']).status === 0;

test.skipIf(!canMount)(
  'a node whose host name has several addresses listens on all of them, or does not start',
  async () => {
    const hosts = join(folder, 'hosts');
    writeFileSync(hosts, '127.0.0.1 several\n127.0.0.2 several\n');
    await prepare(join(folder, 'n1'));
    const port = Number(node.endpoint.split(':')[1]);
    // Gives the node its own /etc/hosts.
    const withOwnHosts = `exec unshare -Urm sh -c 'mount --bind ${hosts} /etc/hosts && exec "$@" --listen several:${port}' sh "$@"`;
    const other = createServer().listen(port, '127.0.0.2');
    await once(other, 'listening');
    node.launch(withOwnHosts);
    expect(await node.ended()).toBe(1);
    expect(node.log).toContain(
      `cannot listen on several:${port}: 127.0.0.2, one of its addresses, is in use by another process`,
    );
    other.close();
    await once(other, 'close');
    node.launch(withOwnHosts);
    await untilState([node], 'serving');
    const second = openUnaryClient(`127.0.0.2:${port}`, { timeoutMs: 2_000 });
    expect((await second.status()).nodeId).toBe('n1');
    second.close();
  },
);

test.skipIf(!canMount)(
  'a node on a full disk still reads, and writes again once there is space',
  async () => {
    const disk = join(folder, 'disk');
    mkdirSync(disk);
    await prepare(join(disk, 'n1'));
    node.launch(
      `exec unshare -Urm sh -c 'mount -t tmpfs -o size=48m none ${disk} && exec "$@" 2>${disk}/log' sh "$@"`,
    );
    await untilState([node], 'serving');
    // The disk is mounted only for the node, so the test reaches it through /proc.
    const inside = join(`/proc/${node.pid}/root`, disk);
    const log = (): string => readFileSync(join(inside, 'log'), 'utf8');
    await client.put(bytes('before'), bytes('v'));
    expect(() => writeFileSync(join(inside, 'filler'), Buffer.alloc(48 * 1024 * 1024))).toThrow(
      /ENOSPC/,
    );
    const put = () => client.put(bytes('k'), bytes('v'.repeat(100_000)));
    await expect(put()).rejects.toMatchObject({ code: 'NO_QUORUM' });
    // The node now shrinks its ballast and reopens the store, which refuses reads for a moment.
    await eventually('it has reopened the store', () => /has been reopened/.test(log()));
    await expect(client.get(bytes('before'))).resolves.toMatchObject({ found: true });
    rmSync(join(inside, 'filler'));
    await eventually('it writes again', () =>
      put().then(
        () => true,
        () => false,
      ),
    );
    for (const line of log().trimEnd().split('\n')) JSON.parse(line);
  },
);
