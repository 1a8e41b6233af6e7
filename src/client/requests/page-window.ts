import { AimdWindow } from '../../core/load/aimd-window.js';
import { OldestFirstQueue } from '../../core/load/oldest-first-queue.js';
import { WORK_SLICE_MS } from '../../core/load/round-trip-scale.js';
import { SCAN_QUEUE_COST } from '../../core/load/tuning.js';
import { Window, type WindowTicket } from '../../core/load/window.js';
import type { Connection } from '../connection/connection.js';
import { REQUEST_WINDOW } from '../connection/tuning.js';

/**
 * Limits the scan pages that one connection has in flight. A replica rejects the pages that do not
 * fit into its scan queue. Without this limit, most pages of a burst would be rejected, and would
 * then wait for the retry budget.
 *
 * The window starts at the size of one replica's queue. That is too small if pages spend their time
 * on the network or on several replicas. So there are two phases:
 *
 * 1. Until a node rejects a page, waiting pages are also sent beyond the window, one queue's worth
 *    every `WORK_SLICE_MS`.
 * 2. After a rejection, only the window decides. It grows while pages wait, and halves after each
 *    rejection.
 */
export class PageWindow {
  /** The adaptive size of the window: it starts at one replica's queue, and has an upper bound. */
  readonly #limit = new AimdWindow(SCAN_QUEUE_COST, REQUEST_WINDOW.calls * SCAN_QUEUE_COST);
  /**
   * The size that `#window` enforces, which `leave` updates from `#limit`. Here, `bytes` are not
   * bytes but a page's cost in a replica's queue: its limit on records, plus a fixed amount.
   */
  readonly #size = { calls: REQUEST_WINDOW.calls, bytes: SCAN_QUEUE_COST };
  readonly #window = new Window(this.#size, OldestFirstQueue);
  /** Whether a node has rejected a page since the last time that no page was waiting. */
  #hasRejection = false;
  #isPacing = false;

  constructor(private readonly connection: Connection) {}

  get waiting(): number {
    return this.#window.waiting;
  }

  enter(page: WindowTicket, nowMs: number): void {
    if (this.waiting === 0) this.#hasRejection = false;
    this.#window.enter(page, nowMs);
    this.#paceWaitingPages();
  }

  leave(page: WindowTicket, nowMs: number): void {
    this.#size.bytes = this.#limit.size;
    this.#window.leave(page, nowMs);
  }

  onServed(page: WindowTicket): void {
    if (this.waiting > 0 && this.#hasFreePermit) this.#limit.grow(page.bytes);
  }

  onRejected(sentAtMs: number, nowMs: number): void {
    this.#hasRejection = true;
    this.#limit.shrink(sentAtMs, nowMs);
  }

  get #hasFreePermit(): boolean {
    return this.#window.running < this.#size.calls;
  }

  /** Runs the first phase: periodically sends waiting pages, even though the window is full. */
  #paceWaitingPages(): void {
    if (this.#isPacing || this.#hasRejection || this.waiting === 0) return;
    this.#isPacing = true;
    this.connection.timers.after(WORK_SLICE_MS, () => {
      const nowMs = this.connection.nowMs();
      for (let cost = 0; cost < SCAN_QUEUE_COST && this.#hasFreePermit && !this.#hasRejection;)
        // Infinity ends the loop when no page is waiting.
        cost += this.#window.admitFirst(nowMs)?.bytes ?? Infinity;
      this.#isPacing = false;
      this.#paceWaitingPages();
    });
  }
}
