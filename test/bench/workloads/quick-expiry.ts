// Preloaded into a node of this build or another one, so that it removes expired keys after seconds
// rather than minutes.

import { pathToFileURL } from 'node:url';
import type * as Timing from '../../../src/core/maintenance-timing.js';

const url = new URL('../src/core/maintenance-timing.js', pathToFileURL(process.argv[1] as string));
const { DEFAULT_TIMING } = (await import(url.href)) as typeof Timing;
Object.assign(DEFAULT_TIMING, {
  horizonEveryMs: 2_000,
  horizonLagMs: 3_000,
} satisfies Partial<Timing.MaintenanceTiming>);
