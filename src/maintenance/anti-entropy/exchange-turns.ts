import type { PartitionSet } from '../../core/cluster/partition-set.js';
import type { Peer } from '../../io/messages/peer.js';
import {
  exchange,
  type ExchangeOptions,
  type ExchangePorts,
  type ExchangeResult,
} from './exchange.js';

export interface ExchangeTurnsOptions extends ExchangePorts {
  /** Marks this node as busy for other comparisons, until the returned function is called. */
  readonly begin: () => () => void;
}

/** Runs the comparisons that this node starts one at a time, first come, first served. */
export class ExchangeTurns {
  #last: Promise<unknown> = Promise.resolve();
  #current: AbortController | undefined;
  #stopped = false;

  constructor(private readonly options: ExchangeTurnsOptions) {}

  /** Runs {@link exchange} when its turn comes. Waiting counts against its deadline. */
  exchange(
    peer: Peer,
    partitions: PartitionSet,
    options: ExchangeOptions,
  ): Promise<ExchangeResult> {
    return this.take(
      (ports, signal) => exchange(ports, peer, partitions, { ...options, signal }),
      options.signal,
    );
  }

  /** Runs `compare` when its turn comes. Both `signal` and {@link stop} abort it. */
  take<T>(
    compare: (ports: ExchangePorts, signal: AbortSignal) => Promise<T>,
    signal?: AbortSignal,
  ): Promise<T> {
    const turn = this.#run(this.#last, compare, signal);
    this.#last = turn.catch(() => {});
    return turn;
  }

  /** Aborts the current comparison and all waiting ones. Resolves when they have ended. */
  async stop(): Promise<void> {
    this.#stopped = true;
    this.#current?.abort();
    await this.#last;
  }

  async #run<T>(
    before: Promise<unknown>,
    compare: (ports: ExchangePorts, signal: AbortSignal) => Promise<T>,
    signal: AbortSignal | undefined,
  ): Promise<T> {
    await before;
    const current = new AbortController();
    const onAbort = (): void => current.abort();
    this.#current = current;
    signal?.addEventListener('abort', onAbort);
    if (this.#stopped || signal?.aborted === true) onAbort();
    const end = this.options.begin();
    try {
      return await compare(this.options, current.signal);
    } finally {
      end();
      signal?.removeEventListener('abort', onAbort);
    }
  }
}
