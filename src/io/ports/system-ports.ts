import { systemClock, type Clock } from './clock.js';
import type { Log } from './log.js';
import { systemRandom, type Random } from './random.js';
import { systemTimers, type Timers } from './timers.js';

/** The ports that nearly every part needs. The simulation gives each node its own. */
export interface SystemPorts {
  readonly clock: Clock;
  readonly timers: Timers;
  readonly random: Random;
  readonly log: Log;
}

/** The ports of this machine, without a log. */
export const systemPorts = { clock: systemClock, timers: systemTimers, random: systemRandom };
