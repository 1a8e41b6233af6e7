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
  readonly budget = new RetryBudget();
  readonly hedging: Hedging;
  readonly window: RequestWindow;
  readonly order = new KeyOrder();
  readonly backlog = new Backlog();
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
