import { randomBytes, randomInt } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import { KvError } from '../../src/core/errors.js';
import { neededReplicas, type Consistency } from '../../src/core/quorums/consistency.js';
import { compareVersions, ZERO_VERSION } from '../../src/core/records/version.js';
import { openUnaryClient, type UnaryClient } from '../../src/wire/client/unary-client.js';
import { findKeyReplicas, preferServing, type ClusterStatus } from './cluster-status.js';
import type { Settings } from '../options/settings.js';
import type { LevelPair, StalenessResult } from './view-types.js';
import { Latencies } from './latencies.js';

const LEVELS = ['ONE', 'QUORUM', 'ALL', 'LINEARIZABLE'] as const;
/** The delays between a write and its read, which trials cycle through. */
export const DELAYS_MS = [0, 1, 10, 100];
/**
 * Trials run one at a time. After this long the next trial starts anyway, so that a slow trial
 * cannot hold up the others.
 */
const MAX_TURN_MS = 10;
const ERROR_BACKOFF_MS = 50;
/** Makes the keys expire if the probe is killed before it deletes them. */
const TTL_MS = 60_000;
const VALUE = Buffer.from('probe');
/** Errors that no retry can fix. */
const FATAL_CODES = new Set(['FORBIDDEN', 'UNAUTHENTICATED', 'INVALID_ARGUMENT']);

/**
 * The key and the measurements for one combination of write level and read level.
 *
 * - `overlaps`: whether every read quorum shares a replica with every write quorum.
 * - `after`: for each delay in `DELAYS_MS`, how many reads were made that long after their write,
 *   and how many of those reads were stale.
 */
interface PairState extends Pick<LevelPair, 'write' | 'read' | 'overlaps' | 'after'> {
  readonly key: Uint8Array;
  readonly endpoints: readonly string[];
  readonly writes: Latencies;
  readonly reads: Latencies;
  readonly errors: Record<string, number>;
}

/**
 * Measures how often a read misses an acknowledged write (t-visibility, Bailis et al. 2012), for
 * `kvctl bench --staleness` and the web console.
 *
 * 1. `run` starts one `#measure` loop for each pair of write level and read level. Each pair has
 *    its own key.
 * 2. The loops take turns (`#takeTurn`), so that they do not slow each other down.
 * 3. In its turn, a loop runs one trial (`#runTrial`): it writes the key, waits, reads the key and
 *    compares the versions. It reads only once, because a read may trigger read repair.
 * 4. When the time is up, each loop deletes its key.
 *
 * The SDK would send the read to the same node as the write, and see nothing stale. So each request
 * goes through a random replica, as if writer and reader were different programs.
 */
export class StalenessProbe {
  readonly #pairs: readonly PairState[];
  readonly #clients = new Map<string, UnaryClient>();
  readonly #startedAtMs = performance.now();
  /** Resolves when the most recently queued trial ends its turn. */
  #lastTurnEnded: Promise<unknown> = Promise.resolve();
  #isStopped = false;
  /** The number of keys that could not be deleted afterwards. */
  #undeletedKeyCount = 0;

  constructor(
    private readonly settings: Settings,
    status: ClusterStatus,
    prefix: string,
    private readonly seconds: number,
  ) {
    const keyPrefix = `${prefix}staleness/${randomBytes(4).toString('hex')}`;
    const createPair = (write: Consistency, read: Consistency): PairState => {
      const key = Buffer.from(`${keyPrefix}/${write}-${read}`);
      const replicas = findKeyReplicas(status, key);
      const needed = (level: Consistency) => neededReplicas(level, replicas.length);
      return {
        write,
        read,
        overlaps: needed(write) + needed(read) > replicas.length,
        after: DELAYS_MS.map((ms) => ({ ms, reads: 0, stale: 0 })),
        key,
        endpoints: preferServing(replicas).map(({ endpoint }) => endpoint),
        writes: new Latencies(),
        reads: new Latencies(),
        errors: {},
      };
    };
    this.#pairs = LEVELS.flatMap((write) => LEVELS.map((read) => createPair(write, read)));
  }

