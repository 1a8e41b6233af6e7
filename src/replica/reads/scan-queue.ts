import type { Clock } from '../../io/ports/clock.js';
import type { Timers } from '../../io/ports/timers.js';
import type { ReplicaFailure, ScanAnswer } from '../../io/messages/peer.js';
import { LATE, refused, STOPPING } from '../failure.js';

/**
 * How many pages are read at once. LevelDB has four threads, and twice as many pages keep them
 * busy. With more, syncs would wait longer.
 */
const AT_ONCE = 8;

/** The fixed cost of a page, for its cursor and messages, counted in records. */
const PAGE_COST = 50;

/**
 * The most cost that may wait: about a third of a second of work, or 400 short scans. Beyond
 * that, pages would miss their deadlines.
 */
const MAX_WAITING_COST = 40_000;

const OVERLOADED = refused('OVERLOADED', 'too many scans wait for the disk of this replica');

/** Reads one page. Never rejects, except for a defect. */
export type PageWork = () => Promise<ScanAnswer>;

interface Waiting {
  readonly cost: number;
  readonly deadlineMs: number;
  readonly work: PageWork;
  readonly resolve: (answer: Promise<ScanAnswer> | ReplicaFailure) => void;
}

/**
 * Lets pages of scans wait for their turn, first come, first served. A burst is served a little
 * later. Under lasting overload, new pages are refused at once, before any work is done for them.
 */
export class ScanQueue {
  readonly #waiting = new Set<Waiting>();
  readonly #underWay = new Set<Promise<unknown>>();
  #waitingCost = 0;
  #isStopped = false;

  constructor(
    private readonly clock: Clock,
    private readonly timers: Timers,
  ) {}

  /**
   * Does the work of a page of up to `limit` records in its turn. Refuses with OVERLOADED when
   * too much waits, with TIMED_OUT when its deadline (on the monotonic clock) has passed by its
   * turn, and with UNAVAILABLE after {@link stop}.
   */
  run(limit: number, deadlineMs: number, work: PageWork): Promise<ScanAnswer> | ReplicaFailure {
    if (this.#isStopped) return STOPPING;
    if (this.#underWay.size < AT_ONCE && this.#waiting.size === 0) return this.#begin(work);
    const cost = limit + PAGE_COST;
    if (this.#waitingCost + cost > MAX_WAITING_COST) return OVERLOADED;
    this.#waitingCost += cost;
    return new Promise((resolve) => {
      this.#waiting.add({ cost, deadlineMs, work, resolve });
    });
  }

  /** Refuses waiting pages, and resolves when those in progress have ended. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    for (const { resolve } of this.#waiting) resolve(STOPPING);
    this.#waiting.clear();
    await Promise.allSettled(this.#underWay);
  }

  async #begin(work: PageWork): Promise<ScanAnswer> {
    const page = work();
    this.#underWay.add(page);
    try {
      return await page;
    } finally {
      this.#underWay.delete(page);
      // In another turn of the event loop: pages that come from memory would otherwise run one
      // after the other and keep everything else waiting.
      if (this.#waiting.size > 0) this.timers.turn(() => this.#next());
    }
  }

  /** Starts waiting pages, oldest first, and refuses those whose deadline has passed. */
  #next(): void {
    for (const one of this.#waiting) {
      if (this.#underWay.size >= AT_ONCE) return;
      this.#waiting.delete(one);
      this.#waitingCost -= one.cost;
      const isLate = this.clock.monotonicMs() >= one.deadlineMs;
      one.resolve(isLate ? LATE : this.#begin(one.work));
    }
  }
}
