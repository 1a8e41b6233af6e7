import { randomBytes, randomInt } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import { KvError } from '../../src/core/errors.js';
import { neededReplicas, type Consistency } from '../../src/core/quorums/consistency.js';
import { compareVersions, ZERO_VERSION } from '../../src/core/records/version.js';
import { openUnaryClient, type UnaryClient } from '../../src/wire/client/unary-client.js';
import { replicasOf, servingAmong, type Look } from './look.js';
import type { Settings } from '../options/settings.js';
import type { LevelPair, Staleness } from './view-types.js';
import { Latencies } from './latencies.js';

const LEVELS = ['ONE', 'QUORUM', 'ALL', 'LINEARIZABLE'] as const;
/** The delays between a write and its read, which trials cycle through. */
export const DELAYS_MS = [0, 1, 10, 100];
/** The maximum time for which a trial makes the next one wait. */
const TURN_MS = 10;
const AFTER_ERROR_MS = 50;
/** Makes the keys expire if the probe is killed before it deletes them. */
const TTL_MS = 60_000;
const VALUE = Buffer.from('probe');
/** Errors that no retry can fix. */
const FATAL = new Set(['FORBIDDEN', 'UNAUTHENTICATED', 'INVALID_ARGUMENT']);

/** The key and the measurements for one combination of write level and read level. */
interface Pair extends Pick<LevelPair, 'write' | 'read' | 'overlaps' | 'after'> {
  readonly key: Uint8Array;
  readonly endpoints: readonly string[];
  readonly writes: Latencies;
  readonly reads: Latencies;
  readonly errors: Record<string, number>;
}

/**
 * Measures how often a read misses an acknowledged write (t-visibility, Bailis et al. 2012), for
 * `kvctl bench --staleness` and the web console. A trial writes a key, waits, reads it and compares
 * the versions.
 *
 * The SDK would send the read to the same node as the write, and see nothing stale. So each request
 * goes through a random replica, as if writer and reader were different programs. A read may
 * trigger read repair, so each write is read only once. Each pair of levels has one key, and one
 * request in flight.
 */
export class StalenessProbe {
  readonly #pairs: readonly Pair[];
  readonly #clients = new Map<string, UnaryClient>();
  readonly #beganMs = performance.now();
  #turn: Promise<unknown> = Promise.resolve();
  #isStopped = false;
  #keysLeft = 0;

  constructor(
    private readonly settings: Settings,
    look: Look,
    prefix: string,
    private readonly seconds: number,
  ) {
    const folder = `${prefix}staleness/${randomBytes(4).toString('hex')}`;
    const pairOf = (write: Consistency, read: Consistency): Pair => {
      const key = Buffer.from(`${folder}/${write}-${read}`);
      const replicas = replicasOf(look, key);
      const needed = (level: Consistency) => neededReplicas(level, replicas.length);
      return {
        write,
        read,
        overlaps: needed(write) + needed(read) > replicas.length,
        after: DELAYS_MS.map((ms) => ({ ms, reads: 0, stale: 0 })),
        key,
        endpoints: servingAmong(replicas).map(({ endpoint }) => endpoint),
        writes: new Latencies(),
        reads: new Latencies(),
        errors: {},
      };
    };
    this.#pairs = LEVELS.flatMap((write) => LEVELS.map((read) => pairOf(write, read)));
  }

  /** The elapsed fraction of the run, from 0 to 1. */
  get progress(): number {
    return Math.min((performance.now() - this.#beganMs) / (this.seconds * 1_000), 1);
  }

  /** Measures, and then deletes its keys. Rejects if it may not write them. */
  async run(): Promise<void> {
    const ends = await Promise.allSettled(this.#pairs.map((pair) => this.#measure(pair)));
    for (const client of this.#clients.values()) client.close();
    for (const end of ends) if (end.status === 'rejected') throw end.reason;
  }

  stop(): void {
    this.#isStopped = true;
  }

  result(): Staleness {
    const pairs = this.#pairs.map(({ write, read, overlaps, after, writes, reads, errors }) => {
      const latencies = { writeLatency: writes.summary(), readLatency: reads.summary() };
      return { write, read, overlaps, ...latencies, after, errors };
    });
    return { pairs, keysLeft: this.#keysLeft };
  }

  async #measure(pair: Pair): Promise<void> {
    // Connects first, so that no handshake is measured.
    await Promise.allSettled(pair.endpoints.map((endpoint) => this.#client(endpoint).describe()));
    try {
      for (let round = 0; !this.#isStopped && this.progress < 1; round++) {
        const endTurn = await this.#takeTurn();
        await this.#trial(pair, round, endTurn)
          .finally(endTurn)
          .catch(async (error: unknown) => {
            if (!(error instanceof KvError) || FATAL.has(error.code)) throw error;
            pair.errors[error.code] = (pair.errors[error.code] ?? 0) + 1;
            await sleep(AFTER_ERROR_MS);
          });
      }
    } finally {
      await this.#remove(pair);
    }
  }

  /**
   * Waits for the previous trial, and returns a function that lets the next one start. Concurrent
   * trials would measure how long they wait for each other.
   */
  async #takeTurn(): Promise<() => void> {
    const before = this.#turn;
    let end!: () => void;
    this.#turn = new Promise<void>((resolve) => (end = resolve));
    await before;
    setTimeout(end, TURN_MS);
    return end;
  }

  /**
   * Runs one trial. Calls `onLongWait` before a long delay, during which another trial can use the
   * nodes.
   */
  async #trial(pair: Pair, round: number, onLongWait: () => void): Promise<void> {
    const { key, endpoints } = pair;
    const cell = pair.after[round % pair.after.length] as Pair['after'][number];
    const timed = async <T>(latencies: Latencies, send: (node: UnaryClient) => Promise<T>) => {
      const beganMs = performance.now();
      const answer = await send(this.#client(endpoints[randomInt(endpoints.length)] as string));
      latencies.record(performance.now() - beganMs);
      return answer;
    };
    const { version: written = ZERO_VERSION } = await timed(pair.writes, (node) =>
      node.put(key, VALUE, { consistency: pair.write, ttlMs: TTL_MS }),
    );
    if (cell.ms >= TURN_MS) onLongWait();
    if (cell.ms > 0) await sleep(cell.ms);
    const { version: read = ZERO_VERSION } = await timed(pair.reads, (node) =>
      node.get(key, { consistency: pair.read }),
    );
    cell.reads++;
    if (compareVersions(read, written) < 0) cell.stale++;
  }

  /**
   * Deletes through each replica, so that the key is removed on both sides of a network partition.
   */
  async #remove({ key, endpoints }: Pair): Promise<void> {
    const ends = await Promise.allSettled(
      endpoints.map((endpoint) => this.#client(endpoint).delete(key, { consistency: 'ONE' })),
    );
    if (ends.every(({ status }) => status === 'rejected')) this.#keysLeft++;
  }

  #client(endpoint: string): UnaryClient {
    const client = this.#clients.get(endpoint) ?? openUnaryClient(endpoint, this.settings);
    this.#clients.set(endpoint, client);
    return client;
  }
}