  /** The elapsed fraction of the run, from 0 to 1. */
  get progress(): number {
    return Math.min((performance.now() - this.#startedAtMs) / (this.seconds * 1_000), 1);
  }

  /** Measures, and then deletes the keys. Rejects on an error that no retry can fix. */
  async run(): Promise<void> {
    const outcomes = await Promise.allSettled(this.#pairs.map((pair) => this.#measure(pair)));
    for (const client of this.#clients.values()) client.close();
    for (const outcome of outcomes) if (outcome.status === 'rejected') throw outcome.reason;
  }

  stop(): void {
    this.#isStopped = true;
  }

  result(): StalenessResult {
    const pairs = this.#pairs.map(({ write, read, overlaps, after, writes, reads, errors }) => {
      const latencies = { writeLatency: writes.summary(), readLatency: reads.summary() };
      return { write, read, overlaps, ...latencies, after, errors };
    });
    return { pairs, keysLeft: this.#undeletedKeyCount };
  }

  async #measure(pair: PairState): Promise<void> {
    // Connects first, so that no handshake is measured.
    await Promise.allSettled(
      pair.endpoints.map((endpoint) => this.#getClient(endpoint).describe()),
    );
    try {
      for (let trialNumber = 0; !this.#isStopped && this.progress < 1; trialNumber++) {
        const endTurn = await this.#takeTurn();
        await this.#runTrial(pair, trialNumber, endTurn)
          .finally(endTurn)
          .catch(async (error: unknown) => {
            if (!(error instanceof KvError) || FATAL_CODES.has(error.code)) throw error;
            pair.errors[error.code] = (pair.errors[error.code] ?? 0) + 1;
            await sleep(ERROR_BACKOFF_MS);
          });
      }
    } finally {
      await this.#deleteKey(pair);
    }
  }

  /**
   * Waits until the previous trial has ended its turn. Returns the function that ends this turn.
   */
  async #takeTurn(): Promise<() => void> {
    const previousTurnEnded = this.#lastTurnEnded;
    let endTurn!: () => void;
    this.#lastTurnEnded = new Promise<void>((resolve) => (endTurn = resolve));
    await previousTurnEnded;
    setTimeout(endTurn, MAX_TURN_MS);
    return endTurn;
  }

  /** Runs one trial. Ends its turn early if the delay is long, so that another trial can run. */
  async #runTrial(pair: PairState, trialNumber: number, endTurn: () => void): Promise<void> {
    const { key, endpoints } = pair;
    const delayStats = pair.after[trialNumber % pair.after.length] as PairState['after'][number];
    const timed = async <T>(latencies: Latencies, send: (node: UnaryClient) => Promise<T>) => {
      const startedAtMs = performance.now();
      const response = await send(
        this.#getClient(endpoints[randomInt(endpoints.length)] as string),
      );
      latencies.record(performance.now() - startedAtMs);
      return response;
    };
    const { version: writtenVersion = ZERO_VERSION } = await timed(pair.writes, (node) =>
      node.put(key, VALUE, { consistency: pair.write, ttlMs: TTL_MS }),
    );
    if (delayStats.ms >= MAX_TURN_MS) endTurn();
    if (delayStats.ms > 0) await sleep(delayStats.ms);
    const { version: readVersion = ZERO_VERSION } = await timed(pair.reads, (node) =>
      node.get(key, { consistency: pair.read }),
    );
    delayStats.reads++;
    if (compareVersions(readVersion, writtenVersion) < 0) delayStats.stale++;
  }

  /**
   * Deletes through each replica, so that the key is removed on both sides of a network partition.
   */
  async #deleteKey({ key, endpoints }: PairState): Promise<void> {
    const outcomes = await Promise.allSettled(
      endpoints.map((endpoint) => this.#getClient(endpoint).delete(key, { consistency: 'ONE' })),
    );
    if (outcomes.every(({ status }) => status === 'rejected')) this.#undeletedKeyCount++;
  }

  #getClient(endpoint: string): UnaryClient {
    const client = this.#clients.get(endpoint) ?? openUnaryClient(endpoint, this.settings);
    this.#clients.set(endpoint, client);
    return client;
  }
}
