// Corrupts blocks in the LevelDB tables of real nodes, and checks what the nodes serve afterwards.
// A key may be refused as damaged, but must never show an older value.
//
// `spoil(path, block, n)` damages n bytes of a block, by default one, which a node can correct.
// `damageBlock(folder, key)` damages the block of a key beyond correction. `PATIENT` sets long
// timeouts.

import { cpSync, readdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest';
import { MAX_TIMEOUT_MS } from '../../../src/core/limits.js';
import { connect, KvError, type Kv } from '../../../src/index.js';
import { stripKeySuffix } from '../../../src/io/level/files/field-reader.js';
import { openLevelStore } from '../../../src/io/level/level-opener.js';
import { visitBlocks, type TableBlock } from '../../../src/io/level/files/level-table.js';
import { systemClock } from '../../../src/io/ports/clock.js';
import { startNode } from '../../../src/node/embedded.js';
import { recordKey, WHOLE_STORE } from '../../../src/replica/store/layout.js';
import { IDENTITY_KEY, INCARNATION_KEY } from '../../../src/replica/store/meta.js';
import { openUnaryClient } from '../../../src/wire/client/unary-client.js';
import { damageBlock, newestBlockOf, spoil } from '../../support/damaged-block.js';
import { eventually } from '../../support/eventually.js';
import { PATIENT } from '../../support/patient.js';
import { freePorts } from '../../support/ports.js';
import { untilReady } from '../../support/readiness.js';
import { seededRandom } from '../../support/seeded-random.js';
import { tempFolder } from '../../support/temp-folder.js';

const KEYS = Array.from({ length: 240 }, (_, i) => `key/${String(i).padStart(3, '0')}`);
const random = seededRandom(5);

const isSavedTree = (key: Buffer) => key.includes('tree-');

/** The value that a read of each key must return. */
type ExpectedValues = Map<string, string | undefined>;

/**
 * Round 0 writes all keys. A later round overwrites two of three keys, and deletes one in seven of
 * those.
 */
async function writeRound(kv: Kv<string>, expected: ExpectedValues, round: number): Promise<void> {
  const writes = KEYS.map(async (key, i) => {
    if (round > 0 && i % 3 === 0) return;
    const isDeleted = round > 0 && i % 7 === 0;
    const value = Buffer.from(random.bytes(150)).toString('base64');
    expected.set(key, isDeleted ? undefined : value);
    await (isDeleted
      ? kv.delete(key, { consistency: 'ALL' })
      : kv.put(key, value, { consistency: 'ALL' }));
  });
  await Promise.all(writes);
}

/**
 * Expects every key to be right or refused as damaged, and returns the latter. Nothing is retried.
 */
async function refusedKeys(endpoint: string, expected: ExpectedValues): Promise<string[]> {
  const client = openUnaryClient(endpoint, PATIENT);
  const refused: string[] = [];
  try {
    const answers = await Promise.all(
      KEYS.map((key) => client.get(Buffer.from(key)).catch((error: KvError) => error)),
    );
    for (const [i, found] of answers.entries()) {
      const key = KEYS[i] as string;
      if (found instanceof KvError) {
        expect(found.message).toMatch(/RECORD_CORRUPT|checksum/);
        refused.push(key);
      } else {
        const value = found.found ? Buffer.from(found.value).toString() : undefined;
        expect([key, value]).toEqual([key, expected.get(key)]);
      }
    }
  } finally {
    client.close();
  }
  return refused;
}

describe('a single node', () => {
  const root = tempFolder();
  const [intactFolder, data] = [join(root, 'whole'), join(root, 'data')];
  const expected: ExpectedValues = new Map();
  const older: ExpectedValues = new Map();
  let endpoint = '';

  async function withNode<T>(folder: string, use: (kv: Kv<string>) => Promise<T>): Promise<T> {
    await using node = await startNode({ node: 'n1', members: `n1=${endpoint}`, data: folder });
    await node.ready();
    return await use(await node.connect(PATIENT));
  }

  function restore(): void {
    rmSync(data, { recursive: true, force: true });
    // The ballast is a large file that only reserves disk space.
    cpSync(intactFolder, data, { recursive: true, filter: (path) => !path.endsWith('ballast') });
  }

  beforeAll(async () => {
    endpoint = `127.0.0.1:${(await freePorts(1))[0]}`;
    await withNode(intactFolder, (kv) => writeRound(kv, older, 0));
    for (const [key, value] of older) expected.set(key, value);
    await withNode(intactFolder, (kv) => writeRound(kv, expected, 1));
    // Each start turns the previous log into a table, so one more start puts round 1 into a table.
    await withNode(intactFolder, async () => {});
  });

  test('with any one bad block serves no older value, and loses only the keys of that block', async () => {
    const blocks: { name: string; block: TableBlock; keys: Buffer[] }[] = [];
    for (const name of readdirSync(intactFolder).filter((each) => each.endsWith('.ldb')))
      await visitBlocks(join(intactFolder, name), WHOLE_STORE, (keys, block) =>
        blocks.push({ name, block, keys: keys.map(stripKeySuffix) }),
      );
    // Many blocks hold only saved Merkle trees. Testing one of them is enough.
    const firstOfTrees = blocks.find(({ keys }) => keys.every(isSavedTree));
    const tried = blocks.filter((each) => each === firstOfTrees || !each.keys.every(isSavedTree));
    expect(tried.length).toBeGreaterThan(10);
    let falsePositives = 0;
    for (const [i, { name, block, keys }] of tried.entries()) {
      // One wrong byte is corrected. A stored key's first byte is its family, such as records or
      // meta entries. Wider damage to a block with several families would lose the whole store, so
      // only every second block with one family gets it.
      const isWide = i % 2 === 0 && keys[0]?.[0] === keys.at(-1)?.[0];
      restore();
      spoil(join(data, name), block, isWide ? 8 : 1);
      const refused = await withNode(data, () => refusedKeys(endpoint, expected));
      const own = new Set(keys.map((key) => key.subarray(1).toString()));
      if (!isWide) expect(refused).toEqual([]);
      falsePositives += refused.filter((key) => !own.has(key)).length;
    }
    // A few other keys in a block's range are refused too, as false positives of its Bloom filter.
    expect(falsePositives).toBeLessThan(tried.length);
  }, 200_000);

  test('with one wrong byte serves the last of several values in the block', async () => {
    restore();
    await withNode(data, async (kv) => {
      for (const value of ['old', 'new']) await kv.put('twice', value);
    });
    // Opening the store turns its log into a table.
    await (await openLevelStore(data)).close();
    const { path, block } = await newestBlockOf(data, recordKey(Buffer.from('twice')));
    spoil(path, block);
    expect(await withNode(data, (kv) => kv.get('twice'))).toBe('new');
  });

  test('with one wrong byte in the blocks of its identity and incarnation serves every key', async () => {
    restore();
    await (await openLevelStore(data)).close();
    const blocks = await Promise.all(
      [IDENTITY_KEY, INCARNATION_KEY].map((key) => newestBlockOf(data, key)),
    );
    for (const { path, block } of blocks) spoil(path, block);
    await withNode(data, async (kv) => {
      expect(await refusedKeys(endpoint, expected)).toEqual([]);
      expect(await kv.counter('c').add()).toBe(1);
    });
  });

  test('refuses the keys of a bad block over restarts, until an operator accepts their older values', async () => {
    restore();
    await damageBlock(data, 'key/050');
    const refused = await withNode(data, () => refusedKeys(endpoint, expected));
    expect(refused).toContain('key/050');
    await withNode(data, async (kv) => {
      expect(await refusedKeys(endpoint, expected)).toEqual(refused);
      await expect(kv.count('key/', { timeoutMs: 1_000 })).rejects.toThrow();
      const client = openUnaryClient(endpoint, PATIENT);
      const givenUp: string[] = [];
      await eventually('the loss is accepted', async () => {
        await client.acceptLoss(({ key }) => givenUp.push(Buffer.from(key).toString()));
        return givenUp.length === refused.length;
      }).finally(() => client.close());
      const left = new Map(
        KEYS.map((key) => [key, (refused.includes(key) ? older : expected).get(key)]),
      );
      expect(await refusedKeys(endpoint, left)).toEqual([]);
      expect(await kv.count('key/')).toBe([...left.values()].filter(Boolean).length);
    });
  });
});

test('three nodes with a bad block each serve every key at once, and repair themselves', async () => {
  const root = tempFolder();
  let skippedMs = 0;
  vi.spyOn(systemClock, 'monotonicMs').mockImplementation(() => performance.now() + skippedMs);
  const ids = ['n1', 'n2', 'n3'];
  const endpoints = (await freePorts(3)).map((port) => `127.0.0.1:${port}`);
  const members = ids.map((id, i) => `${id}=${endpoints[i]}`).join();
  let nodes: Awaited<ReturnType<typeof startNode>>[] = [];
  const stop = () => Promise.all(nodes.map((node) => node.stop()));
  onTestFinished(async () => {
    await stop();
    vi.restoreAllMocks();
  });
  const restart = async (damage: readonly string[] = []): Promise<void> => {
    await stop();
    for (const [i, key] of damage.entries()) await damageBlock(join(root, `n${i + 1}`), key);
    nodes = await Promise.all(
      ids.map((node) => startNode({ node, members, data: join(root, node) })),
    );
    // A node is ready with a majority, but a key that is damaged on one replica needs both others.
    await untilReady(nodes.map((node, i) => ({ id: `n${i + 1}`, status: () => node.status() })));
  };
  const expected: ExpectedValues = new Map();
  for (const round of [0, 1]) {
    await restart();
    await using writer = await connect({ endpoints, ...PATIENT });
    await writeRound(writer, expected, round);
  }
  const damaged = ['key/050', 'key/112', 'key/175'];
  await restart(damaged);
  // Restart again before anything is repaired.
  await restart();

  await using kv = await connect({ endpoints, ...PATIENT });
  const expectAllValues = async (consistency: 'ONE' | 'ALL') =>
    expect(await Promise.all(KEYS.map((key) => kv.get(key, { consistency })))).toEqual(
      KEYS.map((key) => expected.get(key)),
    );
  expect(await refusedKeys(endpoints[0] as string, expected)).toEqual([]);
  const present = [...expected].filter(([, value]) => value !== undefined);
  const scanned: [string, string][] = [];
  for await (const { keyText, value } of kv.scan({ prefix: 'key/' }))
    scanned.push([keyText, value]);
  expect(scanned).toEqual(present);
  await expectAllValues('ONE');
  for (const [i, key] of damaged.entries()) {
    await kv.put(key, 'new', { consistency: i === 0 ? 'QUORUM' : 'LINEARIZABLE' });
    expected.set(key, 'new');
  }

  const clients = endpoints.map((endpoint) => openUnaryClient(endpoint, PATIENT));
  onTestFinished(() => clients.forEach((client) => client.close()));
  const untilEach = (what: string, has: (corruptKeys: number) => boolean) =>
    eventually(`each node has ${what}`, async () => {
      const reports = await Promise.all(clients.map((client) => client.status()));
      return reports.every(({ repair }) => repair !== undefined && has(repair.corruptKeys));
    });
  await untilEach('found its damaged records', (count) => count > 0);
  // A repair waits until no request from before the start can be running.
  skippedMs = MAX_TIMEOUT_MS;
  await untilEach('repaired them', (count) => count === 0);
  for (const id of ids) expect(readdirSync(join(root, id)).join()).not.toContain('damaged-');
  await expectAllValues('ALL');
}, 120_000);
