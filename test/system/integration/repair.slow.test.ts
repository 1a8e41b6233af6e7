import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { encodeRecord } from '../../../src/core/records/record.js';
import { connect, type Kv } from '../../../src/index.js';
import { createLevelStoreOpener } from '../../../src/io/level/level-opener.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import { NO_FAULT_SETTINGS } from '../../../src/wire/messages/reports.js';
import { openUnaryClient } from '../../../src/wire/client/unary-client.js';
import { adviceIn } from '../../features/advice/operator.js';
import { eventually } from '../../support/eventually.js';
import { kvctl, type KvctlResult } from '../../support/kvctl.js';
import { ProcessCluster } from '../../support/process-cluster.js';

// Checks that three real nodes find, report and repair differences. kvctl exits with 8 if replicas
// differ, and with 5 if a node is unavailable. The tests of each group share one cluster, in order.

const KEYS = Array.from({ length: 300 }, (_, at) => `key/${at}`);

/** A cluster, and kvctl with its endpoints. */
class Fixture implements AsyncDisposable {
  private constructor(
    readonly cluster: ProcessCluster,
    readonly kv: Kv<string>,
  ) {}

  static async start(settings: string[] = [], nodes = 3): Promise<Fixture> {
    const cluster = await ProcessCluster.start(nodes, settings);
    return new Fixture(cluster, await connect({ endpoints: cluster.endpoints }));
  }

  run(...args: string[]): Promise<KvctlResult> {
    return kvctl(args, { endpoints: this.cluster.endpoints });
  }

