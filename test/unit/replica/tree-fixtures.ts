import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { encodeRecord, isIntact } from '../../../src/core/records/record.js';
import type { Store } from '../../../src/io/ports/store.js';
import { ALL_RECORDS, userKeyOf } from '../../../src/replica/store/layout.js';
import { Trees } from '../../../src/replica/merkle/trees.js';
import type { FaultyDisk } from './faulty-disk.js';
import { bytes, START_WALL_MS } from './fixtures.js';

export const ALL_PARTITIONS = new Uint8Array(32).fill(0xff);

/** The expected trees, computed from the records on disk. */
export async function treesOnDisk(store: Store): Promise<Trees> {
  const trees = new Trees();
  const cursor = store.cursor(ALL_RECORDS);
  for (const [storeKey, record] of await cursor.next(100_000)) {
    const keyHash = hashKey(userKeyOf(storeKey), false);
    if (isIntact(keyHash, record)) trees.replace(keyHash, undefined, record);
  }
  await cursor.close();
  trees.markReady();
  return trees;
}

/**
 * Returns the digests and counts of the trees for comparing. Drop times are omitted, because they
 * need not be exact.
 */
export function summarizeTrees(trees: Trees): unknown {
  return Array.from({ length: 256 }, (_, partition) => {
    const { records, tombstones, expiring } = trees.counts(partition);
    const groups = Buffer.from(trees.groupDigests(partition, true)).toString('hex');
    return [groups, records, tombstones, expiring];
  });
}

/**
 * Builds a record of the kind 'put', 'delete' or 'expire'. The last expires at ten times `atMs`.
 */
export function recordFor({ key, atMs, kind }: { key: Uint8Array; atMs: number; kind: string }) {
  const version = { wallMs: START_WALL_MS + atMs, logical: 0, writerHi: 1, writerLo: 1 };
  return encodeRecord(key, {
    version,
    tombstone: kind === 'delete',
    value: bytes('value'),
    ...(kind === 'expire' ? { expiresAtMs: START_WALL_MS + 10 * atMs } : {}),
  });
}

/** Simulates a crash of the process: what is on disk stays, and nothing more is written. */
export async function crash(disk: FaultyDisk): Promise<void> {
  await disk.store.close();
}
