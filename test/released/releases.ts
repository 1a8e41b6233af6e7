import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { ROOT } from '../support/paths.js';

export const FIXTURES = join(ROOT, 'test', 'released');

/** The commit of each release. Each has a folder of the data that it stored. */
export const RELEASED = {
  '0.1.0': '4bc9043',
  '0.2.0': 'e28e4af',
  '0.3.0': '441c3985',
  '0.4.0': '1939fe5f',
  '0.5.0': 'c7abb74c',
  '0.6.0': '84e8fa49',
  '0.7.0': '0d9befa6',
  '0.8.0': '31c56dcc',
  '0.9.0': '484c8b4b',
  '0.10.0': '9989e1f0',
  '0.11.0': '8c8e7f63',
};

export type Release = keyof typeof RELEASED;

/** From the oldest to the latest. */
export const RELEASES = Object.keys(RELEASED) as Release[];

/** The only release whose nodes, SDK and kvctl must work with today's. */
export const LATEST = RELEASES.at(-1) as Release;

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
