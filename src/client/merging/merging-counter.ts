import { KvError } from '../../core/errors.js';
import { compareVersions, ZERO_VERSION, type Version } from '../../core/records/version.js';
import { counterCodec } from '../atomic/counter.js';
import type { Kv } from '../kv.js';
import { checkInteger } from '../requests/request-options.js';
import type { Connection } from '../connection.js';
import { ABANDONED_AFTER_MS, exact, readCounter } from './counter-total.js';
import { partlyDone, type PatternContext } from '../pattern-context.js';
import type { MergingCounter } from './merging-types.js';

/**
 * Beyond this many counters, a connection forgets its least recently used shard. It starts a new
 * one if needed.
 */
const MAX_SHARES = 10_000;
const sharesByConnection = new WeakMap<Connection, Map<string, Share>>();

/**
 * Implements `kv.mergingCounter`, a state-based CRDT counter (Shapiro et al. 2011). The store keeps
 * only the last of two writes to a key. Each connection therefore writes the sum of its own
 * additions to a key of its own, called a shard, and a read adds up all shards.
 */
export function mergingCounterOn(context: PatternContext): MergingCounter {
  const kv = context.kv.withCodec(counterCodec);
  return {
    async add(given) {
      const delta = given === undefined ? 1 : given;
      checkInteger('delta', delta, Number.MIN_SAFE_INTEGER, Number.MAX_SAFE_INTEGER);
      await shareOf(context, kv).add(delta);
    },
    get: () => readCounter(context),
  };
}

function shareOf({ connection, id }: PatternContext, kv: Kv<number>): Share {
  const shares = sharesByConnection.get(connection) ?? new Map<string, Share>();
  sharesByConnection.set(connection, shares);
  const share = shares.get(id) ?? new Share(kv, connection);
  shares.delete(id);
  shares.set(id, share);
  if (shares.size > MAX_SHARES) shares.delete(shares.keys().next().value as string);
  return share;
}

/**
 * One connection's shard of a counter. At most one write is in flight, and additions that arrive
 * meanwhile are combined into the next one.
 */
class Share {
  #key: string;
  #sum = 0;
  /** An upper bound on the versions of all writes to the key. */
  #highest = ZERO_VERSION;
  /** The sum of the additions that the next write will include. */
  #waiting = 0;
  /** The next write, until it starts. */
  #next: Promise<void> | undefined;
  /** Resolves when all writes scheduled so far have ended. */
  #idle: Promise<void> = Promise.resolve();

  constructor(
    private readonly kv: Kv<number>,
    private readonly connection: Connection,
  ) {
    this.#key = connection.randomId();
  }

  add(delta: number): Promise<void> {
    this.#waiting = exact(this.#waiting + delta);
    if (this.#next === undefined) {
      this.#next = this.#idle.then(() => this.#write());
      this.#idle = this.#next.catch(() => {});
    }
    return this.#next;
  }

  async #write(): Promise<void> {
    const delta = this.#waiting;
    this.#waiting = 0;
    this.#next = undefined;
    const idleMs = this.connection.wallMs() - this.#highest.wallMs;
    // Readers compact and delete idle shards, so an idle one must not be written again.
    if (idleMs > ABANDONED_AFTER_MS) this.#beginAnew();
    while (!(await this.#replace(exact(this.#sum + delta)))) this.#beginAnew();
  }

  #beginAnew(): void {
    this.#key = this.connection.randomId();
    this.#sum = 0;
    this.#highest = ZERO_VERSION;
  }

  /**
   * Stores the shard's new sum. Returns false if the write lost to an earlier one because the clock
   * was set back. The earlier sum then remains, and the caller needs a new key.
   */
  async #replace(sum: number): Promise<boolean> {
    try {
      return this.#wrote(sum, (await this.kv.put(this.#key, sum)).version);
    } catch (error) {
      if (!(error instanceof KvError) || error.outcome === 'none') throw error;
      // The outcome is unknown. Readers may have seen this sum, so later sums must include it.
      this.#wrote(sum, error.version ?? this.connection.stamp());
      throw partlyDone(error, 'It counts once or not at all. Adding it again may count it twice.');
    }
  }

  #wrote(sum: number, version: Version): boolean {
    if (compareVersions(version, this.#highest) < 0) return false;
    this.#sum = sum;
    this.#highest = version;
    return true;
  }
}
