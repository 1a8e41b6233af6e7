import { readdir, stat } from 'node:fs/promises';
import { join } from 'node:path';
import { withFile } from '../sync-folder.js';

/** A log or a table. LevelDB numbers its files in the order in which it creates them. */
export interface NumberedFile {
  readonly number: number;
  readonly name: string;
}

const LOG_NAME = /^\d+\.log$/;
const TABLE_NAME = /^\d+\.(?:ldb|sst)$/;

export function fileName(number: number, ending: 'log' | 'ldb'): string {
  return `${String(number).padStart(6, '0')}.${ending}`;
}

/** Oldest first. */
export function logsAmong(names: readonly string[]): NumberedFile[] {
  return numbered(names, LOG_NAME);
}

/** Oldest first. */
export function tablesAmong(names: readonly string[]): NumberedFile[] {
  return numbered(names, TABLE_NAME);
}

/** The files whose names match, and begin with a number. The lowest is first. */
export function numbered(names: readonly string[], pattern: RegExp): NumberedFile[] {
  return names
    .filter((name) => pattern.test(name))
    .map((name) => ({ number: Number.parseInt(name, 10), name }))
    .sort((a, b) => a.number - b.number);
}

/** The number of the log that LevelDB writes to; 0 if there is none. Each memtable has a new one. */
export async function newestLog(folder: string): Promise<number> {
  return logsAmong(await readdir(folder)).at(-1)?.number ?? 0;
}

/** Files that are gone by now count as empty. */
export function bytesOf(folder: string, files: readonly NumberedFile[]): Promise<number> {
  const names = files.map(({ name }) => name);
  return sumOfSizes(folder, names);
}

export async function sumOfSizes(folder: string, names: readonly string[]): Promise<number> {
  const sizes = await Promise.all(names.map((name) => sizeOf(join(folder, name))));
  return sizes.reduce<number>((sum, size) => sum + (size ?? 0), 0);
}

/** The new length is on disk when this resolves. */
export function cutFile(path: string, length: number): Promise<void> {
  return withFile(path, 'r+', (file) => file.truncate(length).then(() => file.sync()));
}

/** Undefined if there is no such file. */
export function sizeOf(path: string): Promise<number | undefined> {
  return stat(path).then(
    ({ size }) => size,
    () => undefined,
  );
}
