import { KvError } from '../../core/errors.js';
import { sortable } from './pattern-context.js';
import type { FoundJob, QueueKeys } from './job.js';
import { hashOfJob, type Rivals } from './rivals.js';

/** How many jobs a worker keeps in view, and how many keys it scans at a time. */
const MAX_JOBS = 768;
const PAGE_JOBS = 256;
/** A job that is meant for another worker is left to it until it has been due for so long. */
const PATIENCE_MS = 50;
/**
 * With more jobs in view, the watch pauses between pages. It then needs fewer pages, and several
 * changes of one job arrive as one.
 */
const BACKLOG_JOBS = 64;
const BACKLOG_PAUSE_MS = 100;
/** A lost claim shows that the view is stale. The watch pauses again after this many wins. */
const CALM_WINS = 8;
/** Nodes without watches may have been upgraded after this time. */
const WATCH_AGAIN_MS = 60_000;
/**
 * The least time between two scans from the start of the queue. A scan also finds the jobs that
 * become due within this time.
 */
export const SWEEP_MS = 1_000;
/**
 * A scan from the start passes over the tombstones of finished jobs. It gets a tenth of the time.
 */
const SWEEP_SHARE = 0.1;
const MAX_SWEEP_MS = 10_000;

/**
 * The jobs that a worker may try next. This is only a hint: the compare-and-set decides.
 *
 * Scans find every job in the end, also those whose lease has run out, which writes nothing. A
 * watch makes it fast: it tells of new jobs, and of those that other workers have claimed.
 */
export class DueJobs<T> {
  readonly #keys: QueueKeys<T>;
  readonly #found = new Map<string, FoundJob<T> & { readonly hash: number }>();
  readonly #rivals: Rivals;
  /** From this key on there may be jobs for which there was no room. */
  #moreFrom: string | undefined;
  /** Jobs that the watch has reported during this scan. The scan may show an older state. */
  #overtaken: Set<string> | undefined;
  #sweptAtMs = 0;
  #sweepEveryMs = SWEEP_MS;
  /** The next job is drawn at random from this many of the oldest. */
  #spread = 1;

  constructor(keys: QueueKeys<T>, rivals: Rivals) {
    this.#rivals = rivals;
    this.#keys = keys;
  }

  /** A job that is due, or else the milliseconds after which to ask again. */
  async next(signal: AbortSignal): Promise<FoundJob<T> | number> {
    const { session } = this.#keys;
    if (Math.abs(this.#nowMs() - this.#sweptAtMs) >= this.#sweepEveryMs) {
      const beganMs = session.nowMs();
      this.#found.clear();
      await this.#scan('', signal);
      this.#sweptAtMs = this.#nowMs();
      const everyMs = (session.nowMs() - beganMs) / SWEEP_SHARE;
      this.#sweepEveryMs = Math.min(Math.max(SWEEP_MS, everyMs), MAX_SWEEP_MS);
    }
    this.#rivals.forgetIdle();
    const own = this.#take(Infinity);
    if (typeof own !== 'number') return own;
    if (this.#moreFrom === undefined || this.#found.size > MAX_JOBS - PAGE_JOBS)
      return this.#take(PATIENCE_MS);
    await this.#scan(this.#moreFrom, signal);
    const more = this.#take(Infinity);
    return typeof more === 'number' ? 0 : more;
  }

  /** Workers that all try the oldest job would mostly lose. So one loss spreads them out. */
  claimed(hasWon: boolean): void {
    this.#spread = hasWon ? Math.max(this.#spread - 1, 1) : PAGE_JOBS;
  }

  /** Follows the changes of the queue until `signal` fires, or it is time to try again. */
  async follow(signal: AbortSignal, onChange: () => void): Promise<void> {
    const { session } = this.#keys;
    let token = '';
    try {
      for await (const change of this.#keys.jobs.watch({ from: 'now', signal })) {
        if (change.type !== 'put' && change.type !== 'delete') continue;
        this.#overtaken?.add(change.keyText);
        if (change.type === 'put' && change.value.claim !== undefined)
          this.#rivals.saw(change.value.claim);
        if (change.type === 'delete') this.#found.delete(change.keyText);
        else if (this.#note(change)) onChange();
        // Only the last change of a page has a new token.
        if (
          change.token !== token &&
          this.#found.size > BACKLOG_JOBS &&
          this.#spread < PAGE_JOBS - CALM_WINS
        )
          await session.pause(BACKLOG_PAUSE_MS, signal);
        ({ token } = change);
      }
    } catch (error) {
      // With nodes that cannot be watched, the scans do all the work.
      if (!(error instanceof KvError && error.code === 'NOT_SUPPORTED')) throw error;
      await session.pause(WATCH_AGAIN_MS, signal);
    }
  }

  async #scan(gte: string, signal: AbortSignal): Promise<void> {
    this.#moreFrom = undefined;
    const lt = sortable(this.#nowMs() + SWEEP_MS);
    this.#overtaken = new Set();
    let count = 0;
    try {
      for await (const job of this.#keys.jobs.scan({ gte, lt, pageSize: PAGE_JOBS + 1, signal })) {
        const { keyText, value, version } = job;
        if (count === PAGE_JOBS && !this.#isBeyond(keyText)) this.#moreFrom = keyText;
        if (!this.#overtaken.has(keyText) && this.#note({ keyText, value, version })) count++;
        if (this.#isBeyond(keyText)) return;
      }
    } finally {
      this.#overtaken = undefined;
    }
  }

  /** Whether the job is in view now. */
  #note({ keyText, value, version }: FoundJob<T>): boolean {
    this.#found.delete(keyText);
    if (value.dueAtMs > this.#nowMs() + SWEEP_MS || this.#isBeyond(keyText)) return false;
    if (this.#found.size >= MAX_JOBS) this.#moreFrom = keyText;
    else this.#found.set(keyText, { keyText, value, version, hash: hashOfJob(keyText) });
    return !this.#isBeyond(keyText);
  }

  #isBeyond(keyText: string): boolean {
    return this.#moreFrom !== undefined && keyText >= this.#moreFrom;
  }

  /** Jobs of others count when they have been due for `patienceMs`. */
  #take(patienceMs: number): FoundJob<T> | number {
    const nowMs = this.#nowMs();
    const due: FoundJob<T>[] = [];
    let waitMs = SWEEP_MS;
    for (const job of this.#found.values()) {
      const inMs = job.value.dueAtMs - nowMs + (this.#rivals.isOwn(job.hash) ? 0 : patienceMs);
      if (inMs > 0) waitMs = Math.min(waitMs, inMs);
      else if (due.push(job) >= this.#spread) break;
    }
    const job = due[this.#keys.session.anyHash() % due.length];
    if (job !== undefined) this.#found.delete(job.keyText);
    return job ?? waitMs;
  }

  #nowMs(): number {
    return this.#keys.session.stamp().wallMs;
  }
}
