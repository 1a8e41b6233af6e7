// Keeps a job that crashes its queue worker (a poison job) from using up the attempts of other
// jobs. A *suspect* is a job whose lease has expired, which means that it may have caused a crash.

import { perConnection } from '../../connection/connection.js';
import type { JobSelector } from './job-selector.js';
import type { JobAttempt } from './job-attempt.js';
import { stateOf, jobKeyToText, type FoundJob, type QueueKeys } from './job-record.js';
import type { JobValue } from './job-cache.js';

/**
 * A handler may take hours, so a running suspect blocks the next one only for a limited time: a
 * minute in its own worker, and 5 seconds in the connection's other workers.
 */
const BLOCK_OWN_WORKER_MS = 60_000;
const BLOCK_OTHER_WORKERS_MS = 5_000;

/** Maps the attempt at each running suspect to its owner: the `SuspectJobs` of its worker. */
type RunningSuspects = Map<{ readonly startedAtMs: number }, object>;

/** For each connection, the suspects that are running in any of its workers. */
const getRunningSuspects = perConnection((): RunningSuspects => new Map());

/**
 * Makes a worker run suspects one at a time. If all jobs of a crashed worker ran together again,
 * the poison job would crash them all again, and each would lose an attempt.
 *
 * Ordinary jobs still run alongside a suspect. An ordinary job that is caught in a crash loses an
 * attempt and becomes a suspect itself.
 */
export class SuspectJobs<T> {
  /**
   * The suspects that this worker has *deferred* until they may start, oldest first. They are not
   * claimed, so any worker may run them. Each entry maps a key's text to its bytes.
   */
  readonly #deferred = new Map<string, Uint8Array>();
  readonly #running: RunningSuspects;

  constructor(
    private readonly keys: QueueKeys<T>,
    /** Hands this worker its jobs, and must be told what becomes of each. */
    private readonly selector: JobSelector<T>,
  ) {
    this.#running = getRunningSuspects(keys.connection);
  }

  /** Whether a suspect may start now, because no running suspect of the connection blocks it. */
  get mayStart(): boolean {
    const nowMs = this.keys.connection.nowMs();
    for (const [{ startedAtMs }, owner] of this.#running)
      if (nowMs - startedAtMs < (owner === this ? BLOCK_OWN_WORKER_MS : BLOCK_OTHER_WORKERS_MS))
        return false;
    return true;
  }

  get hasDeferred(): boolean {
    return this.#deferred.size > 0;
  }

  get hasStartableDeferred(): boolean {
    return this.hasDeferred && this.mayStart;
  }

  /** Sets a suspect aside, unclaimed, until `takeDeferred` returns it. */
  defer(key: Uint8Array): void {
    this.#deferred.set(jobKeyToText(key), key);
    this.selector.onJobDeferred(jobKeyToText(key));
  }

  /**
   * Removes the oldest deferred job, of which there must be one, and rereads it. Returns undefined
   * if another worker has claimed or finished the job in the meantime.
   */
  async takeDeferred(signal: AbortSignal): Promise<FoundJob<JobValue<T>> | undefined> {
    const { jobs, connection } = this.keys;
    const [name, key] = this.#deferred.entries().next().value as [string, Uint8Array];
    const found = await jobs.getEntry(key, { signal });
    this.#deferred.delete(name);
    // `waiting` means that the job is due, and nobody holds a lease on it.
    if (found && stateOf(found.value, connection.stamp().wallMs) === 'waiting') return found;
    this.selector.onJobEnded(name);
    return undefined;
  }

  /** Call this only for the attempt at a suspect. */
  onAttemptStarted(attempt: JobAttempt<T>): void {
    this.#running.set(attempt, this);
  }

  /** Does nothing if the attempt's job was not a suspect. */
  onAttemptEnded(attempt: JobAttempt<T>): void {
    this.#running.delete(attempt);
  }
}
