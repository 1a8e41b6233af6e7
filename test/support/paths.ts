import { createRequire } from 'node:module';
import { dirname, join } from 'node:path';
import { pathToFileURL } from 'node:url';

/** The top of the repository, whether this module runs from its source or from `dist/`. */
export const ROOT = dirname(createRequire(import.meta.url).resolve('#package'));

/**
 * The path of a file in `dist/`, such as `cli/kvctl.js`. Child processes and worker threads need
 * compiled code, because Node.js 20 cannot load TypeScript.
 */
export function built(path: string): string {
  return join(ROOT, 'dist', path);
}

/** Like {@link built}, but as a URL for `import` and `--import`. */
export function builtUrl(path: string): string {
  return pathToFileURL(built(path)).href;
}
