import type { DueJobs } from './due-jobs.js';
import type { Attempt } from './job.js';
import { stateOf, textOf, type FoundJob, type QueueKeys } from './job-record.js';
import type { Value } from './job-view.js';

/**
 * A handler may take hours. So a running suspect holds up the next one only for this long: a minute
 * in its own worker, and briefly in the other workers of the connection.
 */
const OWN_WORKER_MS = 60_000;
const OTHER_WORKER_MS = 5_000;

/** By connection: the suspects that run, each with the `Suspects` of its worker. */
const runningOn = new WeakMap<object, Map<Pick<Attempt<unknown>, 'startedAtMs'>, object>>();

/**
 * A job whose lease has run out is a suspect: it may have crashed its process. If the jobs of a dead
 * worker ran together again, one of them could use up the attempts of all. So suspects run one at a
 * time. Other jobs run beside them: one that is caught in a crash loses an attempt, and is then a
 * suspect itself.
 */
export class Suspects<T> {
  /** The suspects that wait, oldest first. They are not claimed, so any worker may run them. */
  readonly #deferred = new Map<string, Uint8Array>();
  readonly #running: Map<Pick<Attempt<T>, 'startedAtMs'>, object>;

  constructor(
    private readonly keys: QueueKeys<T>,
    private readonly due: DueJobs<T>,
  ) {
    this.#running = runningOn.get(keys.connection) ?? new Map();
    runningOn.set(keys.connection, this.#running);
  }

  get mayStart(): boolean {
    const nowMs = this.keys.connection.nowMs();
    for (const [{ startedAtMs }, owner] of this.#running)
      if (nowMs - startedAtMs < (owner === this ? OWN_WORKER_MS : OTHER_WORKER_MS)) return false;
    return true;
  }

  get hasDeferred(): boolean {
    return this.#deferred.size > 0;
  }

  /** Whether it is the turn of a suspect that was deferred. */
  get hasNext(): boolean {
    return this.hasDeferred && this.mayStart;
  }

  defer(key: Uint8Array): void {
    this.#deferred.set(textOf(key), key);
    this.due.deferred(textOf(key));
  }

  /** Reads the oldest deferred job again. Undefined if another worker has taken it meanwhile. */
  async next(signal: AbortSignal): Promise<FoundJob<Value<T>> | undefined> {
    const { jobs, connection } = this.keys;
    const [name, key] = this.#deferred.entries().next().value as [string, Uint8Array];
    const found = await jobs.getEntry(key, { signal });
    this.#deferred.delete(name);
    if (found && stateOf(found.value, connection.stamp().wallMs) === 'waiting') return found;
    this.due.ended(name);
    return undefined;
  }

  started(attempt: Attempt<T>): void {
    this.#running.set(attempt, this);
  }

  /** Does nothing if the attempt was no suspect. */
  ended(attempt: Attempt<T>): void {
    this.#running.delete(attempt);
  }
}
