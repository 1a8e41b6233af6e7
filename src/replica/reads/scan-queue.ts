// Admission control for the range scans on a replica. range-scan.ts runs the read of each page
// through this queue.

import { PAGE_COST, SCAN_QUEUE_COST } from '../../core/load/tuning.js';
import type { Clock } from '../../io/ports/clock.js';
import type { Timers } from '../../io/ports/timers.js';
import type { ReplicaFailure, ScanResponse } from '../../io/messages/peer.js';
import { DEADLINE_PASSED, refused, STOPPING } from '../failure.js';

/** The maximum number of pages that are read concurrently. It leaves threads for point reads. */
const MAX_PAGES_IN_FLIGHT = 8;

const OVERLOADED = refused('OVERLOADED', 'too many scans are waiting for the disk of this replica');

/** Reads one page. It rejects only if there is a bug. */
export type PageWork = () => Promise<ScanResponse>;

interface QueuedPage {
  readonly cost: number;
  readonly deadlineMs: number;
  readonly work: PageWork;
  readonly resolve: (response: Promise<ScanResponse> | ReplicaFailure) => void;
}

/**
 * A FIFO queue of pages. A burst is served after a short delay. Under sustained overload, new pages
 * are rejected at once, before any work is done for them.
 */
export class ScanQueue {
  // These are not Sets. V8 replaces a Set's hash table as entries come and go, and each old table
  // points to its successor. An old table in the garbage collector's old generation would keep all
  // later tables alive, with their pages, until a full collection.
  readonly #waiting: QueuedPage[] = [];
  readonly #inFlight: Promise<unknown>[] = [];
  #waitingCost = 0;
  #isStopped = false;

  constructor(
    private readonly clock: Clock,
    private readonly timers: Timers,
    /** How many pages fit in memory. */
    private readonly maxPages: () => number = () => Infinity,
  ) {}

  get #hasRoom(): boolean {
    return this.#inFlight.length < Math.min(MAX_PAGES_IN_FLIGHT, this.maxPages());
  }

  /**
   * Runs `work`, which reads a page of up to `limit` records, when it reaches the front of the
   * queue. Responds with OVERLOADED if the queue is full, with TIMED_OUT if the deadline (on the
   * monotonic clock) passes while it waits, and with UNAVAILABLE after {@link stop}.
   */
  run(limit: number, deadlineMs: number, work: PageWork): Promise<ScanResponse> | ReplicaFailure {
    if (this.#isStopped) return STOPPING;
    if (this.#hasRoom && this.#waiting.length === 0) return this.#startPage(work);
    // The queue is limited by cost, in records: a page's limit, plus a fixed overhead per page.
    const cost = limit + PAGE_COST;
    if (this.#waitingCost + cost > SCAN_QUEUE_COST) return OVERLOADED;
    this.#waitingCost += cost;
    return new Promise((resolve) => {
      this.#waiting.push({ cost, deadlineMs, work, resolve });
    });
  }

  /** Rejects the queued pages, and resolves when those in flight have finished. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    for (const { resolve } of this.#waiting.splice(0)) resolve(STOPPING);
    await Promise.allSettled(this.#inFlight);
  }

  async #startPage(work: PageWork): Promise<ScanResponse> {
    const page = work();
    this.#inFlight.push(page);
    try {
      return await page;
    } finally {
      void this.#inFlight.splice(this.#inFlight.indexOf(page), 1);
      // Continue in another event loop turn. Otherwise, pages served from memory would run back to
      // back and starve everything else.
      if (this.#waiting.length > 0) this.timers.turn(() => this.#startWaitingPages());
    }
  }

  /** Starts waiting pages, oldest first, and refuses those whose deadline has passed. */
  #startWaitingPages(): void {
    while (this.#waiting.length > 0 && this.#hasRoom) {
      const queued = this.#waiting.shift() as QueuedPage;
      this.#waitingCost -= queued.cost;
      const isLate = this.clock.monotonicMs() >= queued.deadlineMs;
      queued.resolve(isLate ? DEADLINE_PASSED : this.#startPage(queued.work));
    }
  }
}
