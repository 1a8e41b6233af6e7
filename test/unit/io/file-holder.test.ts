// A `FileHolder` keeps a store's tables and logs open, so that it, and not LevelDB, does the slow
// work of freeing a deleted file. The argument of `update` is the process's limit on file handles.

import { existsSync, readdirSync, readlinkSync, rmSync, writeFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { FileHolder } from '../../../src/io/level/file-holder.js';
import { tempFolder } from '../../support/temp-folder.js';

const DATA_FILES = ['000001.ldb', '000002.ldb', '000003.ldb', '000004.log'];

function createHolder() {
  const folder = tempFolder();
  for (const name of [...DATA_FILES, 'LOCK']) writeFileSync(join(folder, name), '');
  const listOpen = () =>
    readdirSync('/proc/self/fd')
      .map((fd) => `/proc/self/fd/${fd}`)
      .flatMap((link) => (existsSync(link) ? [readlinkSync(link)] : []))
      .flatMap((path) => (path.startsWith(folder) ? [basename(path)] : []))
      .sort();
  return { folder, listOpen, holder: new FileHolder(folder) };
}

describe.runIf(process.platform === 'linux')('the file holder', () => {
  test('frees a deleted table at its next update, and all files when it closes', async () => {
    const { folder, listOpen, holder } = createHolder();
    await holder.update(1_000);
    rmSync(join(folder, '000001.ldb'));
    expect(listOpen()).toContain('000001.ldb (deleted)');
    await holder.update(1_000);
    expect(listOpen()).toEqual(DATA_FILES.slice(1));
    // An update that is still running must not leave files open.
    void holder.update(1_000);
    await holder.close();
    expect(listOpen()).toEqual([]);
  });

  test('holds the newest files, within the fifth of the handles that it shares with LevelDB', async () => {
    const { listOpen, holder } = createHolder();
    // A fifth is 6 handles. LevelDB may need 4 for the files, which leaves 2.
    await holder.update(30);
    expect(listOpen()).toEqual(DATA_FILES.slice(2));
    // A fifth is 3 handles, which leaves none.
    await holder.update(15);
    expect(listOpen()).toEqual([]);
  });
});
