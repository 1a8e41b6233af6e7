import { OldestFirstQueue } from '../../core/load/oldest-first-queue.js';
import { COMMIT_WINDOW } from '../../core/load/tuning.js';
import { Window } from '../../core/load/window.js';
import { type Connection, perConnection } from '../connection/connection.js';
import { Hedging } from './hedging.js';
import { Backlog } from './ordering/backlog.js';
import { KeyOrder } from './ordering/key-order.js';
import { RecentWrites } from './ordering/own-writes.js';
import { PageWindow } from './page-window.js';
import { RequestLimits } from './request-limits.js';
import { RequestWindow } from './request-window.js';

/** What the requests of one connection share. */
export class RequestState {
  readonly hedging: Hedging;
  readonly window: RequestWindow;
  readonly pages: PageWindow;
  /**
   * Limits the transaction commits in flight. A commit costs as much as thirty puts, so a full
   * request window of commits would not finish within their timeouts.
   */
  readonly commits = new Window(COMMIT_WINDOW, OldestFirstQueue);
  /** Makes the calls for one key take effect in the order in which they were made. */
  readonly order = new KeyOrder();
  /** The operations of batches that have not been started yet. */
  readonly backlog = new Backlog();
  /** The versions of the connection's latest writes, for read-your-writes. */
  readonly recentWrites = new RecentWrites();
  readonly #callLimits = new RequestLimits();
  readonly #leaseLimits = new RequestLimits();

  constructor(connection: Connection) {
    this.hedging = new Hedging(connection);
    this.window = new RequestWindow(connection);
    this.pages = new PageWindow(connection);
    connection.requests = this.window;
    connection.onReplaced.add(() => this.recentWrites.clear());
  }

  /** Whether none of the application's requests, pages and commits is waiting for a permit. */
  get hasRoom(): boolean {
    return this.#callLimits.permits.waiting + this.pages.waiting + this.commits.waiting === 0;
  }

  /**
   * Requests that renew or end a lease have limits of their own, so that load cannot delay them.
   */
  limitsOf(keepsLease: boolean): RequestLimits {
    return keepsLease ? this.#leaseLimits : this.#callLimits;
  }
}

export const getRequestState = perConnection((connection) => new RequestState(connection));
