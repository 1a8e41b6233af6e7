import { systemClock, type Clock } from './clock.js';
import type { Log } from './log.js';
import { systemRandom, type Random } from './random.js';
import { systemTimers, type Timers } from './timers.js';

/**
 * The ports (interfaces to the outside world) that nearly every component needs. They are injected,
 * so that the simulation can give each node its own.
 */
export interface SystemPorts {
  readonly clock: Clock;
  readonly timers: Timers;
  readonly random: Random;
  readonly log: Log;
}

/** The real clock, timers and randomness. The caller must add a log. */
export const systemPorts = { clock: systemClock, timers: systemTimers, random: systemRandom };
