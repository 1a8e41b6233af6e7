import { KvError } from '../../core/errors.js';
import { compareVersions, ZERO_VERSION, type Version } from '../../core/records/version.js';
import { counterCodec } from '../atomic/counter.js';
import type { Kv } from '../kv.js';
import { checkInteger } from '../requests/request-options.js';
import type { Connection } from '../connection.js';
import { ABANDONED_AFTER_MS, exact, readCounter } from './counter-total.js';
import { partlyDone, type PatternContext } from '../pattern-context.js';
import type { MergingCounter } from './merging-types.js';

/** Beyond this, a connection forgets its least recently used share, and later begins a new one. */
const MAX_SHARES = 10_000;
const sharesByConnection = new WeakMap<Connection, Map<string, Share>>();

/**
 * A state-based counter (Shapiro et al. 2011). Of two writes to a key the store keeps one. So each
 * connection writes the sum of its own additions to a key of its own, and a read adds all of them.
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

/** One connection's part of a counter. It has one write in flight; additions join the next. */
class Share {
  #key: string;
  #sum = 0;
  /** At least the version of every write to the key. */
  #highest = ZERO_VERSION;
  #waiting = 0;
  #next: Promise<void> | undefined;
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
    if (idleMs > ABANDONED_AFTER_MS) this.#beginAnew();
    while (!(await this.#replace(exact(this.#sum + delta)))) this.#beginAnew();
  }

  #beginAnew(): void {
    this.#key = this.connection.randomId();
    this.#sum = 0;
    this.#highest = ZERO_VERSION;
  }

  /** False if the clock was set back, so that the earlier sum stays and a new key is needed. */
  async #replace(sum: number): Promise<boolean> {
    try {
      return this.#wrote(sum, (await this.kv.put(this.#key, sum)).version);
    } catch (error) {
      if (!(error instanceof KvError) || error.outcome === 'none') throw error;
      // Readers may have seen this sum, so later ones include it.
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
