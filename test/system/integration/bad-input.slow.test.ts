// Sends invalid requests to three real nodes, and starts nodes with wrong settings. The outcome
// `none` in an error means that the request had no effect. A node exits with 1 for a failure, 2 for
// wrong usage, and 7 if it belongs to another cluster.
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { DEFAULT_LIMITS } from '../../../src/core/limits.js';
import { connect, type Kv } from '../../../src/index.js';
import { openUnaryClient, type UnaryClient } from '../../../src/wire/client/unary-client.js';
import { eventually } from '../../support/eventually.js';
import { freePorts } from '../../support/ports.js';
import { NodeProcess, ProcessCluster } from '../../support/process-cluster.js';

const bytes = (text: string): Uint8Array => new TextEncoder().encode(text);
const YEAR_MS = 365 * 24 * 3_600_000;

/** Runs a node that must end by itself. */
async function serveUntilExit(
  args: readonly string[],
): Promise<{ code: number | null; log: string }> {
  const node = new NodeProcess('bad', '', args);
  node.launch();
  const code = await node.ended();
  return { code, log: node.log };
}

function singleNodeArgs(data: string, port: number): string[] {
  return `--node n1 --members n1=127.0.0.1:${port} --data ${data}`.split(' ');
}

describe('bad input gets a clear error, changes nothing, and leaves the node serving', () => {
  let cluster: ProcessCluster;
  let kv: Kv<string>;
  let unary: UnaryClient;

  beforeAll(async () => {
    cluster = await ProcessCluster.start(3);
    kv = await connect({ endpoints: cluster.endpoints });
    unary = openUnaryClient(cluster.endpoints[0] as string, { timeoutMs: 5_000 });
    // A node updates its health on a timer, so its status may say earlier that it serves.
    await eventually(
      'n1 is healthy',
      async () => (await unary.health('quorate.v1.Kv')) === 'SERVING',
    );
  });

  afterAll(async () => {
    // Of all the tests' writes, only the valid one may have left a key.
    const keys: string[] = [];
    for await (const { keyText } of kv.scan({ keysOnly: true })) keys.push(keyText);
    expect(keys).toEqual(['fine']);
    await kv.close();
    unary.close();
    await cluster[Symbol.asyncDispose]();
  });

  test.each([
    ['an empty key', () => unary.put(new Uint8Array(0), bytes('v')), /key: must not be empty/],
    [
      'an oversized key',
      () => unary.put(new Uint8Array(4_097), bytes('v')),
      /key: 4097 bytes, the limit is 4096/,
    ],
    [
      'an oversized value',
      () => unary.put(bytes('k'), new Uint8Array(DEFAULT_LIMITS.maxValueBytes + 1)),
      /value: 1048577 bytes, the limit is 1048576/,
    ],
    [
      'a zone without replicas',
      () => unary.put(bytes('k'), bytes('v'), { consistency: 'LOCAL_ONE', zone: 'nowhere' }),
      /zone/,
    ],
    [
      'a local level without a zone',
      () => unary.get(bytes('k'), { consistency: 'LOCAL_ONE' }),
      /zone/,
    ],
    ['a forged scan token', () => unary.scan({ token: bytes('forged') }), /token/],
    ['a scan limit beyond the bound', () => unary.scan({ limit: 10_001 }), /limit/],
  ])('%s is refused', async (_name, call, message) => {
    await expect(call()).rejects.toMatchObject({
      code: 'INVALID_ARGUMENT',
      outcome: 'none',
      message: expect.stringMatching(message) as string,
    });
  });

  test('an oversized frame is refused without harm', async () => {
    await expect(unary.put(bytes('k'), new Uint8Array(8 * 1024 * 1024))).rejects.toMatchObject({
      name: 'KvError',
    });
    expect(await unary.health('quorate.v1.Kv')).toBe('SERVING');
  });

  test('versions from next year and from 1970 are refused, also for retried writes', async () => {
    const writer = { logical: 0, writerHi: 1, writerLo: 2 };
    for (const wallMs of [Date.now() + YEAR_MS, 0, 1_000]) {
      await expect(
        unary.put(bytes('k'), bytes('v'), { version: { wallMs, ...writer } }),
        // A write that brings its own version may be a retry, so its outcome is unknown.
      ).rejects.toMatchObject({ code: 'CLOCK_DRIFT', outcome: 'unknown' });
    }
  });

  test('LINEARIZABLE scans are refused, and so are compare-and-sets at other levels', async () => {
    await expect(unary.scan({ consistency: 'LINEARIZABLE' })).rejects.toMatchObject({
      code: 'NOT_SUPPORTED',
      outcome: 'none',
    });
    const put = unary.put(bytes('fresh'), bytes('v'), { expect: { kind: 'absent' } });
    await expect(put).rejects.toMatchObject({
      code: 'INVALID_ARGUMENT',
      outcome: 'none',
      message: expect.stringMatching(/^expect: /) as string,
    });
    expect((await unary.get(bytes('fresh'))).found).toBe(false);
  });

  test('binary keys work like any others', async () => {
    const key = Uint8Array.of(0, 255, 10, 13, 0);
    await unary.put(key, bytes('v'));
    expect((await unary.get(key)).found).toBe(true);
    await unary.delete(key);
    // The valid write that `afterAll` expects.
    await kv.put('fine', 'v');
  });

  describe('a node exits with an error that names the cause', () => {
    test('if the config file has an unknown key', async () => {
      const file = join(cluster.folder, 'bad.toml');
      writeFileSync(file, 'replicas = 3\n');
      const { code, log } = await serveUntilExit(['--config', file]);
      expect(log).toMatch(/unknown key "replicas"/);
      expect(code).toBe(2);
    });

    test('if its port is in use', async () => {
      const port = Number((cluster.endpoints[0] as string).split(':')[1]);
      const { code, log } = await serveUntilExit(
        singleNodeArgs(join(cluster.folder, 'other'), port),
      );
      expect(log).toContain(`127.0.0.1:${port}`);
      expect(log).toMatch(/in use/);
      expect(code).not.toBe(0);
    });

    test('if another process uses its data folder', async () => {
      const [port = 0] = await freePorts(1);
      const node = cluster.node('n1');
      const { code, log } = await serveUntilExit(
        `--node n1 --members ${cluster.members} --cluster test --data ${join(cluster.folder, 'n1')} --listen 127.0.0.1:${port}`.split(
          ' ',
        ),
      );
      expect(log).toMatch(/another process|locked/i);
      expect(log).toContain(join(cluster.folder, 'n1'));
      expect(code).toBe(1);
      expect(node.pid).toBeGreaterThan(0);
    });

    test('if its data folder belongs to another cluster', async () => {
      const [port = 0] = await freePorts(1);
      const data = join(cluster.folder, 'moved');
      const node = new NodeProcess('n1', `127.0.0.1:${port}`, singleNodeArgs(data, port));
      node.launch();
      const health = openUnaryClient(node.endpoint, { timeoutMs: 1_000 });
      await eventually('it serves', async () =>
        health.health('quorate.v1.Kv').then(
          (answer) => answer === 'SERVING',
          () => false,
        ),
      );
      health.close();
      expect(await node.stop()).toBe(0);
      const { code, log } = await serveUntilExit([
        ...singleNodeArgs(data, port),
        '--cluster',
        'other',
      ]);
      expect(log).toMatch(/"?quorate"?.*"?other"?|"?other"?.*"?quorate"?/s);
      expect(code).toBe(7);
    });

    test('if its data folder is a file', async () => {
      const [port = 0] = await freePorts(1);
      const data = join(cluster.folder, 'file');
      writeFileSync(data, '');
      const { code, log } = await serveUntilExit(singleNodeArgs(data, port));
      expect(log).toContain(data);
      expect(code).toBe(1);
    });
  });

  test('a peer of another cluster is refused, and shown as refused', async () => {
    const [port = 0] = await freePorts(1);
    const data = join(cluster.folder, 'stranger');
    mkdirSync(data);
    // By its own member list, it is n4 of a larger cluster with the same name.
    const members = `${cluster.members},n4=127.0.0.1:${port}/z4`;
    const stranger = new NodeProcess(
      'n4',
      `127.0.0.1:${port}`,
      `--node n4 --members ${members} --data ${data} --cluster test`.split(' '),
    );
    stranger.launch();
    const status = openUnaryClient(stranger.endpoint, { timeoutMs: 1_000 });
    try {
      await eventually('every peer refuses it', async () =>
        status.status().then(
          ({ peers }) =>
            peers.every(({ state, reason }) => state === 'refused' && reason.includes('member')),
          () => false,
        ),
      );
    } finally {
      status.close();
      await stranger.stop();
    }
    const { peers } = await unary.status();
    expect(peers.map(({ state }) => state)).toEqual(['connected', 'connected']);
  });
});
