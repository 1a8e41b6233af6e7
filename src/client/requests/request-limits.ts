import { OldestFirstQueue } from '../../core/load/oldest-first-queue.js';
import { RetryBudget } from '../../core/load/retry-budget.js';
import { Window } from '../../core/load/window.js';
import { REQUEST_WINDOW } from '../connection/tuning.js';
import { HedgeThrottle } from './hedge-throttle.js';

/**
 * The limits that requests compete for. A connection has one set for the application's requests,
 * and another for the requests that keep its leases, so that load cannot delay a renewal.
 */
export class RequestLimits {
  /**
   * Limits the requests in flight. Grants its permits in the order in which the requests were made,
   * but first to gets that must read again.
   */
  readonly permits = new Window(REQUEST_WINDOW, OldestFirstQueue);
  readonly retries = new RetryBudget();
  readonly hedges = new HedgeThrottle(this.retries);
}
