import { cpSync, mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { connect, KvError, type Kv } from '../../src/index.js';
import { withoutSuffix } from '../../src/io/level/field-reader.js';
import { openLevelStore } from '../../src/io/level/level-opener.js';
import { visitBlocks, type Block } from '../../src/io/level/level-table.js';
import type { StoreRange } from '../../src/io/ports/store.js';
import { startNode } from '../../src/node/embedded.js';
import { ALL_RECORDS, ALL_SEGMENT_ENTRIES, WHOLE_STORE } from '../../src/replica/store/layout.js';
import { IDENTITY_KEY, INCARNATION_KEY } from '../../src/replica/store/meta.js';
import { openUnaryClient } from '../../src/wire/client/unary-client.js';
import { damageBlock, newestBlockOf, spoil } from '../support/damaged-block.js';
import { eventually, freePorts, ProcessCluster } from '../support/processes.js';
import { seededRandom } from '../support/seeded-random.js';

const PATIENT = { timeoutMs: 40_000, connectTimeoutMs: 40_000 };
const KEYS = Array.from({ length: 240 }, (_, i) => `key/${String(i).padStart(3, '0')}`);
const random = seededRandom(5);

/** What each key must read as. */
type Truth = Map<string, string | undefined>;

/** Gives two of three keys a new value, and deletes one in seven of those. */
async function writeRound(kv: Kv<string>, truth: Truth, round: number): Promise<void> {
  const writes = KEYS.map(async (key, i) => {
    if (round > 0 && i % 3 === 0) return;
    const isDeleted = round > 0 && i % 7 === 0;
    const value = Buffer.from(random.bytes(150)).toString('base64');
    truth.set(key, isDeleted ? undefined : value);
    await (isDeleted
      ? kv.delete(key, { consistency: 'ALL' })
      : kv.put(key, value, { consistency: 'ALL' }));
  });
  await Promise.all(writes);
}

/** Expects every key to be right or refused as damaged, and returns the latter. Nothing is retried. */
async function refusedKeys(endpoint: string, truth: Truth): Promise<string[]> {
  const client = openUnaryClient(endpoint, PATIENT);
  const refused: string[] = [];
  try {
    for (const key of KEYS) {
      const found = await client.get(Buffer.from(key)).catch((error: KvError) => error);
      if (found instanceof KvError) {
        expect(found.message).toMatch(/RECORD_CORRUPT|checksum/);
        refused.push(key);
      } else {
        const value = found.found ? Buffer.from(found.value).toString() : undefined;
        expect([key, value]).toEqual([key, truth.get(key)]);
      }
    }
  } finally {
    client.close();
  }
  return refused;
}

describe('a single node', () => {
  const root = mkdtempSync(join(tmpdir(), 'quorate-blocks-'));
  const [whole, data] = [join(root, 'whole'), join(root, 'data')];
  const truth: Truth = new Map();
  let endpoint = '';

  async function withNode<T>(folder: string, use: (kv: Kv<string>) => Promise<T>): Promise<T> {
    await using node = await startNode({ node: 'n1', members: `n1=${endpoint}`, data: folder });
    await node.ready();
    return await use(await node.connect(PATIENT));
  }

  function restore(): void {
    rmSync(data, { recursive: true, force: true });
    cpSync(whole, data, { recursive: true, filter: (path) => !path.endsWith('ballast') });
  }

  beforeAll(async () => {
    endpoint = `127.0.0.1:${(await freePorts(1))[0]}`;
    for (const round of [0, 1]) await withNode(whole, (kv) => writeRound(kv, truth, round));
    await withNode(whole, async () => {});
  });
  afterAll(() => rmSync(root, { recursive: true, force: true }));

  test('with any one bad block serves no older value, and loses only the keys of that block', async () => {
    const blocks: { name: string; block: Block; keys: Buffer[] }[] = [];
    for (const name of readdirSync(whole).filter((each) => each.endsWith('.ldb')))
      await visitBlocks(join(whole, name), WHOLE_STORE, (keys, block) =>
        blocks.push({ name, block, keys: keys.map(withoutSuffix) }),
      );
    expect(blocks.length).toBeGreaterThan(20);
    let mistaken = 0;
    for (const { name, block, keys } of blocks) {
      restore();
      spoil(join(data, name), block);
      const reading = withNode(data, () => refusedKeys(endpoint, truth));
      const holds = ({ gte }: StoreRange) => keys.some((key) => key[0] === gte[0]);
      if (holds(ALL_RECORDS) && holds(ALL_SEGMENT_ENTRIES)) {
        await expect(reading).rejects.toThrow('both copies of the names');
        continue;
      }
      const own = new Set(keys.map((key) => key.subarray(1).toString()));
      mistaken += (await reading).filter((key) => !own.has(key)).length;
    }
    // A Bloom filter mistakes a few of the keys between its own for them.
    expect(mistaken).toBeLessThan(blocks.length);
  }, 200_000);

  test('that has lost its own meta entries serves every key', async () => {
    restore();
    await (await openLevelStore(data)).close();
    const blocks = await Promise.all(
      [IDENTITY_KEY, INCARNATION_KEY].map((key) => newestBlockOf(data, key)),
    );
    for (const { path, block } of blocks) spoil(path, block);
    await withNode(data, async (kv) => {
      expect(await refusedKeys(endpoint, truth)).toEqual([]);
      expect(await kv.counter('c').add()).toBe(1);
    });
  });

  test('refuses the keys of a bad block over restarts, until their loss is accepted', async () => {
    restore();
    await damageBlock(data, 'key/100');
    const refused = await withNode(data, () => refusedKeys(endpoint, truth));
    expect(refused).toContain('key/100');
    await withNode(data, async (kv) => {
      expect(await refusedKeys(endpoint, truth)).toEqual(refused);
      await expect(kv.count('key/', { timeoutMs: 1_000 })).rejects.toThrow();
      const client = openUnaryClient(endpoint, PATIENT);
      const givenUp: string[] = [];
      await eventually('the loss is accepted', async () => {
        await client.acceptLoss(({ key }) => givenUp.push(Buffer.from(key).toString()));
        return givenUp.length === refused.length;
      }).finally(() => client.close());
      const left = new Map([...truth].filter(([key]) => !refused.includes(key)));
      expect(await refusedKeys(endpoint, left)).toEqual([]);
      expect(await kv.count('key/')).toBe([...left.values()].filter(Boolean).length);
    });
  });
});

test('three nodes with a bad block each serve every key at once, and repair themselves', async () => {
  await using cluster = await ProcessCluster.start(3);
  await using kv = await connect({ endpoints: cluster.endpoints, ...PATIENT });
  const truth: Truth = new Map();
  const restart = async (damage?: readonly string[]): Promise<void> => {
    await Promise.all(cluster.nodes.map((node) => node.stop()));
    for (const [i, key] of damage?.entries() ?? [])
      await damageBlock(join(cluster.folder, `n${i + 1}`), key);
    for (const node of cluster.nodes) node.launch();
    await cluster.connected();
  };
  await writeRound(kv, truth, 0);
  await restart();
  await writeRound(kv, truth, 1);
  await restart(['key/050', 'key/112', 'key/175']);
  // Again, before anything is repaired.
  await restart();

  expect(await refusedKeys(cluster.node('n1').endpoint, truth)).toEqual([]);
  const present = [...truth].filter(([, value]) => value !== undefined);
  const scanned: [string, string][] = [];
  for await (const { keyText, value } of kv.scan({ prefix: 'key/' }))
    scanned.push([keyText, value]);
  expect(scanned).toEqual(present);
  for (const key of KEYS) expect(await kv.get(key, { consistency: 'ONE' })).toBe(truth.get(key));
  for (const key of ['key/050', 'key/112'])
    await kv.put(key, 'new', { consistency: 'LINEARIZABLE' });
  await kv.put('key/175', 'new');

  for (const { id, endpoint } of cluster.nodes) {
    const client = openUnaryClient(endpoint, PATIENT);
    const isRepaired = async () => {
      const { repair } = await client.status();
      return repair?.corruptKeys === 0 && cluster.node(id).log.includes('record.repaired');
    };
    await eventually(`${id} has repaired its records`, isRepaired, 150_000).finally(() =>
      client.close(),
    );
    expect(readdirSync(join(cluster.folder, id)).join()).not.toContain('damaged-');
  }
  for (const key of ['key/050', 'key/112', 'key/175']) truth.set(key, 'new');
  for (const key of KEYS) expect(await kv.get(key, { consistency: 'ALL' })).toBe(truth.get(key));
}, 240_000);
