import { execFileSync } from 'node:child_process';
import {
  chmodSync,
  chownSync,
  closeSync,
  constants,
  lstatSync,
  mkdirSync,
  openSync,
  readdirSync,
  readFileSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { join } from 'node:path';
import { beforeEach, describe, expect, test } from 'vitest';
import {
  OutputFile,
  removeCheckpointSync,
  replaceCheckpointSync,
} from '../../../cli/output/output-file.js';
import { tempFolder } from '../../support/temp-folder.js';

let folder: string;
beforeEach(() => (folder = tempFolder()));

/**
 * The mode of a written file. `before` is the mode of the file that it replaces, if there is one.
 */
async function modeAfter(before: number | undefined): Promise<number> {
  const path = join(folder, `out-${before}`);
  if (before !== undefined) {
    writeFileSync(path, 'old');
    chmodSync(path, before);
  }
  await (await OutputFile.open(path)).commit();
  return statSync(path).mode & 0o777;
}

describe('an output file', () => {
  test('appears once it is committed, and not before', async () => {
    const path = join(folder, 'out');
    writeFileSync(path, 'old');
    const file = await OutputFile.open(path);
    await file.write('new');
    expect(readFileSync(path, 'utf8')).toBe('old');
    await file.commit();
    expect(readFileSync(path, 'utf8')).toBe('new');
    expect(readdirSync(folder)).toEqual(['out']);
  });

  test('leaves the old file unchanged if it is abandoned', async () => {
    const path = join(folder, 'out');
    writeFileSync(path, 'old');
    const file = await OutputFile.open(path);
    await file.write('new');
    await file.abandon();
    expect(readFileSync(path, 'utf8')).toBe('old');
    expect(readdirSync(folder)).toEqual(['out']);
  });

  test.skipIf(process.platform === 'win32')(
    'is readable only by its owner, or has the mode of the file that it replaces',
    async () => {
      expect(await modeAfter(undefined)).toBe(0o600);
      for (const mode of [0o600, 0o640, 0o666]) expect(await modeAfter(mode)).toBe(mode);
    },
  );

  test('at a symbolic link replaces the target, and not the link', async () => {
    writeFileSync(join(folder, 'real'), 'old');
    symlinkSync('real', join(folder, 'link'));
    const file = await OutputFile.open(join(folder, 'link'));
    await file.write('new');
    await file.commit();
    expect(lstatSync(join(folder, 'link')).isSymbolicLink()).toBe(true);
    expect(readFileSync(join(folder, 'real'), 'utf8')).toBe('new');
  });

  test.skipIf(process.platform === 'win32')(
    'does not replace pipes and devices, but writes to them',
    async () => {
      const path = join(folder, 'pipe');
      execFileSync('sh', ['-c', 'mkfifo "$0"', path]);
      const reader = openSync(path, constants.O_RDONLY | constants.O_NONBLOCK);
      const file = await OutputFile.open(path);
      await file.write('new');
      await file.commit();
      expect(lstatSync(path).isFIFO()).toBe(true);
      expect(readFileSync(reader, 'utf8')).toBe('new');
      closeSync(reader);
    },
  );

  test('is refused if a folder has its name', async () => {
    await expect(OutputFile.open(folder)).rejects.toThrow('is a directory');
  });
});

test('two writers with the same process id, as in containers, each write a whole file', async () => {
  const path = join(folder, 'export');
  // Both writers are in this process, so they have the same id.
  const [first, second] = [await OutputFile.open(path), await OutputFile.open(path)];
  await first.write('the first export');
  await second.write('second');
  await first.commit();
  expect(readFileSync(path, 'utf8')).toBe('the first export');
  await second.commit();
  expect(readFileSync(path, 'utf8')).toBe('second');
});

describe.each([
  ['an output file', (path: string, text: string) => OutputFile.replace(path, text)],
  ['a checkpoint', async (path: string, text: string) => replaceCheckpointSync(path, text)],
])('%s', (_, replace) => {
  test.runIf(process.geteuid?.() === 0)('keeps its owner, group and mode', async () => {
    const path = join(folder, 'out');
    writeFileSync(path, 'old');
    // Arbitrary ids. The mode that `stat` returns also has the bit of a regular file.
    chownSync(path, 61_001, 61_002);
    chmodSync(path, 0o660);
    await replace(path, 'new');
    expect(statSync(path)).toMatchObject({ uid: 61_001, gid: 61_002, mode: 0o100_660 });
  });

  test('is created and replaced where its links point', async () => {
    // `first` leads to `volume/real`, because `../real` is resolved inside `volume/links`.
    mkdirSync(join(folder, 'volume/links'), { recursive: true });
    symlinkSync('volume/links', join(folder, 'links'));
    symlinkSync('../real', join(folder, 'links/second'));
    symlinkSync('links/second', join(folder, 'first'));
    for (const text of ['created', 'replaced']) {
      await replace(join(folder, 'first'), text);
      expect(readFileSync(join(folder, 'volume/real'), 'utf8')).toBe(text);
    }
    removeCheckpointSync(join(folder, 'first'));
    expect(readdirSync(join(folder, 'volume'))).toEqual(['links']);
    expect(lstatSync(join(folder, 'first')).isSymbolicLink()).toBe(true);
  });

  test('does not replace a link that cannot be followed', async () => {
    symlinkSync('loop', join(folder, 'loop'));
    await expect(replace(join(folder, 'loop'), 'new')).rejects.toThrow('ELOOP');
  });
});
