import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath, pathToFileURL } from 'node:url';

/** The top of the repository, from dist/test/released, where this runs. */
export const ROOT = fileURLToPath(new URL('../../../', import.meta.url));
export const FIXTURES = join(ROOT, 'test', 'released');

/** Each has data folders: of a release, or of a format that is not released yet. */
export const RECORDINGS: readonly string[] = readdirSync(FIXTURES, { withFileTypes: true })
  .filter((entry) => entry.isDirectory())
  .map(({ name }) => name);

/** The supported releases. Each has a folder of recorded messages and data. */
export const RELEASES = RECORDINGS.filter((name) => !name.startsWith('format-'));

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