  /** Cuts n3 off from the others in both directions, or connects it again. */
  async cut(isCut: boolean): Promise<void> {
    for (const { id, endpoint } of this.cluster.nodes) {
      const others = id === 'n3' ? ['n1', 'n2'] : ['n3'];
      const client = openUnaryClient(endpoint, { timeoutMs: 5_000 });
      const dropped = isCut ? { dropTo: others, dropFrom: others } : {};
      await client.setFaults({ ...NO_FAULT_SETTINGS, ...dropped });
      client.close();
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.kv.close();
    await this.cluster[Symbol.asyncDispose]();
  }
}

describe('a difference between replicas', () => {
  let fixture: Fixture;

  beforeAll(async () => {
    // Nodes must not compare their data by themselves during the test.
    fixture = await Fixture.start(['--anti-entropy-ms', '86400000']);
    await fixture.kv.putMany(
      KEYS.map((key) => [key, 'as written'] as const),
      { consistency: 'ALL' },
    );
  });

  afterAll(async () => {
    await fixture[Symbol.asyncDispose]();
  });

  test('is found by verify, which shows the key and all its copies', async () => {
    expect(await fixture.run('verify')).toMatchObject({
      code: 0,
      stdout: expect.stringMatching(/^All replicas of all keys are equal\./),
    });
    const n3 = fixture.cluster.node('n3');
    await n3.stop('SIGKILL');
    // Behind n3's back, delete key/7, and replace key/8 with a version from November 2023.
    const store = await createLevelStoreOpener(join(fixture.cluster.folder, 'n3')).open();
    const batch = store.batch();
    batch.del(recordKey(Buffer.from('key/7')));
    const version = { wallMs: 1_700_000_000_000, logical: 0, writerHi: 1, writerLo: 2 };
    const older = encodeRecord(Buffer.from('key/8'), {
      version,
      tombstone: false,
      value: Buffer.from('older'),
    });
    batch.put(recordKey(Buffer.from('key/8')), older);
    await batch.commit({ sync: true });
    await store.close();
    n3.launch();
    await fixture.cluster.ready();
    await eventually(
      'n3 has built its hash trees',
      async () => (await n3.status()).repair.treesReady,
    );

    const verify = await fixture.run('verify', '-o', 'json');
    expect(verify.code).toBe(8);
    const { differences, ...found } = JSON.parse(verify.stdout) as {
      differences: { key: string; replicas: { node: string; result: string }[] }[];
    };
    expect(found).toMatchObject({ equal: false, compared: 256, differingKeys: 2 });
    const byKey = new Map(differences.map(({ key, replicas }) => [key, replicas]));
    expect([...byKey.keys()].sort()).toEqual(['key/7', 'key/8']);
    const holdsOf = (key: string) =>
      Object.fromEntries((byKey.get(key) ?? []).map(({ node, ...holds }) => [node, holds]));
    expect(holdsOf('key/7')).toMatchObject({
      n1: { result: 'found' },
      n2: { result: 'found' },
      n3: { result: 'absent' },
    });
    expect(holdsOf('key/8')).toMatchObject({
      n3: { result: 'found', writtenAt: '2023-11-14T22:13:20.000Z' },
    });
    expect(await fixture.run('verify')).toMatchObject({
      code: 8,
      stdout: expect.stringMatching(/n3 +older value +2023-11-14T22:13:20.000Z/),
      stderr: expect.stringContaining('replicas differ on 2 keys [DIFFERS]'),
    });
  });

  test('is repaired by repair, which reports what it did', async () => {
    const repair = await fixture.run('repair', '--node', 'n1', '-o', 'json');
    expect(repair.code).toBe(0);
    const rows = JSON.parse(repair.stdout) as { peer: string }[];
    expect(rows.find(({ peer }) => peer === 'n3')).toMatchObject({
      node: 'n1',
      complete: true,
      differing: 2,
      pulled: 0,
      pushed: 2,
    });
    expect(await fixture.run('verify')).toMatchObject({ code: 0 });
    expect(await fixture.run('repair')).toMatchObject({
      code: 0,
      stderr: expect.stringContaining('Nothing differed, so there was nothing to repair.'),
    });
    expect(await fixture.run('explain', 'key/7')).toMatchObject({
      code: 0,
      stdout: expect.stringMatching(/All replicas hold the same record[^]*n1 +none .*n3 equal/),
    });
  });

  test('cannot be repaired on an unknown node, and the error lists the members', async () => {
    expect(await fixture.run('repair', '--node', 'n9')).toMatchObject({
      code: 2,
      stderr: expect.stringContaining('The cluster has n1, n2, n3.'),
    });
  });

  test('cannot be found on a node that is down, and verify and repair say so', async () => {
    await fixture.cluster.node('n3').stop('SIGKILL');
    const verify = await fixture.run('verify');
    expect(verify.code).toBe(5);
    expect(verify.stdout).toMatch(/Incomplete: 256 of 256 partitions[^]*n3 was not compared/);
    const repair = await fixture.run('repair');
    expect(repair.code).toBe(5);
    expect(repair.stdout).toMatch(/n3 +- +unreachable/);
    expect(repair.stderr).toMatch(/could not be compared: .*n3/);
  });

  test('from a damaged record is discarded when an operator accepts the loss', async () => {
    // n3 is still down. Replace n1's record of key/9 with bytes that fail the checksum.
    const n1 = fixture.cluster.node('n1');
    await n1.stop('SIGKILL');
    const store = await createLevelStoreOpener(join(fixture.cluster.folder, 'n1')).open();
    await store
      .batch()
      .put(recordKey(Buffer.from('key/9')), Buffer.alloc(40))
      .commit({ sync: true });
    await store.close();
    n1.launch();
    await eventually('n1 knows of the damage', async () => {
      const status = await n1.status().catch(() => undefined);
      return status?.repair.treesReady === true && status.repair.corruptKeys === 1;
    });
    const client = openUnaryClient(n1.endpoint, { timeoutMs: 5_000 });
    await eventually('n1 reads from n2', () =>
      client.get(Buffer.from('key/1'), { consistency: 'QUORUM' }).then(
        () => true,
        () => false,
      ),
    );
    client.close();
    // Without --node, the flag is wrong usage. Doctor prints the complete command.
    expect(await fixture.run('repair', '--accept-loss')).toMatchObject({ code: 2 });
    const advised = adviceIn(
      (await fixture.run('doctor')).stdout,
      /kvctl (repair .*--accept-loss)/,
    );
    expect(await fixture.run(...advised.split(' '), '-o', 'jsonl')).toEqual({
      code: 0,
      stdout: '{"key":"key/9","copied":true}\n',
      stderr: 'n1 discarded 1 damaged record.\n',
    });
    expect(await fixture.kv.getMany(KEYS)).toEqual(KEYS.map(() => 'as written'));
  });
});

describe('a network partition', () => {
  let fixture: Fixture;

  beforeAll(async () => {
    fixture = await Fixture.start();
  });

  afterAll(async () => {
    await fixture[Symbol.asyncDispose]();
  });

  test('leaves all replicas equal after it has ended, even without reads', async () => {
    await fixture.kv.putMany(KEYS.map((key) => [key, 'first'] as const));
    await fixture.cut(/* isCut */ true);
    await fixture.kv.putMany(KEYS.slice(0, 100).map((key) => [key, 'second'] as const));
    await fixture.kv.delete('key/200');
    await eventually('n1 and n2 consider n3 dead', async () => {
      const columns = JSON.parse(
        (await fixture.run('cluster', 'members', '-o', 'json')).stdout,
      ) as {
        id: string;
        believed: { by: string; status: string }[];
      }[];
      const believed = columns.find(({ id }) => id === 'n3')?.believed ?? [];
      return believed.every(({ status }) => status === 'dead');
    });
    await fixture.cut(/* isCut */ false);
    await eventually('all replicas are equal', async () => {
      const { code } = await fixture.run('verify');
      return code === 0;
    });
    for (const node of fixture.cluster.nodes) {
      await eventually(`${node.id} has no pending hints`, async () => {
        const { hints, repairs } = await node.status();
        // `repairs` counts read repairs. The only reads were the probes of the SDK, which ask for
        // an absent key and so repair nothing.
        expect(repairs).toBe(0);
        return hints.owed.length === 0;
      });
    }
    expect(await fixture.run('cluster', 'status')).toMatchObject({
      code: 0,
      stdout: expect.stringMatching(/NODE +PENDING HINTS[^]*n3 +none/),
    });
  });
});

test('a damaged record of the only replica is found by verify --deep, and then by verify', async () => {
  await using fixture = await Fixture.start([], /* nodes */ 1);
  await fixture.kv.put('key', 'value');
  const node = fixture.cluster.node('n1');
  await node.stop();
  const store = await createLevelStoreOpener(join(fixture.cluster.folder, 'n1')).open();
  await store
    .batch()
    .put(recordKey(Buffer.from('key')), Buffer.alloc(60, 1))
    .commit({ sync: true });
  await store.close();
  node.launch();
  await fixture.cluster.ready();

  // A plain verify compares only hash trees, so it sees no damage until --deep has read the disk.
  expect((await fixture.run('verify')).stderr).toContain('--deep checks the disk');
  const deep = await fixture.run('verify', '--deep', '-o', 'json');
  expect(JSON.parse(deep.stdout)).toMatchObject({
    equal: false,
    damaged: [{ node: 'n1', records: 1 }],
    disks: [{ node: 'n1', records: 1, misread: 0 }],
  });
  const plain = await fixture.run('verify');
  expect([deep.code, plain.code]).toEqual([8, 8]);
  expect(plain.stdout).toMatch(/^Compared in .*\nn1 has 1 damaged record\.\n$/);
});
