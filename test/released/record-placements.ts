import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type * as Sdk from 'quorate';
import { eventually } from '../support/eventually.js';
import { freePorts } from '../support/ports.js';
import { ProcessCluster } from '../support/process-cluster.js';
import { tempFolder } from '../support/temp-folder.js';
import { kvctlOf } from './checkout.js';
import { contentsOf } from './contents.js';
import { GROUPS, KEYS_PER_GROUP, ZONES, type PlacementFlag } from './placements.js';
import { archiveFolders } from './record-folders.js';
import { loadModule } from './releases.js';

/** Keys with braces in unusual places, for which a later release must find the same group. */
const ODD_KEYS = ['{}', '{}/a', '{a', 'a}', '}a{', '{{a}}', '{a}{b}', 'x/{a}', '{Zürich}/a'];

/**
 * Writes `FLAG.tar.gz`, the folders of a cluster that was created with `flag`, and `FLAG.txt`, what
 * reads found in them.
 */
export async function recordPlacement(
  checkout: string,
  target: string,
  flag: PlacementFlag,
): Promise<void> {
  const sdk = await loadModule<typeof Sdk>(checkout, 'src/index.js');
  const endpoints = (await freePorts(ZONES.length)).map((port) => `127.0.0.1:${port}`);
  const flags = ['--cluster', 'quorate', `--${flag}`];
  await using cluster = new ProcessCluster(
    endpoints,
    flags,
    kvctlOf(checkout),
    tempFolder(),
    ZONES,
  );
  await cluster.launch();
  await eventually('all nodes are finalized', async () => {
    const reports = await Promise.all(cluster.nodes.map((node) => node.status()));
    return reports.every(({ upgrade }) => upgrade?.final.includes('staged-commits'));
  });
  {
    await using kv = await sdk.connect({ endpoints, consistency: 'ALL', timeoutMs: 20_000 });
    for (let i = 0; i < 40; i++) await kv.put(`plain/${i}`, `plain ${i}`);
    for (const key of ODD_KEYS) await kv.put(key, key);
    for (const group of GROUPS) {
      await kv.transaction((tx) => {
        for (let i = 0; i < KEYS_PER_GROUP; i++) tx.put(`${group}item/${i}`, `item ${i}`);
      });
      await kv.stream<string>(`${group}events`).append(['opened', 'paid']);
    }
  }
  const contents = await contentsOf(endpoints.join());
  writeFileSync(join(target, `${flag}.txt`), `${contents.join('\n')}\n`);
  await Promise.all(cluster.nodes.map((node) => node.stop()));
  const ids = cluster.nodes.map(({ id }) => id);
  archiveFolders(cluster.folder, ids, join(target, `${flag}.tar.gz`));
}
