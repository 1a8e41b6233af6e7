import { compareVersions, type Version } from '../../core/records/version.js';
import type { Connection } from '../connection.js';

/**
 * By its hash, one job in so many is a mark. It begins a run unless another mark follows within so
 * many jobs. So runs are never shorter than this, and have about 90 jobs.
 */
const MARK_JOBS = 32;
/** A worker without rivals joins runs until it has so many jobs. */
const LONE_JOBS = 256;
/** A first claim that is not answered for so long holds up the others no longer. */
const PROBE_MS = 1_000;
/** An idle worker leaves a job to a busy one for so long. */
export const STEAL_AFTER_MS = 50;

type View = ReadonlyMap<
  string,
  { readonly hash: number; readonly version: Version; readonly dueAtMs: number }
>;

interface Run {
  readonly jobs: string[];
  readonly isTaken: boolean;
}

/**
 * Shares out a backlog among workers that do not watch it.
 *
 * The hashes of the keys cut it into runs of consecutive jobs, in the same places for all workers.
 * Whoever wins the first job of a run goes on with the others, and claims each when it has room for
 * it. Nothing is stored or reserved: a run counts as taken if it has changed since the last look.
 * So the run of a worker that is slow or gone is soon free again, and a wrong guess costs claims.
 */
export class JobRuns {
  #free: string[][] = [];
  /** The jobs of this worker's run, of which `#at` are handed out. */
  #run: string[] = [];
  #at = 0;
  #hasWon = false;
  /** The first claim of the run, while it is under way. The others wait for it. */
  #probe: string | undefined;
  #hasRivals = false;
  #probedAtMs = 0;
  /** Set while looks find every run taken. From then on, this worker takes half of one. */
  #idleUntilMs: number | undefined;

  constructor(private readonly connection: Connection) {}

  /** The last job of the run. */
  get last(): string | undefined {
    return this.#run.at(-1);
  }

  /** Finds the free runs from two looks at the queue. Jobs of this worker must be in neither. */
  plan(before: View, now: View, wallMs: number): void {
    const runs = runsOf(before, now, wallMs);
    const left = runs.filter(({ jobs }) => jobs.length > 0);
    this.#hasRivals = runs.some(({ isTaken }) => isTaken);
    this.#free = left.filter(({ isTaken }) => !isTaken).map(({ jobs }) => jobs);
    if (this.#hasWon && !this.#hasRivals) this.#free = [this.#free.flat().slice(0, LONE_JOBS)];
    const nowMs = this.connection.nowMs();
    if (this.#free.length > 0 || left.length === 0) this.#idleUntilMs = undefined;
    else if (this.#idleUntilMs === undefined) this.#idleUntilMs = nowMs + STEAL_AFTER_MS;
    else {
      const { jobs } = left[this.#draw(left.length)] as Run;
      this.#free = [jobs.slice(jobs.length >> 1)];
    }
    this.#begin();
  }

  /** The next job, or the milliseconds to wait, or undefined if it is time for another look. */
  next(): string | number | undefined {
    const nowMs = this.connection.nowMs();
    const probeMs = this.#probedAtMs + PROBE_MS - nowMs;
    if (this.#probe !== undefined && probeMs > 0) return probeMs;
    if (this.#at >= this.#run.length && !this.#hasWon && this.#free.length > 0) this.#begin();
    const idleMs = (this.#idleUntilMs ?? 0) - nowMs;
    return this.#run[this.#at++] ?? (idleMs > 0 ? idleMs : undefined);
  }

  claiming(name: string): void {
    if (this.#hasWon) return;
    this.#probe = name;
    this.#probedAtMs = this.connection.nowMs();
  }

  claimed(name: string, hasWon: boolean): void {
    if (!hasWon) this.metRival(name);
    else this.#hasWon ||= this.#run.includes(name);
    this.ended(name);
  }

  /** The job may have ended without a claim. */
  ended(name: string): void {
    if (name === this.#probe) this.#probe = undefined;
  }

  /** Leaves the run to the other worker from this job on. */
  metRival(name: string): void {
    const at = this.#run.indexOf(name);
    if (at < 0) return;
    this.#run.length = at;
    this.#hasRivals = true;
  }

  #begin(): void {
    // Workers that all try the oldest free run would mostly lose.
    const choices = this.#hasRivals ? this.#free.length : 1;
    this.#run = this.#free.splice(this.#draw(choices), 1)[0] ?? [];
    this.#at = 0;
    this.#hasWon = false;
    this.#probe = undefined;
  }

  #draw(count: number): number {
    return count > 1 ? this.connection.anyHash() % count : 0;
  }
}

/** Cuts the due jobs into runs. A job that is gone or has changed begins one that is taken. */
function runsOf(before: View, now: View, wallMs: number): Run[] {
  const names = [...new Set([...before.keys(), ...now.keys()])].sort();
  const isMark = names.map(
    (name) => ((now.get(name) ?? before.get(name))?.hash ?? 0) % MARK_JOBS === 0,
  );
  let run: Run = { jobs: [], isTaken: false };
  const runs = [run];
  for (const [at, name] of names.entries()) {
    const [old, job] = [before.get(name), now.get(name)];
    const isTaken = !job || (!!old && compareVersions(old.version, job.version) !== 0);
    const begins = isMark[at] && !isMark.slice(at + 1, at + MARK_JOBS).includes(true);
    if (isTaken || begins) runs.push((run = { jobs: [], isTaken }));
    if (!isTaken && job.dueAtMs <= wallMs) run.jobs.push(name);
  }
  return runs;
}
