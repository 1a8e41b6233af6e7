import { KvError } from '../../core/errors.js';
import { MAX_SCAN_LIMIT } from '../../core/limits.js';
import { compareVersions, type Version } from '../../core/records/version.js';
import { keyAfter } from '../../core/scans/key-range.js';
import { DEFAULT_PAGE_SIZE } from '../bulk/scan.js';
import { FirstOf } from '../requests/signals.js';
import {
  FIRST_KEY,
  textOf,
  Unreadable,
  type FoundJob,
  type JobRecord,
  type QueueKeys,
} from './job-record.js';
import { JobRuns, STEAL_AFTER_MS } from './job-runs.js';
import { hashOfJob, type JobSharding } from './job-sharding.js';
import { sortable } from '../pattern-context.js';

/** How many jobs a worker keeps in view, and how many keys it scans at a time. */
const MAX_JOBS = 768;
const PAGE_JOBS = 256;
/** The values of the jobs in view are kept up to this size in all, and read so much at a time. */
const MAX_BYTES = 8 * 2 ** 20;
const READ_BYTES = 2 * 2 ** 20;
/** So many jobs that are running or in backoff are remembered. Others are read at each scan. */
const MAX_POSTPONED = 50_000;
/** A quick worker turns to runs when so many jobs are due, and back to its watch below so many. */
const RUNS_FROM_JOBS = 128;
const RUNS_UNTIL_JOBS = 32;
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

type Value<T> = JobRecord<T> | Unreadable;

/** A job in view. Without `value` it has yet to be read, and `dueAtMs` may be too early. */
interface Candidate<T> extends FoundJob<Value<T> | undefined> {
  readonly name: string;
  readonly hash: number;
  readonly dueAtMs: number;
}

/**
 * The jobs that a worker may try next. This is only a hint: the compare-and-set decides.
 *
 * Scans find every job in the end, also those whose lease has run out, which writes nothing. They
 * are repeated, so they fetch only keys and versions, and a value is read when its turn comes. A
 * watch makes it fast: it tells of new jobs, and of those that other workers have claimed.
 *
 * In a backlog, the watches of quick workers would cost more than the jobs. Such a worker ends its
 * watch, takes the jobs in runs (job-runs.ts), and scans the keys in view again after each run.
 */
export class DueJobs<T> {
  readonly #keys: QueueKeys<T>;
  readonly #sharding: JobSharding;
  #inView = new Map<string, Candidate<T>>();
  #bytesInView = 0;
  /** Jobs that are due later than their keys say. */
  readonly #postponed = new Map<string, { readonly version: Version; readonly dueAtMs: number }>();
  /** From this key on there may be jobs for which there was no room. */
  #moreFrom: string | undefined;
  /** Jobs that the watch has reported during this scan. The scan may show an older state. */
  #overtaken: Set<string> | undefined;
  #sweptAtMs = 0;
  #sweepEveryMs = SWEEP_MS;
  /** The size of the last value, as a guess at the next ones. */
  #jobBytes = 0;
  /** The next job is drawn at random from this many of the oldest. */
  #spread = 1;
  /** Jobs that were handed out, until their attempts end. Scans leave them out. */
  readonly #own = new Set<string>();
  /** Set in place of a watch. */
  #runs: JobRuns | undefined;
  /** Fires when `#runs` is set or cleared. */
  #turned = new AbortController();
  /** A worker at the edge of being quick must not turn back and forth with each job. */
  #slowUntilMs = 0;
  /** Where the last look began. */
  #front = FIRST_KEY;
  /** Jobs that came between the last look and the start of the watch need another look. */
  #gap: 'open' | 'ended' | undefined;

  constructor(keys: QueueKeys<T>, sharding: JobSharding) {
    this.#sharding = sharding;
    this.#keys = keys;
  }

