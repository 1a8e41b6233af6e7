import type { CancelTimer, Timers } from '../../io/ports/timers.js';
import type { ConnectionLimits } from './connection-limits.js';

/** A connection that has not proved an identity. */
export interface Stranger {
  /** The remote IP address. */
  readonly address: string;
  /** Called before `close` if it must make room for another. */
  sayNoRoom?(): void;
  close(why: string): void;
}

/** Handshakes are begun in portions, so that requests are served in between. */
const PORTION_MS = 100;

/** Bounds the sockets, the time and the CPU that strangers can take from a node. */
export class Strangers {
  /** Oldest first, each with the timer of its deadline. */
  readonly #places = new Map<Stranger, CancelTimer>();
  /**
   * Handshakes that are never closed to make room. Without them, a flood of new connections would
   * evict every handshake before it ends. They are few, so that stalled ones cannot take all
   * places.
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

  /** Starts the deadline of a new stranger. If a limit is exceeded, closes one stranger. */
  add(stranger: Stranger): void {
    const { strangers, strangersPerAddress, proveWithinMs } = this.limits;
    const cancelDeadline = this.timers.after(proveWithinMs, () =>
      this.#close(stranger, `it proved no identity within ${proveWithinMs} ms`),
    );
    this.#places.set(stranger, cancelDeadline);
    if (this.#count(stranger.address, 1) > strangersPerAddress) {
      this.#makeRoom(stranger, (address) => (address === stranger.address ? 1 : 0));
    } else if (this.#places.size > strangers) {
      // The address with most places gives one up, and those of nodes come last.
      this.#makeRoom(
        stranger,
        (address) => (this.#perAddress.get(address) ?? 0) + (this.isNode(address) ? 0 : strangers),
      );
    }
  }

  /** Calls `begin` when it is this stranger's turn for a handshake. */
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

  /** Closes the oldest stranger among those whose address has the highest rank. */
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
