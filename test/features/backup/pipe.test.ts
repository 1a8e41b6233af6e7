// `beforeAll` streams one backup into a string, while all nodes restart twice. Each restart loses
// the snapshot, so the stream has two abandoned attempts before the complete backup. The values
// contain the text of the line that marks such an attempt.

import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { gzipSync } from 'node:zlib';
import { beforeAll, expect, test } from 'vitest';
import { backUpToPipe } from '../../../cli/commands/backup/backup-run.js';
import { readChain } from '../../../cli/commands/backup/chain.js';
import { ABANDONED_LINE } from '../../../cli/commands/backup/file-format.js';
import { withSingleFile } from '../../../cli/commands/backup/single-file.js';
import { collect } from '../../support/set-access.js';
import { tempFolder } from '../../support/temp-folder.js';
import { contentsOf, holdSnapshotVia, onQuietCluster } from './quiet-cluster.js';

const folder = tempFolder();
let sent = '';
let contents: Record<string, string>;

beforeAll(() =>
  onQuietCluster({}, async (sim, kv) => {
    const value = `größe 🔑\r\n\n${ABANDONED_LINE}`.repeat(200);
    await kv.putMany(Array.from({ length: 27 }, (_, i) => [`k${i}`, value] as const));
    let restarts = 0;
    const onKeys = async (keys: number): Promise<void> => {
      // Restart in the middle of each of the first two attempts, which pass this range once.
      if (keys < 10 || keys > 14 || restarts++ > 1) return;
      await kv.delete(`k${restarts}`);
      for (const node of sim.world.nodes) node.crash(/* powerLoss */ false);
      for (const node of sim.world.nodes) node.start();
      await sim.sleep(10_000);
    };
    const origin = { cluster: 'c', identity: '', prefix: '' };
    await backUpToPipe(
      {
        origin,
        onKeys,
        note() {},
        takeSnapshot: () => holdSnapshotVia(kv, /* retryForMs */ 5_000),
      },
      (piece) => void (sent += Buffer.from(piece).toString()),
    );
    contents = await contentsOf(kv);
  }),
);

/** Returns the keys and values of the backup in these bytes. */
async function read(bytes: string | Buffer): Promise<object> {
  const found: Record<string, unknown> = {};
  writeFileSync(join(folder, 'backup'), bytes);
  await withSingleFile(join(folder, 'backup'), /* isFile */ true, async (file) => {
    for (const { latin1Key, value } of (await collect(readChain([file]))).flat())
      found[latin1Key] = value;
  });
  return found;
}

test('a backup into a pipe survives restarts of all nodes, and has the keys of its last snapshot', async () => {
  expect(sent.split(ABANDONED_LINE)).toHaveLength(3);
  expect(await read(sent)).toEqual(contents);
});

test('a streamed backup is readable after gzip, a terminal or a Windows shell has changed its bytes', async () => {
  const windows = `\ufeff${sent.replaceAll('\n', '\r\n')}`;
  for (const bytes of [gzipSync(sent), windows, Buffer.from(windows, 'utf16le'), sent.trimEnd()]) {
    expect(await read(bytes)).toEqual(contents);
  }
});

test('a streamed backup is refused if it ends with an abandoned attempt, or if its characters have changed', async () => {
  const start = sent.slice(0, sent.lastIndexOf(ABANDONED_LINE));
  for (const bytes of [start, start + ABANDONED_LINE, Buffer.from(sent, 'latin1')]) {
    await expect(read(bytes)).rejects.toMatchObject({ code: 'BACKUP_DAMAGED' });
  }
});
