// Helpers that name, list and measure the files in a LevelDB folder.

import { readdir, stat } from 'node:fs/promises';
import { join } from 'node:path';
import { syncFile, withFile } from '../../sync-folder.js';

/** A write-ahead log or a table (SSTable). LevelDB numbers its files in order of creation. */
export interface NumberedFile {
  readonly number: number;
  readonly name: string;
}

const LOG_NAME = /^\d+\.log$/;
const TABLE_NAME = /^\d+\.(?:ldb|sst)$/;

export function formatFileName(number: number, extension: 'log' | 'ldb'): string {
  return `${String(number).padStart(6, '0')}.${extension}`;
}

/** Returns the write-ahead logs among these file names, oldest first. */
export function filterLogs(names: readonly string[]): NumberedFile[] {
  return filterNumberedFiles(names, LOG_NAME);
}

/** Returns the tables among these file names, oldest first. */
export function filterTables(names: readonly string[]): NumberedFile[] {
  return filterNumberedFiles(names, TABLE_NAME);
}

/**
 * Returns the files that match `pattern`, sorted by the number with which their names must begin.
 */
export function filterNumberedFiles(names: readonly string[], pattern: RegExp): NumberedFile[] {
  return names
    .filter((name) => pattern.test(name))
    .map((name) => ({ number: Number.parseInt(name, 10), name }))
    .sort((a, b) => a.number - b.number);
}

/**
 * Returns the number of the log that LevelDB is writing to, or 0 if there is none. Each new
 * memtable starts a new log.
 */
export async function findNewestLog(folder: string): Promise<number> {
  return filterLogs(await readdir(folder)).at(-1)?.number ?? 0;
}

/** Returns the total size of the files in bytes. Files that no longer exist count as empty. */
export function sumFileSizes(folder: string, files: readonly NumberedFile[]): Promise<number> {
  const names = files.map(({ name }) => name);
  return sumSizesByName(folder, names);
}

export async function sumSizesByName(folder: string, names: readonly string[]): Promise<number> {
  const sizes = await Promise.all(names.map((name) => readFileSize(join(folder, name))));
  return sizes.reduce<number>((sum, size) => sum + (size ?? 0), 0);
}

/** Truncates a file and syncs it. */
export function truncateAndSync(path: string, length: number): Promise<void> {
  return withFile(path, 'r+', (file) => file.truncate(length).then(() => syncFile(file)));
}

/** Returns the size of a file in bytes, or undefined if it is missing or cannot be accessed. */
export function readFileSize(path: string): Promise<number | undefined> {
  return stat(path).then(
    ({ size }) => size,
    () => undefined,
  );
}
