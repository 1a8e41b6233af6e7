import { RetryBudget } from '../../core/load/retry-budget.js';
import { type Connection, perConnection } from '../connection/connection.js';
import { Hedging } from './hedging.js';
import { Backlog } from './ordering/backlog.js';
import { KeyOrder } from './ordering/key-order.js';
import { RecentWrites } from './ordering/own-writes.js';
import { RequestWindow } from './request-window.js';

/** What the requests of one connection share. */
export class RequestState {
  readonly budget = new RetryBudget();
  readonly hedging: Hedging;
  readonly window: RequestWindow;
  readonly order = new KeyOrder();
  readonly backlog = new Backlog();
  readonly recentWrites = new RecentWrites();

  constructor(connection: Connection) {
    this.hedging = new Hedging(connection, this.budget);
    this.window = new RequestWindow(connection);
    connection.requests = this.window;
    connection.onReplaced.add(() => this.recentWrites.clear());
  }
}

export const getRequestState = perConnection((connection) => new RequestState(connection));
