import type { PartitionSet } from '../../core/cluster/partition-set.js';
import type { Peer } from '../../io/messages/peer.js';
import {
  runExchange,
  type ExchangeOptions,
  type ExchangePorts,
  type ExchangeResult,
} from './exchange.js';

export interface ExchangeQueueOptions extends ExchangePorts {
  /**
   * Marks this node as busy, so that it declines other nodes' comparisons until the returned
   * function is called.
   */
  readonly markBusy: () => () => void;
}

/**
 * A first-in, first-out queue that lets a node run one exchange (a comparison and repair between
 * two replicas) at a time. Anti-entropy, tombstone GC and `kvctl verify` share it.
 */
export class ExchangeQueue {
  /** Resolves when the most recently queued comparison has ended. */
  #tail: Promise<unknown> = Promise.resolve();
  #current: AbortController | undefined;
  #stopped = false;

  constructor(private readonly options: ExchangeQueueOptions) {}

  /** Queues an exchange with `peer`. Time spent in the queue counts against its deadline. */
  exchange(
    peer: Peer,
    partitions: PartitionSet,
    options: ExchangeOptions,
  ): Promise<ExchangeResult> {
    return this.enqueue(
      (ports, signal) => runExchange(ports, peer, partitions, { ...options, signal }),
      options.signal,
    );
  }

  /**
   * Runs `compare`, which is an exchange or another comparison of replicas, after all earlier ones
   * have ended. Both `signal` and {@link stop} abort it.
   */
  enqueue<T>(
    compare: (ports: ExchangePorts, signal: AbortSignal) => Promise<T>,
    signal?: AbortSignal,
  ): Promise<T> {
    const result = this.#run(this.#tail, compare, signal);
    this.#tail = result.catch(() => {});
    return result;
  }

  /** Aborts the current comparison and all waiting ones. Resolves when they have ended. */
  async stop(): Promise<void> {
    this.#stopped = true;
    this.#current?.abort();
    await this.#tail;
  }

  async #run<T>(
    previous: Promise<unknown>,
    compare: (ports: ExchangePorts, signal: AbortSignal) => Promise<T>,
    signal: AbortSignal | undefined,
  ): Promise<T> {
    // Wait until the previous comparison in the queue has ended.
    await previous;
    const current = new AbortController();
    const onAbort = (): void => current.abort();
    this.#current = current;
    signal?.addEventListener('abort', onAbort);
    if (this.#stopped || signal?.aborted === true) onAbort();
    const clearBusy = this.options.markBusy();
    try {
      return await compare(this.options, current.signal);
    } finally {
      clearBusy();
      signal?.removeEventListener('abort', onAbort);
    }
  }
}
