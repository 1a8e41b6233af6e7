import { Trace } from './trace.js';

/**
 * The real time after which a run in a test counts as hanging. A run never yields to the event
 * loop, so the test's own timeout cannot end it. Runs from the command line may have any length.
 */
const HANG_TIMEOUT_MS = process.env['VITEST'] === undefined ? Infinity : 600_000;
const EVENTS_PER_HANG_CHECK = 65_536;

/** The owner of events. They fire only while it is alive, and wait while it is paused. */
export interface Owner {
  readonly alive: boolean;
  readonly paused: boolean;
  /** Takes an event that fell due while it was paused. */
  defer(event: SimEvent): void;
  /** Called before each of its events. If the owner dies here, the event does not fire. */
  countDown(): void;
}

/** An action that is scheduled in virtual time. To cancel it, set `action` to undefined. */
export interface SimEvent {
  readonly atMs: number;
  readonly order: number;
  readonly owner: Owner | undefined;
  action: (() => void) | undefined;
}

/**
 * Virtual time. Events fire in the order of their times, and ties in the order of scheduling. All
 * promises that can settle do so between two events, which makes a run deterministic.
 */
export class Kernel {
  readonly trace: Trace;
  #nowMs = 0;
  #order = 0;
  #fired = 0;
  #heap: SimEvent[] = [];
  /** Events that are due now, in order. Most events are, and a queue is cheaper than the heap. */
  #ready: SimEvent[] = [];
  #readyAt = 0;
  #failure: unknown;
  #failed = false;

  constructor(trace = new Trace()) {
    this.trace = trace;
  }

  /** Milliseconds since the start of the run. */
  get nowMs(): number {
    return this.#nowMs;
  }

  /** How many events have fired. */
  get fired(): number {
    return this.#fired;
  }

  /** Returns an increasing sequence number, which orders things that happen at the same time. */
  nextOrder(): number {
    return this.#order++;
  }

  schedule(delayMs: number, owner: Owner | undefined, action: () => void): SimEvent {
    if (!(delayMs > 0)) {
      const event = { atMs: this.#nowMs, order: this.#order++, owner, action };
      this.#ready.push(event);
      return event;
    }
    const event = { atMs: this.#nowMs + delayMs, order: this.#order++, owner, action };
    this.#push(event);
    return event;
  }

  /**
   * Resolves after `delayMs`. For code outside all processes, such as the fault injector, because
   * no pause or crash affects it.
   */
  sleep(delayMs: number): Promise<void> {
    return new Promise((resolve) => {
      this.schedule(delayMs, undefined, resolve);
    });
  }

  /**
   * Advances time until `scenario` ends, and returns its result. Also rejects if an event throws,
   * or if no event is left.
   */
  async run<T>(scenario: () => Promise<T>): Promise<T> {
    let ended = false;
    const result = scenario().finally(() => {
      ended = true;
    });
    result.catch(() => {});
    await this.fireUntil(() => ended);
    if (!ended)
      throw new Error('nothing is left that could happen, and the scenario has not ended');
    return await result;
  }

  /**
   * Fires events until `isDone` or until none is left. Rejects if an event throws, or the run
   * hangs.
   */
  async fireUntil(isDone: () => boolean): Promise<void> {
    const deadlineMs = performance.now() + HANG_TIMEOUT_MS;
    const isHanging = () =>
      this.#fired % EVENTS_PER_HANG_CHECK === 0 && performance.now() > deadlineMs;
    await new Promise<void>((resolve, reject) => {
      // A tick that is requested from a microtask runs only when no microtask is left. So all
      // promises settle before the next event fires.
      const resolved = Promise.resolve();
      const hop = () => void resolved.then(later);
      const later = () => process.nextTick(step);
      const step = () => {
        if (isDone() || this.#failed || !this.#fire()) resolve();
        else if (isHanging()) reject(new Error(`the run hangs, at ${this.#nowMs} virtual ms`));
        else hop();
      };
      hop();
    });
    if (this.#failed) throw this.#failure;
  }

  /** Fires the next event; false when there is none. */
  #fire(): boolean {
    for (;;) {
      const event = this.#take();
      if (event === undefined) return false;
      const { action, owner } = event;
      if (action === undefined || isDead(owner)) continue;
      this.#nowMs = event.atMs > this.#nowMs ? event.atMs : this.#nowMs;
      if (owner?.paused === true) {
        owner.defer(event);
        continue;
      }
      owner?.countDown();
      if (isDead(owner)) continue;
      event.action = undefined;
      this.#fired++;
      try {
        action();
      } catch (error) {
        this.#failure = error;
        this.#failed = true;
      }
      return true;
    }
  }

  #take(): SimEvent | undefined {
    const ready = this.#ready[this.#readyAt];
    const top = this.#heap[0];
    if (
      ready !== undefined &&
      (top === undefined || top.atMs > ready.atMs || top.order > ready.order)
    ) {
      this.#readyAt++;
      if (this.#readyAt === this.#ready.length) {
        this.#ready.length = 0;
        this.#readyAt = 0;
      }
      return ready;
    }
    return this.#pop();
  }

  #push(event: SimEvent): void {
    const heap = this.#heap;
    let at = heap.length;
    while (at > 0) {
      const parentAt = (at - 1) >> 1;
      const parent = heap[parentAt] as SimEvent;
      if (!before(event, parent)) break;
      heap[at] = parent;
      at = parentAt;
    }
    heap[at] = event;
  }

  #pop(): SimEvent | undefined {
    const heap = this.#heap;
    const top = heap[0];
    const last = heap.pop();
    if (last === undefined || heap.length === 0) return top;
    let at = 0;
    for (;;) {
      let childAt = 2 * at + 1;
      if (childAt >= heap.length) break;
      let child = heap[childAt] as SimEvent;
      const right = heap[childAt + 1];
      if (right !== undefined && before(right, child)) {
        child = right;
        childAt++;
      }
      if (before(last, child)) break;
      heap[at] = child;
      at = childAt;
    }
    heap[at] = last;
    return top;
  }
}

function isDead(owner: Owner | undefined): boolean {
  return owner?.alive === false;
}

function before(a: SimEvent, b: SimEvent): boolean {
  return a.atMs < b.atMs || (a.atMs === b.atMs && a.order < b.order);
}
