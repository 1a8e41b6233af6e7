// The web console's calls for job queues. They use the SDK, which knows how jobs are stored.

import { setTimeout as sleep } from 'node:timers/promises';
import type { JobInfo, Kv } from '../../src/index.js';
import { loadQueueAdmin, openQueue, searchQueues, type QueueName } from '../operations/queues.js';
import { connectKv } from '../options/connection.js';
import type { Settings } from '../options/settings.js';
import { errorView, notFoundError } from '../output/failure.js';
import {
  QUEUES_PER_PAGE,
  type CallInput,
  type CallOutput,
  type JobRow,
  type QueueCounts,
} from './api.js';
import { IDLE_TIMEOUT_MS } from './connection-cache.js';
import { decodeKeyText, encodeKeyText } from './key-text.js';

/** A search for queues ends after about this time, and the user can continue it. */
const SEARCH_MS = 5_000;
/** How long a call waits for counts, before it returns those that are ready. */
const COUNT_WAIT_MS = 1_000;
const JOBS_PER_PAGE = 50;
const PREVIEW_CHARACTERS = 200;

interface Counting {
  readonly counts: (QueueCounts | null)[];
  readonly done: Promise<unknown>;
}

export class QueueBrowser {
  #kv: Promise<Kv<Uint8Array>> | undefined;
  #callsInFlight = 0;
  #idleTimer: NodeJS.Timeout | undefined;
  /** By the JSON of their queues. A large queue takes longer to count than a call may last. */
  readonly #countings = new Map<string, Counting>();

  constructor(private readonly settings: Settings) {}

  search({ prefix, from }: CallInput<'queues'>): Promise<CallOutput<'queues'>> {
    return this.#withKv(async (kv) => {
      const untilMs = performance.now() + SEARCH_MS;
      const queues: QueueName[] = [];
      const steps = searchQueues(kv, decodeKeyText(prefix), decodeKeyText(from));
      let position: Uint8Array | undefined;
      for await (const { found, next } of steps) {
        const isFull = found !== undefined && queues.length === QUEUES_PER_PAGE;
        if (!isFull) position = next;
        if (found && !isFull) queues.push(found);
        if (isFull || performance.now() > untilMs)
          return { queues, next: position && encodeKeyText(position) };
      }
      return { queues, next: undefined };
    });
  }

  async count({ queues }: CallInput<'queueCounts'>): Promise<CallOutput<'queueCounts'>> {
    const id = JSON.stringify(queues);
    const counting = this.#countings.get(id) ?? this.#startCounting(id, queues);
    await Promise.race([counting.done, sleep(COUNT_WAIT_MS, undefined, { ref: false })]);
    if (!counting.counts.includes(null)) this.#forget(id, counting);
    return { counts: counting.counts };
  }

  listJobs({ state, after, ...name }: CallInput<'jobs'>): Promise<CallOutput<'jobs'>> {
    return this.#withKv(async (kv) => {
      const options = { state, after: after || undefined, limit: JOBS_PER_PAGE };
      const { jobs, next } = await openQueue(kv, name).list(options);
      return { rows: jobs.map(toJobRow), next };
    });
  }

  async retry({ id, ...name }: CallInput<'retryJob'>): Promise<void> {
    const retriedId = await this.#withKv((kv) => openQueue(kv, name).retry(id));
    if (retriedId === undefined)
      throw notFoundError(`job ${id} is no longer a dead letter, or is unreadable`);
  }

  async close(): Promise<void> {
    clearTimeout(this.#idleTimer);
    const connecting = this.#kv;
    this.#kv = undefined;
    await connecting?.then((kv) => kv.close()).catch(() => {});
  }

  #startCounting(id: string, queues: readonly QueueName[]): Counting {
    const counts = queues.map((): QueueCounts | null => null);
    const done = Promise.all(
      queues.map(async (name, index) => {
        counts[index] = await this.#withKv(async (kv) => {
          const admin = await loadQueueAdmin(openQueue(kv, name));
          const { stats, longestRunning } = await admin.inspect();
          return { stats: { ...stats, longestRunning } };
        }).catch((error: unknown) => ({ failure: errorView(error) }));
      }),
    );
    const counting = { counts, done };
    this.#countings.set(id, counting);
    // The page that asked may be gone.
    void done.then(() => setTimeout(() => this.#forget(id, counting), IDLE_TIMEOUT_MS).unref());
    return counting;
  }

  #forget(id: string, counting: Counting): void {
    if (this.#countings.get(id) === counting) this.#countings.delete(id);
  }

  /** Calls share one connection, which is closed when it is idle. */
  async #withKv<T>(use: (kv: Kv<Uint8Array>) => Promise<T>): Promise<T> {
    clearTimeout(this.#idleTimer);
    this.#callsInFlight++;
    try {
      this.#kv ??= connectKv({ ...this.settings, consistency: undefined }).catch((error) => {
        this.#kv = undefined;
        throw error;
      });
      return await use(await this.#kv);
    } finally {
      if (--this.#callsInFlight === 0)
        this.#idleTimer = setTimeout(() => void this.close(), IDLE_TIMEOUT_MS).unref();
    }
  }
}

function toJobRow({ data, runAtMs, startedAtMs, failedAtMs, ...job }: JobInfo<unknown>): JobRow {
  const json = JSON.stringify(data);
  const isLong = json !== undefined && json.length > PREVIEW_CHARACTERS;
  const preview = isLong ? `${json.slice(0, PREVIEW_CHARACTERS)}…` : json;
  return { ...job, atMs: runAtMs ?? startedAtMs ?? failedAtMs, preview };
}
