import type { CancelTimer, Timers } from '../../io/ports/timers.js';
import type { ConnectionLimits } from './connection-limits.js';

/** An incoming connection that has not authenticated yet. */
export interface UnauthenticatedConnection {
  /** The remote IP address. */
  readonly address: string;
  /** Called before `close` if the connection is evicted because of a limit. */
  notifyOverloaded?(): void;
  close(reason: string): void;
}

/** Handshakes are started in batches, one per interval, so that requests are served in between. */
const HANDSHAKE_INTERVAL_MS = 100;

/**
 * Limits the sockets, time and CPU that unauthenticated connections can take from a node. It gives
 * each a deadline, evicts one when there are too many, and rate-limits TLS handshakes.
 * `TlsListener` registers every new connection here until it is accepted or closed.
 */
export class UnauthenticatedConnections {
  /** The connections, oldest first, each with the timer of its deadline. */
  readonly #connections = new Map<UnauthenticatedConnection, CancelTimer>();
  /**
   * Connections whose handshake has begun, and which are never evicted. Otherwise a flood of new
   * connections would evict every handshake before it completes. The set holds at most half the
   * per-address limit, so that stalled handshakes cannot use up that limit.
   */
  readonly #protected = new Set<UnauthenticatedConnection>();
  readonly #countByAddress = new Map<string, number>();
  /**
   * The connections that wait for the rate limit, each with the function that begins its handshake.
   */
  readonly #queuedHandshakes = new Map<UnauthenticatedConnection, () => void>();
  #startedInInterval = 0;
  #cancelInterval: CancelTimer | undefined;

  constructor(
    private readonly limits: ConnectionLimits,
    private readonly timers: Timers,
    private readonly isNodeAddress: (address: string) => boolean,
  ) {}

  /**
   * Registers a new connection and starts its deadline. If a limit is exceeded, evicts one
   * connection.
   */
  add(connection: UnauthenticatedConnection): void {
    const { unauthenticated, unauthenticatedPerAddress, authenticateWithinMs } = this.limits;
    const cancelDeadline = this.timers.after(authenticateWithinMs, () =>
      this.#close(connection, `it did not authenticate within ${authenticateWithinMs} ms`),
    );
    this.#connections.set(connection, cancelDeadline);
    const countFromAddress = this.#adjustCount(connection.address, 1);
    if (countFromAddress > unauthenticatedPerAddress) {
      // Evict from the same address: it gets rank 1, and all others get rank 0.
      this.#evictOne(connection, (address) => (address === connection.address ? 1 : 0));
    } else if (this.#connections.size > unauthenticated) {
      // Evict from the address with the most connections. Addresses that are not those of known
      // nodes get a bonus as large as the total limit, so that nodes are evicted last.
      this.#evictOne(
        connection,
        (address) =>
          (this.#countByAddress.get(address) ?? 0) +
          (this.isNodeAddress(address) ? 0 : unauthenticated),
      );
    }
  }

  /** Calls `begin` when the rate limit allows this connection's handshake. */
  queue(connection: UnauthenticatedConnection, begin: () => void): void {
    if (!this.#connections.has(connection)) return;
    this.#queuedHandshakes.set(connection, begin);
    this.#startHandshakes();
  }

  remove(connection: UnauthenticatedConnection): void {
    const cancelDeadline = this.#connections.get(connection);
    if (cancelDeadline === undefined) return;
    cancelDeadline();
    this.#protected.delete(connection);
    this.#connections.delete(connection);
    this.#queuedHandshakes.delete(connection);
    this.#adjustCount(connection.address, -1);
  }

  stop(): void {
    this.#cancelInterval?.();
    for (const connection of this.#connections.keys())
      this.#close(connection, 'the node is stopping');
  }

  #startHandshakes(): void {
    const maxPerInterval = (this.limits.handshakesPerSecond * HANDSHAKE_INTERVAL_MS) / 1_000;
    for (const [connection, begin] of this.#queuedHandshakes) {
      if (this.#startedInInterval >= maxPerInterval) return;
      this.#startedInInterval++;
      // The first handshake starts the interval.
      if (this.#startedInInterval === 1) {
        this.#cancelInterval = this.timers.after(HANDSHAKE_INTERVAL_MS, () => {
          this.#startedInInterval = 0;
          this.#startHandshakes();
        });
      }
      if (this.#protected.size < this.limits.unauthenticatedPerAddress / 2)
        this.#protected.add(connection);
      this.#queuedHandshakes.delete(connection);
      begin();
    }
  }

  /**
   * Closes the oldest unprotected connection among those whose address has the highest rank. A rank
   * of 0 exempts an address. If no connection qualifies, closes the newcomer.
   */
  #evictOne(newcomer: UnauthenticatedConnection, rankOf: (address: string) => number): void {
    let chosen = newcomer;
    let highestRank = 0;
    for (const connection of this.#connections.keys()) {
      const rank = this.#protected.has(connection) ? 0 : rankOf(connection.address);
      if (rank > highestRank) [chosen, highestRank] = [connection, rank];
    }
    chosen.notifyOverloaded?.();
    this.#close(chosen, 'too many connections have not authenticated yet');
  }

  #close(connection: UnauthenticatedConnection, reason: string): void {
    this.remove(connection);
    connection.close(reason);
  }

  /** Changes the number of connections from the address, and returns the new number. */
  #adjustCount(address: string, change: number): number {
    const count = (this.#countByAddress.get(address) ?? 0) + change;
    if (count === 0) this.#countByAddress.delete(address);
    else this.#countByAddress.set(address, count);
    return count;
  }
}
