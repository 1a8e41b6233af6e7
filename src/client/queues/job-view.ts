import { MAX_SCAN_LIMIT } from '../../core/limits.js';
import { compareVersions, type Version } from '../../core/records/version.js';
import { keyAfter } from '../../core/scans/key-range.js';
import { DEFAULT_PAGE_SIZE } from '../bulk/scan.js';
import {
  AFTER_LAST_KEY,
  FIRST_KEY,
  textOf,
  Unreadable,
  type FoundJob,
  type JobRecord,
  type QueueKeys,
} from './job-record.js';
import { sortable } from '../pattern-context.js';
import { hashOfJob } from './job-sharding.js';

/** How many jobs a worker keeps in view, and how many keys it scans at a time. */
export const MAX_JOBS = 768;
export const PAGE_JOBS = 256;
/** The most bytes of values that the view keeps, and that one read fetches. */
const MAX_BYTES = 8 * 2 ** 20;
const READ_BYTES = 2 * 2 ** 20;
/** The most running or delayed jobs that are remembered. Others are read at each scan. */
const MAX_POSTPONED = 50_000;
/**
 * The least time between two sweeps, which are scans from the start of the queue. A scan also finds
 * the jobs that become due within this time.
 */
export const SWEEP_MS = 1_000;
/** A sweep must pass the tombstones of finished jobs, so it gets only this share of the time. */
const SWEEP_SHARE = 0.1;
const MAX_SWEEP_MS = 10_000;

export type Value<T> = JobRecord<T> | Unreadable;

/** A job that is due, or else the milliseconds after which to ask again. */
export type NextJob<T> = FoundJob<Value<T>> | number;

/** A job in view. Without `value` it has yet to be read, and `dueAtMs` may be too early. */
export interface Candidate<T> extends FoundJob<Value<T> | undefined> {
  readonly name: string;
  readonly hash: number;
  readonly dueAtMs: number;
}

/** Given by a worker that claims ranges of jobs, and so has no watch. */
interface Ranges {
  /** The last job of its range. */
  readonly last: string | undefined;
  metRival(name: string): void;
}

/**
 * The oldest jobs of a queue, as one worker has seen them last. This is only a hint: the
 * compare-and-set of a claim decides.
 *
 * Scans find every job in the end, also those whose lease has run out, which writes nothing. They
 * are repeated, so they fetch only keys and versions, and a value is read just before its claim.
 *
 * The view also knows when the first job outside of it becomes due. As long as a watch reports all
 * changes, no sweep is needed before then.
 */
export class JobView<T> {
  /** By key. Each look makes a new map. */
  jobs = new Map<string, Candidate<T>>();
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
  /** Jobs that were handed out, until their attempts end. Scans leave them out. */
  readonly #own = new Set<string>();
  /** Where the last look began. */
  #front = FIRST_KEY;
  /** Whether a job may have been missed or dropped since the last sweep began. */
  #isIncomplete = true;
  /** The key before which the last sweep ended, until the first job from there on is known. */
  #unexploredFrom: string | undefined;
  /** No job in `#postponed` is due before this time. */
  #postponedDueAtMs = Infinity;
  /** No other job outside the view is due before this time, except for the unexplored ones. */
  #delayedDueAtMs = Infinity;

  constructor(private readonly keys: QueueKeys<T>) {}

