// Preloaded into a node of any build since 0.4.0, so that it removes expired keys after seconds
// rather than minutes.

import { existsSync } from 'node:fs';
import { register } from 'node:module';
import { pathToFileURL } from 'node:url';
import type { MaintenanceTiming } from '../../../src/core/maintenance-timing.js';

// Release 0.4.0 serves from a bundle with its own copy of the timing. Load its modules instead.
const UNBUNDLE = `export const resolve = (name, context, next) =>
  next(name.replace('../bundle/long/', './'), context);`;
register(`data:text/javascript,${encodeURIComponent(UNBUNDLE)}`);

const core = new URL('../src/core/', pathToFileURL(process.argv[1] as string));
// Before release 0.7.0, the module and its export had other names.
const [file, name] = existsSync(new URL('maintenance-timing.js', core))
  ? ['maintenance-timing.js', 'DEFAULT_TIMING']
  : ['tempo.js', 'DEFAULT_TEMPO'];
const exported = (await import(new URL(file, core).href)) as Record<string, MaintenanceTiming>;
Object.assign(exported[name] as MaintenanceTiming, {
  horizonEveryMs: 2_000,
  horizonLagMs: 3_000,
} satisfies Partial<MaintenanceTiming>);
