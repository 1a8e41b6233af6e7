import { execFileSync } from 'node:child_process';
import { cpSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Level } from 'level';
import type * as Sdk from 'quorate';
import { NO_FAULT_SETTINGS } from '../../src/wire/messages/reports.js';
import { eventually } from '../support/eventually.js';
import type { ProcessCluster } from '../support/process-cluster.js';
import { contentsOf } from './contents.js';
import { createReleasedCluster } from './released-cluster.js';
import { loadModule } from './releases.js';

const YEARS_MS = 3_650 * 86_400_000;
/** A horizon stays two minutes behind the clock, and advances at most once a minute. */
const HORIZONS_WITHIN_MS = 600_000;
/** The families of entries of a data folder (src/replica/store/layout.ts). */
const FAMILIES = { meta: 1, records: 2, promises: 3, hints: 4, segments: 5, fences: 6 };

/**
 * Has three nodes of the release fill their data folders with every kind of entry. Writes the
 * folders as `folders.tar.gz`, and what reads find in them as `contents.txt`.
 */
export async function recordFolders(checkout: string, target: string): Promise<void> {
  const sdk = await loadModule<typeof Sdk>(checkout, 'src/index.js');
  await using cluster = await createReleasedCluster(checkout, 3);
  await cluster.launch();
  await fill(sdk, cluster);
  await restartAndRewrite(sdk, cluster);
  const contents = await stopWithUnfinishedWork(sdk, cluster);
  writeFileSync(join(target, 'contents.txt'), `${contents.join('\n')}\n`);
  const ids = cluster.nodes.map(({ id }) => id);
  await requireAllFamilies(ids.map((id) => join(cluster.folder, id)));
  archiveFolders(cluster.folder, ids, join(target, 'folders.tar.gz'));
}

export function archiveFolders(parent: string, ids: readonly string[], archive: string): void {
  // LevelDB's own log names the folder that it ran in. The ballast is megabytes of random bytes.
  const without = ['LOG', 'LOG.old', 'LOCK', 'ballast'].map((file) => `--exclude=${file}`);
  execFileSync('tar', ['-C', parent, ...without, '-czf', archive, ...ids]);
}

function numbered(prefix: string, count: number): [string, string][] {
  return Array.from({ length: count }, (_, i) => [`${prefix}/${i}`, `${prefix} ${i}`]);
}

async function fill(sdk: typeof Sdk, cluster: ProcessCluster): Promise<void> {
  await using kv = await sdk.connect(cluster.endpoints.join());
  await kv.putMany(numbered('plain', 100));
  await kv.putMany(numbered('deleted-early', 60));
  await kv.putMany(numbered('expires', 20), { ttlMs: YEARS_MS });
  await kv.putMany(numbered('expired', 20), { ttlMs: 1 });
  await kv.put('text/Zürich', 'Grüezi');
  await kv.put('text/empty', '');
  await kv.put('text/long', 'long '.repeat(4_000));
  await kv.withCodec(sdk.bytesCodec).put(Uint8Array.of(0xff, 0), Uint8Array.of(0, 0xff));
  await Promise.all(numbered('deleted-early', 60).map(([key]) => kv.delete(key)));
}

/** Restarts each node, rebuilds one, waits until tombstones are dropped, and writes again. */
async function restartAndRewrite(sdk: typeof Sdk, cluster: ProcessCluster): Promise<void> {
  await eventually(
    'fences move',
    () => cluster.nodes.some(({ log }) => log.includes('horizon.moved')),
    HORIZONS_WITHIN_MS,
  );
  for (const [id, signal] of [
    ['n1', 'SIGTERM'],
    ['n2', 'SIGKILL'],
    ['n3', 'SIGTERM'],
  ] as const) {
    await cluster.node(id).stop(signal);
    if (id === 'n3') rmSync(join(cluster.folder, id), { recursive: true });
    cluster.node(id).launch();
    await cluster.ready();
  }
  await using kv = await sdk.connect(cluster.endpoints.join());
  await kv.putMany(Array.from({ length: 20 }, (_, i) => [`plain/${i}`, `again ${i}`]));
  for (let i = 0; i < 10; i++) {
    await kv.put(`deleted-late/${i}`, 'x');
    await kv.delete(`deleted-late/${i}`);
    await kv.put(`linearizable/${i}`, `${i}`, { consistency: 'LINEARIZABLE' });
  }
  await kv.cas('linearizable/0', { expect: { value: '0' } }, 'swapped');
  await kv.cas('linearizable/1', { expect: { value: '1' } }, sdk.DELETE);
  await kv.cas('linearizable/2', { expect: { value: '2' }, ttlMs: YEARS_MS }, 'expires');
  for (let i = 0; i < 5; i++) await kv.counter('linearizable/count').add(i);
  const lock = await kv.lock('released');
  await lock.release();
  // Read at LINEARIZABLE, records are accepted again under newer ballots.
  for (let i = 0; i < 10; i++) await kv.get(`plain/${i}`, { consistency: 'LINEARIZABLE' });
}

/**
 * Leaves hints for one node, and the promise of an abandoned round on another. Resolves with what
 * reads found before that.
 */
async function stopWithUnfinishedWork(sdk: typeof Sdk, cluster: ProcessCluster): Promise<string[]> {
  await cluster.node('n3').stop();
  await using kv = await sdk.connect(cluster.endpoints.join());
  for (let i = 0; i < 10; i++) await kv.put(`missed/${i}`, 'n3 was away');
  const contents = await contentsOf(cluster.endpoints.join());
  const cut = { ...NO_FAULT_SETTINGS, dropTo: ['n2'] };
  await cluster.node('n1').ask((node) => node.setFaults(cut));
  await cluster.node('n1').ask(async (node) => {
    const key = Buffer.from('given-up');
    const put = node.put(key, Buffer.from('maybe'), { consistency: 'LINEARIZABLE' });
    await put.then(
      () => {
        throw new Error('A round succeeded without a majority.');
      },
      () => {},
    );
  });
  await cluster.node('n2').stop('SIGKILL');
  await cluster.node('n1').stop();
  return contents;
}

/**
 * Throws unless the folders have every family of entries. Opens copies, to leave them unchanged.
 */
async function requireAllFamilies(folders: readonly string[]): Promise<void> {
  const counts = new Map<number, number>();
  for (const original of folders) {
    const folder = `${original}-copy`;
    cpSync(original, folder, { recursive: true });
    const store = new Level<Uint8Array, Uint8Array>(folder, { keyEncoding: 'view' });
    for await (const [key] of store.iterator()) {
      const family = key[0] as number;
      counts.set(family, (counts.get(family) ?? 0) + 1);
    }
    await store.close();
  }
  for (const [name, family] of Object.entries(FAMILIES)) {
    console.error(`${name}: ${counts.get(family) ?? 0} entries`);
    if (!counts.has(family)) throw new Error(`No folder has ${name}.`);
  }
}
