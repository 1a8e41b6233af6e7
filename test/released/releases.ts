import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { ROOT } from '../support/paths.js';

export const FIXTURES = join(ROOT, 'test', 'released');

/**
 * The supported releases. Each has a folder of recorded messages and data. `folderFormat` and
 * `recordFlags` are the data folder format and the record flags that the release can read.
 */
export const RELEASED = {
  '0.1.0': { commit: '4bc9043', folderFormat: 4, recordFlags: 0b11111 },
  '0.2.0': { commit: 'e28e4af', folderFormat: 5, recordFlags: 0b111111 },
  '0.3.0': { commit: '441c3985', folderFormat: 5, recordFlags: 0b111111 },
  '0.4.0': { commit: '1939fe5f', folderFormat: 5, recordFlags: 0b111111 },
  '0.5.0': { commit: 'c7abb74c', folderFormat: 5, recordFlags: 0b111111 },
  '0.6.0': { commit: '84e8fa49', folderFormat: 5, recordFlags: 0b111111 },
  '0.7.0': { commit: '0d9befa6', folderFormat: 5, recordFlags: 0b111111 },
  '0.8.0': { commit: '31c56dcc', folderFormat: 5, recordFlags: 0b111111 },
  '0.9.0': { commit: '484c8b4b', folderFormat: 5, recordFlags: 0b111111 },
  '0.10.0': { commit: '9989e1f0', folderFormat: 5, recordFlags: 0b111111 },
};

export type Release = keyof typeof RELEASED;

/** From the oldest to the latest. */
export const RELEASES = Object.keys(RELEASED) as Release[];

export function pathOfReleased(release: string, file: string): string {
  return join(FIXTURES, release, file);
}

export function readReleased(release: string, file: string): string {
  return readFileSync(pathOfReleased(release, file), 'utf8');
}

/** Imports a compiled module of a checkout: of this one, or of a release that is being recorded. */
export async function loadModule<T>(checkout: string, module: string): Promise<T> {
  return (await import(pathToFileURL(join(checkout, 'dist', module)).href)) as T;
}
