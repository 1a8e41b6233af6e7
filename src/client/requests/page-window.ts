import { AimdWindow } from '../../core/load/aimd-window.js';
import { OldestFirstQueue } from '../../core/load/oldest-first-queue.js';
import { WORK_SLICE_MS } from '../../core/load/round-trip-scale.js';
import { SCAN_QUEUE_COST } from '../../core/load/tuning.js';
import { Window, type WindowTicket } from '../../core/load/window.js';
import type { Connection } from '../connection/connection.js';
import { REQUEST_WINDOW } from '../connection/tuning.js';

/**
 * Limits the pages of scans that one connection has in flight. A replica rejects the pages that its
 * queue has no room for, and a burst would then wait for the retry budget.
 *
 * The window starts at the size of one replica's queue. But a page that takes long may be in transit
 * or behind other requests, and so in no such queue. Therefore waiting pages are also sent, one
 * queue's worth at a time, until a node rejects one. From then on, only the window decides: it grows
 * while pages wait, and halves after a rejection.
 */
export class PageWindow {
  readonly #limit = new AimdWindow(SCAN_QUEUE_COST, REQUEST_WINDOW.calls * SCAN_QUEUE_COST);
  /** The `bytes` of a page are its cost in a replica's queue. */
  readonly #size = { calls: REQUEST_WINDOW.calls, bytes: SCAN_QUEUE_COST };
  readonly #window = new Window(this.#size, OldestFirstQueue);
  /** Whether a node has rejected a page since the queue was last empty. */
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
    if (this.waiting > 0 && this.#hasSlot) this.#limit.grow(page.bytes);
  }

  onRejected(sentAtMs: number, nowMs: number): void {
    this.#hasRejection = true;
    this.#limit.shrink(sentAtMs, nowMs);
  }

  get #hasSlot(): boolean {
    return this.#window.running < this.#size.calls;
  }

  #paceWaitingPages(): void {
    if (this.#isPacing || this.#hasRejection || this.waiting === 0) return;
    this.#isPacing = true;
    this.connection.timers.after(WORK_SLICE_MS, () => {
      const nowMs = this.connection.nowMs();
      for (let cost = 0; cost < SCAN_QUEUE_COST && this.#hasSlot && !this.#hasRejection;)
        cost += this.#window.admitFirst(nowMs)?.bytes ?? Infinity;
      this.#isPacing = false;
      this.#paceWaitingPages();
    });
  }
}
