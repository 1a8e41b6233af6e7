import { compareVersions } from '../../core/records/version.js';
import type { Connection } from '../connection.js';
import { MAX_JOBS, type Candidate, type JobView, type NextJob } from './job-view.js';
import { STEAL_AFTER_MS } from './job-sharding.js';

/**
 * One job in 32, chosen by its hash, is marked. A marked job starts a range unless another one is
 * among the next 31 jobs. So a range has at least 32 jobs, and about 90 on average.
 */
const MARK_JOBS = 32;
/** A worker that meets no other joins ranges, up to this many jobs. */
const LONE_JOBS = 256;
/** The other jobs of a range wait this long, at most, for the answer to its first claim. */
const PROBE_MS = 1_000;
/** With fewer due jobs, the worker watches again. */
const UNTIL_JOBS = 32;

type View = ReadonlyMap<string, Candidate<unknown>>;

interface Range {
  readonly jobs: string[];
  readonly isTaken: boolean;
}

/**
 * Shares out a backlog among workers that do not watch it.
 *
 * The hashes of the keys cut it into ranges of consecutive jobs, in the same places for all workers.
 * Whoever wins the first job of a range goes on with the others, and claims each when it has room for
 * it. Nothing is stored or reserved: a range counts as taken if it has changed since the last look.
 * So the range of a worker that is slow or gone is soon free again, and a wrong guess costs claims.
 */
export class JobRanges<T> {
  #free: string[][] = [];
  /** The jobs of this worker's range, of which `#at` are handed out. */
  #range: string[] = [];
  #at = 0;
  #hasWon = false;
  /** The first claim of the range, while it is in flight. The others wait for it. */
  #probe: string | undefined;
  #sawConflict = false;
  #probedAtMs = 0;
  /** Set while all ranges are found taken. After this time, the worker takes half of one. */
  #idleUntilMs: number | undefined;

  constructor(
    private readonly connection: Connection,
    private readonly view: JobView<T>,
  ) {
    this.#plan(view.jobs);
  }

  get last(): string | undefined {
    return this.#range.at(-1);
  }

  /** Scans the jobs in view again after each range. Undefined once the backlog is gone. */
  async next(signal: AbortSignal): Promise<NextJob<T> | undefined> {
    const { view } = this;
    for (;;) {
      const name = this.#nextName();
      if (typeof name === 'number') return name;
      if (name === undefined) {
        const before = view.jobs;
        await view.look(MAX_JOBS, signal, this);
        if (!view.hasDue(UNTIL_JOBS)) return undefined;
        this.#plan(before);
        continue;
      }
      const job = view.jobs.get(name);
      const found = job && job.dueAtMs <= view.nowMs() && (await view.take(job, signal, this));
      if (!found) continue;
      if (!this.#hasWon) [this.#probe, this.#probedAtMs] = [name, this.connection.nowMs()];
      return found;
    }
  }

  /** Finds the free ranges from two looks at the queue. Jobs of this worker must be in neither. */
  #plan(before: View): void {
    const ranges = rangesOf(before, this.view.jobs, this.view.nowMs());
    const left = ranges.filter(({ jobs }) => jobs.length > 0);
    this.#sawConflict = ranges.some(({ isTaken }) => isTaken);
    this.#free = left.filter(({ isTaken }) => !isTaken).map(({ jobs }) => jobs);
    if (this.#hasWon && !this.#sawConflict) this.#free = [this.#free.flat().slice(0, LONE_JOBS)];
    const nowMs = this.connection.nowMs();
    if (this.#free.length > 0 || left.length === 0) this.#idleUntilMs = undefined;
    else if (this.#idleUntilMs === undefined) this.#idleUntilMs = nowMs + STEAL_AFTER_MS;
    else {
      const { jobs } = left[this.#draw(left.length)] as Range;
      this.#free = [jobs.slice(jobs.length >> 1)];
    }
    this.#begin();
  }

  /** The next job, or the milliseconds to wait, or undefined if it is time for another look. */
  #nextName(): string | number | undefined {
    const nowMs = this.connection.nowMs();
    const probeMs = this.#probedAtMs + PROBE_MS - nowMs;
    if (this.#probe !== undefined && probeMs > 0) return probeMs;
    if (this.#at >= this.#range.length && !this.#hasWon && this.#free.length > 0) this.#begin();
    const idleMs = (this.#idleUntilMs ?? 0) - nowMs;
    return this.#range[this.#at++] ?? (idleMs > 0 ? idleMs : undefined);
  }

  claimed(name: string, hasWon: boolean): void {
    if (!hasWon) this.metRival(name);
    else this.#hasWon ||= this.#range.includes(name);
    this.ended(name);
  }

  /** The job may have ended without a claim. */
  ended(name: string): void {
    if (name === this.#probe) this.#probe = undefined;
  }

  /** Leaves the range to the other worker from this job on. */
  metRival(name: string): void {
    const at = this.#range.indexOf(name);
    if (at < 0) return;
    this.#range.length = at;
    this.#sawConflict = true;
  }

  #begin(): void {
    // Workers that all try the oldest free range would mostly lose.
    const choices = this.#sawConflict ? this.#free.length : 1;
    this.#range = this.#free.splice(this.#draw(choices), 1)[0] ?? [];
    this.#at = 0;
    this.#hasWon = false;
    this.#probe = undefined;
  }

  #draw(count: number): number {
    return count > 1 ? this.connection.anyHash() % count : 0;
  }
}

/** Cuts the due jobs into ranges. A job that is gone or has changed begins one that is taken. */
function rangesOf(before: View, now: View, wallMs: number): Range[] {
  const names = [...new Set([...before.keys(), ...now.keys()])].sort();
  const isMark = names.map(
    (name) => ((now.get(name) ?? before.get(name))?.hash ?? 0) % MARK_JOBS === 0,
  );
  let range: Range = { jobs: [], isTaken: false };
  const ranges = [range];
  for (const [at, name] of names.entries()) {
    const [old, job] = [before.get(name), now.get(name)];
    const isTaken = !job || (!!old && compareVersions(old.version, job.version) !== 0);
    const begins = isMark[at] && !isMark.slice(at + 1, at + MARK_JOBS).includes(true);
    if (isTaken || begins) ranges.push((range = { jobs: [], isTaken }));
    if (!isTaken && job.dueAtMs <= wallMs) range.jobs.push(name);
  }
  return ranges;
}
