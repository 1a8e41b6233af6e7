import { AsyncResource } from 'node:async_hooks';
import { systemClock } from './clock.js';
import { systemRandom } from './random.js';
import type { SystemPorts } from './system-ports.js';
import { systemTimers } from './timers.js';

const moduleScope = new AsyncResource('Quorate', { requireManualDestroy: true });
const readWallMs = () => systemClock.wallMs();

/**
 * The real ports for the SDK. Next.js fails a build if a page reads the wall clock or randomness
 * before its first I/O, because it assumes that the page shows the result. The SDK needs both to
 * connect, back off and judge expiry. So these ports read them outside the caller's async context,
 * where Next.js does not attribute the reads to a page.
 */
export const detachedPorts: Omit<SystemPorts, 'log'> = {
  clock: { ...systemClock, wallMs: () => moduleScope.runInAsyncScope(readWallMs) },
  timers: systemTimers,
  random: {
    fraction: () => moduleScope.runInAsyncScope(() => systemRandom.fraction()),
    bytes: (length) => moduleScope.runInAsyncScope(() => systemRandom.bytes(length)),
  },
};
