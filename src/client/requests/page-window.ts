import { AimdWindow } from '../../core/load/aimd-window.js';
import { OldestFirstQueue } from '../../core/load/oldest-first-queue.js';
import { SCAN_QUEUE_COST } from '../../core/load/tuning.js';
import { Window, type WindowTicket } from '../../core/load/window.js';
import { REQUEST_WINDOW } from '../connection/tuning.js';

/**
 * Limits the pages of scans that one connection has in flight. A replica rejects the pages that its
 * queue has no room for, and a burst would then wait for the retry budget.
 *
 * The window starts at the size of one replica's queue. More pages fit if the nodes are many or far
 * away, so the window grows while pages wait, and halves when a node rejects one.
 */
export class PageWindow {
  readonly #limit = new AimdWindow(SCAN_QUEUE_COST, REQUEST_WINDOW.calls * SCAN_QUEUE_COST);
  /** The `bytes` of a page are its cost in a replica's queue. */
  readonly #size = { calls: REQUEST_WINDOW.calls, bytes: SCAN_QUEUE_COST };
  readonly #window = new Window(this.#size, OldestFirstQueue);

  get waiting(): number {
    return this.#window.waiting;
  }

  enter(page: WindowTicket, nowMs: number): void {
    this.#window.enter(page, nowMs);
  }

  leave(page: WindowTicket, nowMs: number): void {
    this.#size.bytes = this.#limit.size;
    this.#window.leave(page, nowMs);
  }

  onServed(page: WindowTicket): void {
    const { running, waiting } = this.#window;
    if (waiting > 0 && running < this.#size.calls) this.#limit.grow(page.bytes);
  }

  onRejected(sentAtMs: number, nowMs: number): void {
    this.#limit.shrink(sentAtMs, nowMs);
  }
}
