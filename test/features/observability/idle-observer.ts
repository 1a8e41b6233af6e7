import { systemClock } from '../../../src/io/ports/clock.js';
import { silentLog } from '../../../src/io/ports/log.js';
import { systemRandom } from '../../../src/io/ports/random.js';
import { systemTimers } from '../../../src/io/ports/timers.js';
import { Observer, type ObserverOptions } from '../../../src/observe/observer.js';

/** An observer that is not started, and so needs no stop. */
export function idleObserver(options: Partial<ObserverOptions> = {}): Observer {
  const ports = { clock: systemClock, timers: systemTimers, random: systemRandom, log: silentLog };
  return new Observer({ nodeId: 'n1', release: 'test', ...ports, ...options });
}
