// The other queues are not dependencies of this package. They are loaded from the user's folder.

import { existsSync, readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { resolve } from 'node:path';
import { pathToFileURL } from 'node:url';

export function peerVersion(folder: string, name: string): string {
  const file = resolve(folder, 'node_modules', name, 'package.json');
  if (!existsSync(file)) throw new Error(`Run npm install ${name} in ${folder}.`);
  return (JSON.parse(readFileSync(file, 'utf8')) as { version: string }).version;
}

export async function loadPeer<T>(folder: string, name: string): Promise<T> {
  const path = createRequire(resolve(folder, 'package.json')).resolve(name);
  const module = (await import(pathToFileURL(path).href)) as T & { default?: T };
  return module.default ?? module;
}
