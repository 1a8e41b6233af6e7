import { existsSync } from 'node:fs';
import { dirname, relative, resolve } from 'node:path';
import type { Plugin } from 'vitest/config';
import { built, ROOT } from './support/paths.js';

/**
 * Resolves the imports of test files to `dist/`, which must be current. Node.js loads those modules
 * itself. They load and run faster than Vitest's, where each use of an import calls a getter.
 */
export const compiledModules: Plugin = {
  name: 'compiled-modules',
  enforce: 'pre',
  resolveId(specifier, importer) {
    if (importer === undefined || !/^\..*\.js$/.test(specifier)) return undefined;
    const compiled = built(relative(ROOT, resolve(dirname(importer), specifier)));
    return existsSync(compiled) ? compiled : undefined;
  },
};
