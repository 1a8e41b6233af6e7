import type { Clock } from '../../../src/io/ports/clock.js';
import type { Timers } from '../../../src/io/ports/timers.js';
import type { Kernel, Owner, SimEvent } from './kernel.js';
import type { Stream } from './seed.js';

/** The wall time at which every run begins, apart from skew: 2023-11-14. */
export const START_WALL_MS = 1_700_000_000_000;

/** The clock of one machine. It outlives the processes that run there. */
export class MachineClock implements Clock {
  readonly #kernel: Kernel;
  #rate: number;
  /** The readings of the wall clock and the monotonic clock at the virtual time `#sinceMs`. */
  #wallBaseMs: number;
  #monotonicBaseMs: number;
  #sinceMs = 0;
  #worstErrorMs = 0;
  #setBackToMs = Number.POSITIVE_INFINITY;

  /**
   * `originMs` is the first reading of the monotonic clock. It differs between machines, so that
   * code which compares their readings fails.
   */
  constructor(kernel: Kernel, originMs: number, skewMs = 0, rate = 1) {
    this.#kernel = kernel;
    this.#rate = rate;
    this.#wallBaseMs = START_WALL_MS + skewMs;
    this.#monotonicBaseMs = originMs;
    this.#noteError();
  }

  wallMs(): number {
    return Math.floor(this.#wallBaseMs + (this.#kernel.nowMs - this.#sinceMs) * this.#rate);
  }

  monotonicMs(): number {
    return this.#monotonicBaseMs + (this.#kernel.nowMs - this.#sinceMs) * this.#rate;
  }

  /** How far the wall clock is ahead of true time. */
  get skewMs(): number {
    return this.wallMs() - (START_WALL_MS + this.#kernel.nowMs);
  }

  /** The furthest that the wall clock has been from true time so far, either way. */
  get worstErrorMs(): number {
    this.#noteError();
    return this.#worstErrorMs;
  }

  /** Sets the wall clock to `skewMs` ahead of true time. The monotonic clock does not move. */
  setSkew(skewMs: number): void {
    this.#rebase();
    const wallMs = START_WALL_MS + this.#kernel.nowMs + skewMs;
    if (wallMs < this.#wallBaseMs) this.#setBackToMs = Math.min(this.#setBackToMs, wallMs);
    this.#wallBaseMs = wallMs;
    this.#noteError();
  }

  /** The earliest time to which the wall clock was set back since the last call, or infinity. */
  takeSetBackToMs(): number {
    const setBackToMs = this.#setBackToMs;
    this.#setBackToMs = Number.POSITIVE_INFINITY;
    return setBackToMs;
  }

  /** Moves both clocks forward, as if the machine had been idle for that long. */
  skip(durationMs: number): void {
    this.#wallBaseMs += durationMs;
    this.#monotonicBaseMs += durationMs;
    this.#noteError();
  }

  /** From now on both clocks run `rate` times as fast as true time. */
  setRate(rate: number): void {
    this.#rebase();
    this.#rate = rate;
  }

  get rate(): number {
    return this.#rate;
  }

  /** The error is linear between two adjustments, so it is enough to sample it at each one. */
  #noteError(): void {
    this.#worstErrorMs = Math.max(this.#worstErrorMs, Math.abs(this.skewMs));
  }

  #rebase(): void {
    this.#noteError();
    const passedMs = (this.#kernel.nowMs - this.#sinceMs) * this.#rate;
    this.#wallBaseMs += passedMs;
    this.#monotonicBaseMs += passedMs;
    this.#sinceMs = this.#kernel.nowMs;
  }
}

/**
 * A process, from its start to its death. Only while it is alive do its timers fire, its messages
 * arrive and its disk answer. A restarted node is a new process on the same machine.
 */
export class SimProcess implements Owner {
  readonly kernel: Kernel;
  /** `n1`, `c3`. All processes of one machine have the same name. */
  readonly name: string;
  /** The index of the machine in the network. */
  readonly host: number;
  readonly clock: MachineClock;
  readonly random: Stream;
  readonly timers: Timers;
  #alive = true;
  #paused = false;
  #deferred: SimEvent[] = [];
  readonly #onDeath: (() => void)[] = [];
  #eventsLeft = 0;
  #onCountedDown: () => void = () => {};
  /** Whether its undelivered messages are lost when it dies, as in a power failure. */
  lostInFlight = false;

  constructor(kernel: Kernel, name: string, host: number, clock: MachineClock, random: Stream) {
    this.kernel = kernel;
    this.name = name;
    this.host = host;
    this.clock = clock;
    this.random = random;
    this.timers = this.#createTimers();
  }

  get alive(): boolean {
    return this.#alive;
  }

  get paused(): boolean {
    return this.#paused;
  }

  /** Calls `action` after `delayMs`, if the process still lives then. */
  post(delayMs: number, action: () => void): SimEvent {
    return this.kernel.schedule(delayMs, this, action);
  }

  defer(event: SimEvent): void {
    this.#deferred.push(event);
  }

  /** Ends the process at once. None of its pending events fire. */
  kill(lostInFlight: boolean): void {
    if (!this.#alive) return;
    this.#alive = false;
    this.#paused = false;
    this.#deferred = [];
    this.lostInFlight = lostInFlight;
    for (const action of this.#onDeath) action();
  }

  onDeath(action: () => void): void {
    this.#onDeath.push(action);
  }

  /** Runs `action` just before the `events`-th event from now. So a crash can hit any await. */
  afterEvents(events: number, action: () => void): void {
    this.#eventsLeft = events;
    this.#onCountedDown = action;
  }

  countDown(): void {
    if (this.#eventsLeft > 0 && --this.#eventsLeft === 0) this.#onCountedDown();
  }

  pause(): void {
    if (this.#alive) this.#paused = true;
  }

  /** Fires the events that became due during the pause, in their original order. */
  resume(): void {
    if (!this.#paused) return;
    this.#paused = false;
    const missed = this.#deferred;
    this.#deferred = [];
    for (const event of missed) {
      this.post(0, () => {
        const { action } = event;
        event.action = undefined;
        action?.();
      });
    }
  }

  /** Adds a line to the readable trace. */
  say(what: string): void {
    this.kernel.trace.say(this.kernel.nowMs, this.name, what);
  }

  #createTimers(): Timers {
    // Round to whole milliseconds, like real timers, so that timers often fire together.
    const waitMs = (delayMs: number) => Math.max(1, Math.ceil(delayMs)) / this.clock.rate;
    return {
      after: (delayMs, action) => {
        const event = this.post(waitMs(delayMs), action);
        return () => {
          event.action = undefined;
        };
      },
      every: (intervalMs, action) => {
        const tick = () => {
          event = this.post(waitMs(intervalMs), tick);
          action();
        };
        let event = this.post(waitMs(intervalMs), tick);
        return () => {
          event.action = undefined;
        };
      },
      afterCallback: (action) => {
        this.post(0, action);
      },
      turn: (action) => {
        this.post(0, action);
      },
    };
  }
}
