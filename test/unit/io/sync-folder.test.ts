import fs from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { tmpdir } from 'node:os';
import { afterEach, expect, test, vi } from 'vitest';
import { syncFolder } from '../../../src/io/sync-folder.js';

afterEach(() => {
  vi.restoreAllMocks();
  syncBuiltinESMExports();
});

test('syncFolder ignores a system that cannot sync folders, but rejects if the disk fails', async () => {
  const fsync = vi.spyOn(fs, 'fsync');
  syncBuiltinESMExports();
  for (const code of ['EPERM', 'EIO'])
    fsync.mockImplementationOnce((_, done) => done(Object.assign(new Error(code), { code })));
  await syncFolder(tmpdir());
  await expect(syncFolder(tmpdir())).rejects.toMatchObject({ code: 'EIO' });
});
