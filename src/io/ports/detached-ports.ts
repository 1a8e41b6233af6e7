import { AsyncResource } from 'node:async_hooks';
import { systemClock } from './clock.js';
import { systemRandom } from './random.js';
import type { SystemPorts } from './system-ports.js';
import { systemTimers } from './timers.js';

const moduleScope = new AsyncResource('Quorate', { requireManualDestroy: true });
const readWallMs = () => systemClock.wallMs();

/**
 * The real ports for the SDK. They read the wall clock and randomness outside the caller's async
 * context. Next.js fails a build if a page reads either before its first I/O, because it assumes
 * that the page shows the result. The SDK needs them to dial, back off and judge expiry.
 */
export const detachedPorts: Omit<SystemPorts, 'log'> = {
  clock: { ...systemClock, wallMs: () => moduleScope.runInAsyncScope(readWallMs) },
  timers: systemTimers,
  random: {
    fraction: () => moduleScope.runInAsyncScope(() => systemRandom.fraction()),
    bytes: (length) => moduleScope.runInAsyncScope(() => systemRandom.bytes(length)),
  },
};
