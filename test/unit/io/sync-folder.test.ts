import { open, type FileHandle } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { afterEach, expect, test, vi } from 'vitest';
import { syncFolder } from '../../../src/io/sync-folder.js';

afterEach(() => void vi.restoreAllMocks());

test('syncFolder ignores a system that cannot sync folders, but rejects if the disk fails', async () => {
  // The handle only gives access to the prototype of all file handles.
  const handle = await open(tmpdir());
  await handle.close();
  vi.spyOn(Object.getPrototypeOf(handle) as FileHandle, 'sync')
    .mockRejectedValueOnce({ code: 'EPERM' })
    .mockRejectedValueOnce({ code: 'EIO' });
  await syncFolder(tmpdir());
  await expect(syncFolder(tmpdir())).rejects.toEqual({ code: 'EIO' });
});
