import { RetryBudget } from '../../core/load/retry-budget.js';
import { compareVersions } from '../../core/records/version.js';
import { type Connection, perConnection } from '../connection/connection.js';
import { Hedging } from './hedging.js';
import { Backlog } from './ordering/backlog.js';
import { KeyOrder } from './ordering/key-order.js';
import { RecentWrites } from './ordering/own-writes.js';
import { RequestWindow } from './request-window.js';

/** What the requests of one connection share. */
export class RequestState {
  /** Limits retries and hedged requests to a fraction of all requests. */
  readonly budget = new RetryBudget();
  /** Decides when a slow request is also sent to a second node. */
  readonly hedging: Hedging;
  /** Limits the number of requests in flight, and enforces their deadlines. */
  readonly window: RequestWindow;
  /** Makes calls on the same key take effect in the order in which they were made. */
  readonly order = new KeyOrder();
  /** The batch items that have not started yet, which later calls must not overtake. */
  readonly backlog = new Backlog();
  /** The versions that this connection wrote last, for read-your-writes. */
  readonly recentWrites = new RecentWrites();

  constructor(connection: Connection) {
    this.hedging = new Hedging(connection, this.budget);
    this.window = new RequestWindow(connection);
    connection.onConnected.add(() => {
      // Requests made before the first handshake get new versions, in the order of their old ones.
      const early = this.window.all().sort((a, b) => compareVersions(a.version, b.version));
      for (const operation of early) operation.onConnected(connection.nowMs());
    });
    connection.onReplaced.add(() => {
      this.recentWrites.clear();
      for (const operation of this.window.all()) operation.onClusterReplaced();
    });
    connection.onClosed.add((message) => this.window.abortAll(message));
  }
}

export const getRequestState = perConnection((connection) => new RequestState(connection));
