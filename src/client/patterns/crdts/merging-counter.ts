import { KvError } from '../../../core/errors.js';
import { compareVersions, ZERO_VERSION, type Version } from '../../../core/records/version.js';
import { checkInteger } from '../../api/checks.js';
import { toPartialFailure } from '../../api/failures.js';
import { counterCodec } from '../../transactions/atomic/counter.js';
import type { Kv } from '../../api/types/kv.js';
import { type Connection, perConnection } from '../../connection/connection.js';
import { ABANDONED_AFTER_MS, checkSafeSum, readCounter } from './counter-total.js';
import type { PatternContext } from '../pattern-context.js';
import type { MergingCounter } from '../../api/types/crdts.js';

/**
 * Beyond this many counters, a connection forgets its least recently used shard. It starts a new
 * one if needed.
 */
const MAX_SHARDS = 10_000;
const getShards = perConnection(() => new Map<string, CounterShard>());

/**
 * Implements `kv.mergingCounter`, a state-based CRDT counter (Shapiro et al. 2011). The store keeps
 * only the last of two writes to a key. Each connection therefore writes the sum of its own
 * additions to a key of its own, called a shard, and a read adds up all shards.
 */
export function createMergingCounter(context: PatternContext): MergingCounter {
  const kv = context.kv.withCodec(counterCodec);
  return {
    async add(requestedDelta) {
      const delta = requestedDelta === undefined ? 1 : requestedDelta;
      checkInteger('delta', delta, Number.MIN_SAFE_INTEGER, Number.MAX_SAFE_INTEGER);
      await getOrCreateShard(context, kv).add(delta);
    },
    get: () => readCounter(context),
  };
}

function getOrCreateShard({ connection, id }: PatternContext, kv: Kv<number>): CounterShard {
  const shards = getShards(connection);
  const shard = shards.get(id) ?? new CounterShard(kv, connection);
  // Reinsert the shard, so that the map's first entry is the least recently used.
  shards.delete(id);
  shards.set(id, shard);
  if (shards.size > MAX_SHARDS) shards.delete(shards.keys().next().value as string);
  return shard;
}

/**
 * One connection's shard of a counter. At most one write is in flight, and additions that arrive
 * meanwhile are combined into the next one.
 */
class CounterShard {
  #key: string;
  #sum = 0;
  /** An upper bound on the versions of all writes to the key. */
  #highestVersion = ZERO_VERSION;
  /** The sum of the additions that the next write will include. */
  #pendingDelta = 0;
  /** The next write, until it starts. */
  #nextWrite: Promise<void> | undefined;
  /** Resolves when the latest scheduled write has ended. Never rejects. */
  #idle: Promise<void> = Promise.resolve();

  constructor(
    private readonly kv: Kv<number>,
    private readonly connection: Connection,
  ) {
    this.#key = connection.randomId();
  }

  add(delta: number): Promise<void> {
    this.#pendingDelta = checkSafeSum(this.#pendingDelta + delta);
    if (this.#nextWrite === undefined) {
      this.#nextWrite = this.#idle.then(() => this.#write());
      this.#idle = this.#nextWrite.catch(() => {});
    }
    return this.#nextWrite;
  }

  async #write(): Promise<void> {
    const delta = this.#pendingDelta;
    this.#pendingDelta = 0;
    this.#nextWrite = undefined;
    const idleMs = this.connection.wallMs() - this.#highestVersion.wallMs;
    // Readers compact and delete idle shards, so an idle one must not be written again.
    if (idleMs > ABANDONED_AFTER_MS) this.#switchToNewKey();
    for (;;) {
      const isStored = await this.#putSum(checkSafeSum(this.#sum + delta));
      if (isStored) return;
      // The old key keeps its earlier sum. The new key starts at 0, so it gets only `delta`.
      this.#switchToNewKey();
    }
  }

  #switchToNewKey(): void {
    this.#key = this.connection.randomId();
    this.#sum = 0;
    this.#highestVersion = ZERO_VERSION;
  }

  /**
   * Stores the shard's new sum. Returns false if the write lost to an earlier one because the clock
   * was set back. The earlier sum then remains, and the caller needs a new key.
   */
  async #putSum(sum: number): Promise<boolean> {
    try {
      return this.#recordWrite(sum, (await this.kv.put(this.#key, sum)).version);
    } catch (error) {
      // The outcome 'none' means that the put certainly had no effect.
      if (!(error instanceof KvError) || error.outcome === 'none') throw error;
      // The outcome is unknown. Readers may have seen this sum, so later sums must include it.
      this.#recordWrite(sum, error.version ?? this.connection.stamp());
      throw toPartialFailure(
        error,
        'The amount is counted once or not at all. Adding it again may count it twice.',
      );
    }
  }

  /**
   * Adopts `sum` as the shard's value, and returns true. If an earlier write has a higher version,
   * the store keeps that write, so this changes nothing and returns false.
   */
  #recordWrite(sum: number, version: Version): boolean {
    if (compareVersions(version, this.#highestVersion) < 0) return false;
    this.#sum = sum;
    this.#highestVersion = version;
    return true;
  }
}