  /**
   * A job that is due, or else the milliseconds after which to ask again. Slow workers take no
   * runs: these would keep old jobs waiting, and save little.
   */
  async next(isQuick: boolean, signal: AbortSignal): Promise<FoundJob<Value<T>> | number> {
    const { connection } = this.#keys;
    if (this.#runs !== undefined && !isQuick) {
      this.#turnTo(undefined);
      this.#slowUntilMs = connection.nowMs() + SWEEP_MS;
      this.#clear();
      this.#sweptAtMs = 0;
    }
    if (this.#runs === undefined) {
      const isStale = this.#isSweepDue() || this.#gap === 'ended';
      if (this.#gap === 'ended') this.#gap = undefined;
      if (isStale) await this.#look(isQuick ? MAX_JOBS : PAGE_JOBS, signal);
      if (isQuick && connection.nowMs() >= this.#slowUntilMs && this.#hasDue(RUNS_FROM_JOBS))
        this.#turnTo(new JobRuns(connection));
    }
    const ofRun = this.#runs && (await this.#nextOf(this.#runs, signal));
    if (ofRun !== undefined) return ofRun;
    this.#sharding.forgetIdle();
    for (;;) {
      let job = this.#choose(Infinity);
      if (
        typeof job === 'number' &&
        this.#moreFrom !== undefined &&
        this.#inView.size <= MAX_JOBS - PAGE_JOBS
      ) {
        await this.#scanKeys(this.#moreFrom, PAGE_JOBS, new Map(), signal);
        continue;
      }
      if (typeof job === 'number') job = this.#choose(STEAL_AFTER_MS);
      if (typeof job === 'number') return job;
      const found = await this.#take(job, signal);
      if (found !== undefined) return found;
    }
  }

  /** Workers that all try the oldest job would mostly lose. So one loss spreads them out. */
  claimed(name: string, hasWon: boolean): void {
    this.#runs?.claimed(name, hasWon);
    this.#spread = hasWon ? Math.max(this.#spread - 1, 1) : PAGE_JOBS;
  }

  /** Must be called for each job of `next`, once the worker has done with it. */
  ended(name: string): void {
    this.#own.delete(name);
    this.#runs?.ended(name);
  }

  /** Follows the changes of the queue until `stopping` fires, or it is time to try again. */
  async follow(stopping: AbortSignal, onChange: () => void): Promise<void> {
    const { connection } = this.#keys;
    const turned = this.#turned.signal;
    if (this.#runs !== undefined) return connection.pause(SWEEP_MS, stopping, turned);
    const ending = new FirstOf(stopping, turned);
    const { signal } = ending;
    let token = '';
    try {
      for await (const change of this.#keys.jobs.watch({ gte: FIRST_KEY, from: 'now', signal })) {
        if (signal.aborted) return;
        if (change.type === 'resolved' && this.#gap === 'open') {
          this.#gap = 'ended';
          onChange();
        }
        if (change.type !== 'put' && change.type !== 'delete') continue;
        const name = textOf(change.key);
        this.#overtaken?.add(name);
        this.#drop(name);
        this.#postponed.delete(name);
        if (change.type === 'put') {
          const { value } = change;
          const claim = claimOf(value);
          if (claim) this.#sharding.saw(claim);
          if (this.#note(name, change, dueAtMsOf(value))) onChange();
        }
        // Only the last change of a page has a new token.
        if (
          change.token !== token &&
          this.#inView.size > BACKLOG_JOBS &&
          this.#spread < PAGE_JOBS - CALM_WINS
        )
          await connection.pause(BACKLOG_PAUSE_MS, signal);
        ({ token } = change);
      }
    } catch (error) {
      if (turned.aborted) return;
      // With nodes that cannot be watched, the scans do all the work.
      if (!(error instanceof KvError && error.code === 'NOT_SUPPORTED')) throw error;
      await connection.pause(WATCH_AGAIN_MS, signal);
    } finally {
      ending.release();
    }
  }

  /** Undefined if the time for runs is over. */
  async #nextOf(
    runs: JobRuns,
    signal: AbortSignal,
  ): Promise<FoundJob<Value<T>> | number | undefined> {
    for (;;) {
      const name = runs.next();
      if (typeof name === 'number') return name;
      if (name === undefined) {
        const before = this.#inView;
        await this.#look(MAX_JOBS, signal);
        if (!this.#hasDue(RUNS_UNTIL_JOBS)) break;
        runs.plan(before, this.#inView, this.#nowMs());
        continue;
      }
      const job = this.#inView.get(name);
      const found = job && job.dueAtMs <= this.#nowMs() && (await this.#take(job, signal));
      if (!found) continue;
      runs.claiming(name);
      return found;
    }
    this.#turnTo(undefined);
    return undefined;
  }

  #turnTo(runs: JobRuns | undefined): void {
    runs?.plan(this.#inView, this.#inView, this.#nowMs());
    this.#runs = runs;
    this.#gap = 'open';
    this.#turned.abort();
    this.#turned = new AbortController();
  }

  /** Undefined if the job turns out to be gone, or not due. */
  async #take(job: Candidate<T>, signal: AbortSignal): Promise<FoundJob<Value<T>> | undefined> {
    const { name, key, value, version } = job;
    const found = value ? { key, value, version } : await this.#readFrom(job, signal);
    if (found === undefined) return undefined;
    this.#drop(name);
    this.#own.add(name);
    return found;
  }

  #hasDue(count: number): boolean {
    if (this.#inView.size < count) return false;
    const nowMs = this.#nowMs();
    let left = count;
    for (const { dueAtMs } of this.#inView.values())
      if (dueAtMs <= nowMs && --left === 0) return true;
    return false;
  }

  #isSweepDue(): boolean {
    return Math.abs(this.#nowMs() - this.#sweptAtMs) >= this.#sweepEveryMs;
  }

  /** Builds the view anew: from the start of the queue if a sweep is due, or else from `#front`. */
  async #look(jobs: number, signal: AbortSignal): Promise<void> {
    const { connection } = this.#keys;
    const beganMs = connection.nowMs();
    const before = this.#clear();
    const isSweep = this.#isSweepDue();
    const first = [...before.keys()].sort()[0] ?? this.#front;
    if (isSweep) this.#front = FIRST_KEY;
    else if (this.#runs !== undefined || first < this.#front) this.#front = first;
    await this.#scanKeys(this.#front, Math.max(jobs, before.size), before, signal);
    if (!isSweep) return;
    this.#sweptAtMs = this.#nowMs();
    for (const [name, { dueAtMs }] of this.#postponed)
      if (dueAtMs < this.#sweptAtMs) this.#postponed.delete(name);
    const everyMs = (connection.nowMs() - beganMs) / SWEEP_SHARE;
    this.#sweepEveryMs = Math.min(Math.max(SWEEP_MS, everyMs), MAX_SWEEP_MS);
  }

  /** Brings a page of jobs into view. Those that are unchanged since `before` keep their values. */
  async #scanKeys(
    gte: string,
    wanted: number,
    before: ReadonlyMap<string, Candidate<T>>,
    signal: AbortSignal,
  ): Promise<void> {
    this.#moreFrom = undefined;
    const lt = sortable(this.#nowMs() + SWEEP_MS);
    const overtaken = (this.#overtaken = new Set(this.#own));
    // Without a limit, a scan would fetch a page ahead.
    const limit = wanted + overtaken.size + this.#postponed.size + 1;
    const pageSize = limit > DEFAULT_PAGE_SIZE ? Math.min(limit, MAX_SCAN_LIMIT) : undefined;
    // Among jobs at work the replicas always differ, and QUORUM would read those again one by one.
    const consistency = this.#runs && gte !== FIRST_KEY ? 'ONE' : 'QUORUM';
    const range = { gte, lt, keysOnly: true, limit, pageSize, consistency, signal } as const;
    let [count, seen] = [0, 0];
    try {
      for await (const { key, version } of this.#keys.jobs.scan(range)) {
        const name = textOf(key);
        if ((++seen === limit || count === wanted) && !this.#isBeyond(name)) this.#moreFrom = name;
        const known: Partial<Candidate<T>> | undefined =
          before.get(name) ?? this.#postponed.get(name);
        const { value, dueAtMs = firstDueAtMs(name) } =
          known?.version && compareVersions(known.version, version) === 0 ? known : {};
        if (!overtaken.has(name) && this.#note(name, { key, value, version }, dueAtMs)) count++;
        if (this.#isBeyond(name)) return;
      }
    } finally {
      this.#overtaken = undefined;
    }
  }

  /** Reads this job, and with it the unread ones that follow. Undefined unless it is due. */
  async #readFrom(
    first: Candidate<T>,
    signal: AbortSignal,
  ): Promise<FoundJob<Value<T>> | undefined> {
    const room = Math.min(READ_BYTES, MAX_BYTES - this.#bytesInView);
    const most = Math.min(Math.max(Math.floor(room / (this.#jobBytes + 1)), 1), PAGE_JOBS);
    const end = this.#runs?.last;
    const following = [...this.#inView.values()]
      .filter(({ name }) => name >= first.name && (end === undefined || name <= end))
      .sort((a, b) => Buffer.compare(a.key, b.key));
    const unread = new Map([[first.name, first]]);
    let last = first;
    for (const job of following) {
      if (job.value !== undefined || unread.size === most) break;
      unread.set(job.name, (last = job));
    }
    const overtaken = (this.#overtaken = new Set());
    let found: FoundJob<Value<T>> | undefined;
    let bytes = 0;
    try {
      for await (const job of this.#keys.jobs.scan({
        gte: first.key,
        lt: keyAfter(last.key),
        signal,
      })) {
        const name = textOf(job.key);
        const dueAtMs = dueAtMsOf(job.value);
        this.#jobBytes = bytesOf(job.value);
        if (unread.delete(name) && !overtaken.has(name)) {
          if (claimOf(job.value) && dueAtMs > this.#nowMs()) this.#runs?.metRival(name);
          if (name === first.name && dueAtMs <= this.#nowMs()) found = job;
          else this.#note(name, job, dueAtMs);
        }
        bytes += this.#jobBytes;
        if (bytes > room && !unread.has(first.name)) return found;
      }
    } finally {
      this.#overtaken = undefined;
    }
    for (const deleted of unread.keys()) {
      if (!overtaken.has(deleted)) this.#drop(deleted);
      this.#runs?.metRival(deleted);
    }
    return found;
  }

  /** Whether the job is in view now. */
  #note(
    name: string,
    { key, value, version }: FoundJob<Value<T> | undefined>,
    dueAtMs: number,
  ): boolean {
    const soonMs = this.#nowMs() + SWEEP_MS;
    const isNew = !this.#inView.has(name);
    if (dueAtMs > soonMs || (isNew && this.#isBeyond(name))) {
      this.#drop(name);
      const isPostponed = dueAtMs > soonMs && firstDueAtMs(name) <= soonMs;
      if (isPostponed && this.#postponed.size < MAX_POSTPONED)
        this.#postponed.set(name, { version, dueAtMs });
      return false;
    }
    if (isNew && this.#inView.size >= MAX_JOBS) {
      this.#moreFrom = name;
      return false;
    }
    this.#bytesInView -= bytesOf(this.#inView.get(name)?.value);
    const kept = this.#bytesInView + bytesOf(value) <= MAX_BYTES ? value : undefined;
    this.#bytesInView += bytesOf(kept);
    this.#inView.set(name, { name, key, value: kept, version, dueAtMs, hash: hashOfJob(name) });
    return true;
  }

  /** Returns the view as it was. */
  #clear(): ReadonlyMap<string, Candidate<T>> {
    const before = this.#inView;
    this.#inView = new Map();
    this.#bytesInView = 0;
    return before;
  }

  #drop(name: string): void {
    this.#bytesInView -= bytesOf(this.#inView.get(name)?.value);
    this.#inView.delete(name);
  }

  #isBeyond(name: string): boolean {
    return this.#moreFrom !== undefined && name >= this.#moreFrom;
  }

  /** Jobs of other workers count when they have been due for `stealAfterMs`. */
  #choose(stealAfterMs: number): Candidate<T> | number {
    const nowMs = this.#nowMs();
    const due: Candidate<T>[] = [];
    let waitMs = SWEEP_MS;
    for (const job of this.#inView.values()) {
      const inMs = job.dueAtMs - nowMs + (this.#sharding.isOwn(job.hash) ? 0 : stealAfterMs);
      if (inMs > 0) waitMs = Math.min(waitMs, inMs);
      else if (due.push(job) >= this.#spread) break;
    }
    return due[this.#keys.connection.anyHash() % due.length] ?? waitMs;
  }

  #nowMs(): number {
    return this.#keys.connection.stamp().wallMs;
  }
}

function firstDueAtMs(name: string): number {
  return Number.parseInt(name, 10) || 0;
}

function dueAtMsOf(value: Value<unknown>): number {
  return value instanceof Unreadable ? 0 : value.dueAtMs;
}

function claimOf(value: Value<unknown>): string | undefined {
  return value instanceof Unreadable ? undefined : value.claim;
}

function bytesOf(value: Value<unknown> | undefined): number {
  return value instanceof Unreadable ? value.value.length : (value?.bytes ?? 0);
}
