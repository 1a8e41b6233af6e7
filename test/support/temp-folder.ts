import { mkdirSync, mkdtempSync, realpathSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

const folders = new Set<string>();

/**
 * Creates an empty folder, and returns its path without symbolic links. The folder is removed after
 * the current test file or, outside vitest, when the process exits.
 */
export function tempFolder(parent = tmpdir()): string {
  if (folders.size === 0) process.once('exit', removeTempFolders);
  mkdirSync(parent, { recursive: true });
  const folder = realpathSync(mkdtempSync(join(parent, 'quorate-test-')));
  folders.add(folder);
  return folder;
}

/** Removes a folder early, so that large ones do not pile up. */
export function removeTempFolder(folder: string): void {
  rmSync(folder, { recursive: true, force: true });
  folders.delete(folder);
  if (folders.size === 0) process.off('exit', removeTempFolders);
}

export function removeTempFolders(): void {
  for (const folder of folders) removeTempFolder(folder);
}
