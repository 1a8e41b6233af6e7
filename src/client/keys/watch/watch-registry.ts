// The state that all watches of one connection share: the limit on their number, their retry
// budget, and the state of each feeder.

import { KvError } from '../../../core/errors.js';
import { type Connection, perConnection } from '../../connection/connection.js';
import type { NodeState } from '../../connection/nodes/node-state.js';
import { FeederState } from './feeder-state.js';
import { RetryQueue } from './retry-queue.js';

/**
 * A busy watch has its own call in flight, and a node accepts at most this many concurrent calls on
 * one channel.
 */
const MAX_WATCHES = 8_192;

class WatchRegistry {
  readonly retries: RetryQueue;
  readonly #open = new Set<object>();
  readonly #feeders = new WeakMap<NodeState, FeederState>();

  constructor(private readonly connection: Connection) {
    this.retries = new RetryQueue(connection.timers);
  }

  /** Registers a watch. Throws OVERLOADED if the connection has reached its limit. */
  add(watch: object): void {
    if (this.#open.size >= MAX_WATCHES) {
      throw new KvError(
        'OVERLOADED',
        `This connection has ${MAX_WATCHES} watches, which is the limit.`,
        {
          advice:
            'End watches that are no longer needed, watch a common prefix, or open another connection.',
        },
      );
    }
    this.#open.add(watch);
  }

  delete(watch: object): void {
    this.#open.delete(watch);
  }

  getFeederState(node: NodeState): FeederState {
    let feeder = this.#feeders.get(node);
    if (feeder === undefined)
      this.#feeders.set(node, (feeder = new FeederState(this.connection, node)));
    return feeder;
  }
}

export const getWatchRegistry = perConnection((connection) => new WatchRegistry(connection));
