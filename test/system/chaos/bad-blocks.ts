import { readdirSync } from 'node:fs';
import { Problem } from '../../../cluster/problem.js';
import { connect } from '../../../src/index.js';
import { openUnaryClient } from '../../../src/wire/client/unary-client.js';
import type { Stream } from '../../sim/world/seed.js';
import { damageBlock } from '../../support/damaged-block.js';
import { BULK_PREFIX } from './bulk.js';
import { clientIdentity, recover, type ChaosCluster } from './cluster.js';

const BLOCKS_PREFIX = `${BULK_PREFIX}blocks/`;
/** Each node gets a bad block in the middle of its own keys, so every key keeps a majority. */
const KEYS_PER_NODE = 40;
const VALUE_BYTES = 1_000;

const keyOf = (i: number) => `${BLOCKS_PREFIX}${String(i).padStart(3, '0')}`;
const valueOf = (key: string, age: string) => `${age}-${key}~`.padEnd(VALUE_BYTES, '.');

/**
 * Damages a block on every node at once, each with older values below it. Rejects unless all nodes
 * come back with their stores, and every key can be read and written before anything is repaired.
 */
export async function damageAllNodes(
  cluster: ChaosCluster,
  stream: Stream,
  withinMs: number,
): Promise<void> {
  const { ids, disks, endpoints } = cluster;
  const keys = Array.from({ length: ids.length * KEYS_PER_NODE }, (_, i) => keyOf(i));
  const folders = ids.map((id) => disks.get(id)?.folder ?? '');
  const setAside = () =>
    folders.flatMap((folder) => readdirSync(folder).filter((name) => name.startsWith('damaged-')));
  await using kv = await connect({ endpoints, timeoutMs: 30_000, connectTimeoutMs: 30_000 });
  const writeAll = (age: string, consistency: 'ALL' | 'QUORUM') =>
    kv.putMany(
      keys.map((key) => [key, valueOf(key, age)]),
      { consistency },
    );

  await writeAll('old', 'ALL');
  // A start turns the log into a table.
  await cluster.kill(ids);
  await recover(cluster, withinMs);
  await writeAll('new', 'ALL');
  await cluster.kill(ids);
  const before = setAside().length;
  for (const [i, folder] of folders.entries())
    await damageBlock(folder, keyOf(Math.floor((i + stream.between(0.2, 0.8)) * KEYS_PER_NODE)));
  await recover(cluster, withinMs);

  if (setAside().length > before) throw new Problem('a node has set its store aside for one block');
  for (const consistency of ['ONE', 'QUORUM', 'LINEARIZABLE'] as const) {
    const values = await Promise.all(keys.map((key) => kv.get(key, { consistency })));
    const wrong = keys.find((key, i) => values[i] !== valueOf(key, 'new'));
    if (wrong !== undefined)
      throw new Problem(
        `after bad blocks, ${wrong} does not have its last value at ${consistency}`,
      );
  }
  if ((await kv.count(BLOCKS_PREFIX)) !== keys.length)
    throw new Problem('after bad blocks, a scan misses keys');
  await writeAll('last', 'QUORUM');
  // The nodes would repair the records by themselves, but only a minute after their start.
  for (const endpoint of endpoints) {
    const client = openUnaryClient(endpoint, { timeoutMs: 30_000, identity: clientIdentity() });
    await client.acceptLoss(() => {}).finally(() => client.close());
  }
  const values = await Promise.all(keys.map((key) => kv.get(key)));
  if (keys.some((key, i) => values[i] !== valueOf(key, 'last')))
    throw new Problem('the repair of bad blocks has lost a write');
}
