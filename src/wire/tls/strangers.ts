import type { CancelTimer, Timers } from '../../io/ports/timers.js';
import type { ConnectionLimits } from './connection-limits.js';

/** An incoming connection that has not authenticated yet. */
export interface Stranger {
  /** The remote IP address. */
  readonly address: string;
  /** Called before `close` if the connection is evicted because of a limit. */
  sayNoRoom?(): void;
  close(why: string): void;
}

/** Handshakes are started in batches, one per interval, so that requests are served in between. */
const PORTION_MS = 100;

/**
 * Limits the sockets, time and CPU that unauthenticated connections can take from a node. It gives
 * each a deadline, evicts one when there are too many, and rate-limits TLS handshakes.
 * `TlsListener` registers every new connection here until it is accepted or closed.
 */
export class Strangers {
  /** The connections, oldest first, each with the timer of its deadline. */
  readonly #places = new Map<Stranger, CancelTimer>();
  /**
   * Handshakes that are never evicted. Without them, a flood of new connections would evict every
   * handshake before it completes. They are few, so that stalled ones cannot use up the whole
   * limit.
   */
  readonly #spared = new Set<Stranger>();
  readonly #perAddress = new Map<string, number>();
  readonly #waiting = new Map<Stranger, () => void>();
  #begun = 0;
  #cancelPortion: CancelTimer | undefined;

  constructor(
    private readonly limits: ConnectionLimits,
    private readonly timers: Timers,
    private readonly isNode: (address: string) => boolean,
  ) {}

  /**
   * Registers a new connection and starts its deadline. If a limit is exceeded, evicts one
   * connection.
   */
  add(stranger: Stranger): void {
    const { strangers, strangersPerAddress, proveWithinMs } = this.limits;
    const cancelDeadline = this.timers.after(proveWithinMs, () =>
      this.#close(stranger, `it proved no identity within ${proveWithinMs} ms`),
    );
    this.#places.set(stranger, cancelDeadline);
    if (this.#count(stranger.address, 1) > strangersPerAddress) {
      this.#makeRoom(stranger, (address) => (address === stranger.address ? 1 : 0));
    } else if (this.#places.size > strangers) {
      // Evict from the address with the most connections. The addresses of known nodes rank last.
      this.#makeRoom(
        stranger,
        (address) => (this.#perAddress.get(address) ?? 0) + (this.isNode(address) ? 0 : strangers),
      );
    }
  }

  /** Calls `begin` when the rate limit allows this connection's handshake. */
  queue(stranger: Stranger, begin: () => void): void {
    if (!this.#places.has(stranger)) return;
    this.#waiting.set(stranger, begin);
    this.#beginSome();
  }

  remove(stranger: Stranger): void {
    const cancelDeadline = this.#places.get(stranger);
    if (cancelDeadline === undefined) return;
    cancelDeadline();
    this.#spared.delete(stranger);
    this.#places.delete(stranger);
    this.#waiting.delete(stranger);
    this.#count(stranger.address, -1);
  }

  stop(): void {
    this.#cancelPortion?.();
    for (const stranger of this.#places.keys()) this.#close(stranger, 'the node is stopping');
  }

  #beginSome(): void {
    for (const [stranger, begin] of this.#waiting) {
      if (this.#begun >= (this.limits.handshakesPerSecond * PORTION_MS) / 1_000) return;
      if (this.#begun++ === 0) {
        this.#cancelPortion = this.timers.after(PORTION_MS, () => {
          this.#begun = 0;
          this.#beginSome();
        });
      }
      if (this.#spared.size < this.limits.strangersPerAddress / 2) this.#spared.add(stranger);
      this.#waiting.delete(stranger);
      begin();
    }
  }

  /**
   * Closes the oldest connection among those whose address has the highest rank. If all have rank
   * 0, closes the newcomer.
   */
  #makeRoom(newcomer: Stranger, rankOf: (address: string) => number): void {
    let chosen = newcomer;
    let highest = 0;
    for (const stranger of this.#places.keys()) {
      const rank = this.#spared.has(stranger) ? 0 : rankOf(stranger.address);
      if (rank > highest) [chosen, highest] = [stranger, rank];
    }
    chosen.sayNoRoom?.();
    this.#close(chosen, 'too many connections have not proved an identity yet');
  }

  #close(stranger: Stranger, why: string): void {
    this.remove(stranger);
    stranger.close(why);
  }

  #count(address: string, change: number): number {
    const count = (this.#perAddress.get(address) ?? 0) + change;
    if (count === 0) this.#perAddress.delete(address);
    else this.#perAddress.set(address, count);
    return count;
  }
}