  /**
   * The watch has reported a put, or without `job` a delete. Returns whether the worker must wake up:
   * the job is in view, or it is the next to come into view.
   */
  changed(name: string, job?: FoundJob<Value<T>>): boolean {
    this.#overtaken?.add(name);
    this.#drop(name);
    this.#postponed.delete(name);
    if (job === undefined) return false;
    const dueAtMs = dueAtMsOf(job.value);
    const isNext = dueAtMs < Math.min(this.#postponedDueAtMs, this.#delayedDueAtMs);
    return this.#note(name, job, dueAtMs) || isNext;
  }

  /** The worker is done with a job of {@link take}. Unless it was deleted, a sweep must find it again. */
  ended(name: string, isDeleted: boolean): void {
    this.#own.delete(name);
    if (!isDeleted) this.invalidate();
  }

  /** Makes another sweep necessary, even if one is in flight. */
  invalidate(): void {
    this.#isIncomplete = true;
  }

  /** Empties the view. The next look begins at the start of the queue. */
  forget(): void {
    this.#clear();
    this.#sweptAtMs = 0;
    this.invalidate();
  }

  /** Scans the page of jobs that follows the view. False if there is none, or no room for it. */
  async extend(signal: AbortSignal): Promise<boolean> {
    if (this.#moreFrom === undefined || this.jobs.size > MAX_JOBS - PAGE_JOBS) return false;
    this.invalidate();
    await this.#scanKeys(this.#moreFrom, PAGE_JOBS, new Map(), signal);
    return true;
  }

  /** Undefined if the job turns out to be gone, or not due. */
  async take(
    job: Candidate<T>,
    signal: AbortSignal,
    ranges?: Ranges,
  ): Promise<FoundJob<Value<T>> | undefined> {
    const { name, key, value, version } = job;
    const found = value ? { key, value, version } : await this.#readFrom(job, signal, ranges);
    if (found === undefined) return undefined;
    this.#drop(name);
    this.#own.add(name);
    return found;
  }

  hasDue(count: number): boolean {
    if (this.jobs.size < count) return false;
    const nowMs = this.nowMs();
    let left = count;
    for (const { dueAtMs } of this.jobs.values()) if (dueAtMs <= nowMs && --left === 0) return true;
    return false;
  }

  /** The time until the pause after the last sweep is over; 0 or less if it is. */
  sweepAllowedInMs(): number {
    return this.#sweepEveryMs - Math.abs(this.nowMs() - this.#sweptAtMs);
  }

  /** The time until {@link catchUp} has work to do, provided that the watch reports every change. */
  catchUpInMs(): number {
    const allowedInMs = this.sweepAllowedInMs();
    if (this.#unexploredFrom !== undefined) return allowedInMs;
    return Math.max(allowedInMs, this.#sweepNeededInMs());
  }

  /**
   * Sweeps if a job outside the view may be due soon. Delayed jobs are explored only here, in place of
   * a sweep, so a worker that must sweep anyway does not pay for it.
   */
  async catchUp(count: number, signal: AbortSignal): Promise<void> {
    if (this.#unexploredFrom !== undefined && this.#sweepNeededInMs() > 0) {
      const range = { gte: this.#unexploredFrom, lt: AFTER_LAST_KEY, keysOnly: true, limit: 1 };
      for await (const { key } of this.keys.jobs.scan({ ...range, signal }))
        this.#delayedDueAtMs = Math.min(this.#delayedDueAtMs, firstDueAtMs(textOf(key)));
      this.#unexploredFrom = undefined;
    }
    // The job that set this time has usually been renewed or finished since.
    this.#postponedDueAtMs = Infinity;
    for (const { dueAtMs } of this.#postponed.values())
      this.#postponedDueAtMs = Math.min(this.#postponedDueAtMs, dueAtMs);
    if (this.#sweepNeededInMs() <= 0) await this.look(count, signal);
  }

  /** A sweep finds the jobs that are due in less than `SWEEP_MS`. */
  #sweepNeededInMs(): number {
    if (this.#isIncomplete || this.#moreFrom !== undefined) return 0;
    return Math.min(this.#postponedDueAtMs, this.#delayedDueAtMs) - SWEEP_MS + 1 - this.nowMs();
  }

  /** Builds the view anew: from the start of the queue if a sweep is due, or else from `#front`. */
  async look(count: number, signal: AbortSignal, ranges?: Ranges): Promise<void> {
    const { connection } = this.keys;
    const beganMs = connection.nowMs();
    const before = this.#clear();
    const isSweep = this.sweepAllowedInMs() <= 0;
    const first = [...before.keys()].sort()[0] ?? this.#front;
    this.#isIncomplete = !isSweep;
    if (isSweep) {
      this.#front = FIRST_KEY;
      this.#unexploredFrom = sortable(this.nowMs() + SWEEP_MS);
      this.#delayedDueAtMs = Infinity;
    } else if (ranges !== undefined || first < this.#front) this.#front = first;
    await this.#scanKeys(this.#front, Math.max(count, before.size), before, signal, ranges);
    if (!isSweep) return;
    this.#sweptAtMs = this.nowMs();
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
    ranges?: Ranges,
  ): Promise<void> {
    this.#moreFrom = undefined;
    const lt = sortable(this.nowMs() + SWEEP_MS);
    const overtaken = (this.#overtaken = new Set(this.#own));
    // Without a limit, a scan would fetch a page ahead.
    const limit = wanted + overtaken.size + this.#postponed.size + 1;
    const pageSize = limit > DEFAULT_PAGE_SIZE ? Math.min(limit, MAX_SCAN_LIMIT) : undefined;
    // Among jobs at work the replicas always differ, and QUORUM would read those again one by one.
    const consistency = ranges && gte !== FIRST_KEY ? 'ONE' : 'QUORUM';
    const range = { gte, lt, keysOnly: true, limit, pageSize, consistency, signal } as const;
    let [count, seen] = [0, 0];
    try {
      for await (const { key, version } of this.keys.jobs.scan(range)) {
        const name = textOf(key);
        if ((++seen === limit || count === wanted) && !this.#isBeyond(name)) this.#moreFrom = name;
        const known: Partial<Candidate<T>> | undefined =
          before.get(name) ?? this.#postponed.get(name);
        const { value, dueAtMs = firstDueAtMs(name) } =
          known?.version && compareVersions(known.version, version) === 0 ? known : {};
        if (!overtaken.has(name) && this.#note(name, { key, value, version }, dueAtMs)) count++;
        if (this.#isBeyond(name)) return;
      }
    } catch (error) {
      this.invalidate();
      throw error;
    } finally {
      this.#overtaken = undefined;
    }
  }

  /** Reads this job, and with it the unread ones that follow. Undefined unless it is due. */
  async #readFrom(
    first: Candidate<T>,
    signal: AbortSignal,
    ranges?: Ranges,
  ): Promise<FoundJob<Value<T>> | undefined> {
    const room = Math.min(READ_BYTES, MAX_BYTES - this.#bytesInView);
    const most = Math.min(Math.max(Math.floor(room / (this.#jobBytes + 1)), 1), PAGE_JOBS);
    const end = ranges?.last;
    const following = [...this.jobs.values()]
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
    const range = { gte: first.key, lt: keyAfter(last.key), signal };
    try {
      for await (const job of this.keys.jobs.scan(range)) {
        const name = textOf(job.key);
        const dueAtMs = dueAtMsOf(job.value);
        this.#jobBytes = bytesOf(job.value);
        if (unread.delete(name) && !overtaken.has(name)) {
          if (claimOf(job.value) && dueAtMs > this.nowMs()) ranges?.metRival(name);
          if (name === first.name && dueAtMs <= this.nowMs()) found = job;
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
      ranges?.metRival(deleted);
    }
    return found;
  }

  /** Whether the job is in view now. */
  #note(
    name: string,
    { key, value, version }: FoundJob<Value<T> | undefined>,
    dueAtMs: number,
  ): boolean {
    const soonMs = this.nowMs() + SWEEP_MS;
    const isNew = !this.jobs.has(name);
    if (dueAtMs > soonMs || (isNew && this.#isBeyond(name))) {
      this.#drop(name);
      const isPostponed = dueAtMs > soonMs && firstDueAtMs(name) <= soonMs;
      if (isPostponed && this.#postponed.size < MAX_POSTPONED) {
        this.#postponed.set(name, { version, dueAtMs });
        this.#postponedDueAtMs = Math.min(this.#postponedDueAtMs, dueAtMs);
      } else this.#delayedDueAtMs = Math.min(this.#delayedDueAtMs, dueAtMs);
      return false;
    }
    if (isNew && this.jobs.size >= MAX_JOBS) {
      this.#moreFrom = name;
      return false;
    }
    this.#postponed.delete(name);
    this.#bytesInView -= bytesOf(this.jobs.get(name)?.value);
    const kept = this.#bytesInView + bytesOf(value) <= MAX_BYTES ? value : undefined;
    this.#bytesInView += bytesOf(kept);
    this.jobs.set(name, { name, key, value: kept, version, dueAtMs, hash: hashOfJob(name) });
    return true;
  }

  /** Returns the view as it was. */
  #clear(): ReadonlyMap<string, Candidate<T>> {
    const before = this.jobs;
    this.jobs = new Map();
    this.#bytesInView = 0;
    return before;
  }

  #drop(name: string): void {
    this.#bytesInView -= bytesOf(this.jobs.get(name)?.value);
    this.jobs.delete(name);
  }

  #isBeyond(name: string): boolean {
    return this.#moreFrom !== undefined && name >= this.#moreFrom;
  }

  nowMs(): number {
    return this.keys.connection.stamp().wallMs;
  }
}

/** Reads no more digits than a time has, so that no foreign key seems later than the jobs after it. */
function firstDueAtMs(name: string): number {
  return Number.parseInt(name.slice(0, AFTER_LAST_KEY.length), 10) || 0;
}

function dueAtMsOf(value: Value<unknown>): number {
  return value instanceof Unreadable ? 0 : value.dueAtMs;
}

export function claimOf(value: Value<unknown>): string | undefined {
  return value instanceof Unreadable ? undefined : value.claim;
}

function bytesOf(value: Value<unknown> | undefined): number {
  return value instanceof Unreadable ? value.value.length : (value?.bytes ?? 0);
}
