import { createRequire } from 'node:module';

/** The version of this package. `#package` finds its package.json from `src/` and from `dist/`. */
export const RELEASE: string = (createRequire(import.meta.url)('#package') as { version: string })
  .version;
