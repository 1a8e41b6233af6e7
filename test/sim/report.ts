// Formats the results of runs for the terminal.

import type { Violation } from './check/evidence.js';
import { describeEntry } from './clients/history.js';
import type { RunResult } from './run.js';
import type { Job } from './simulate.js';
import { describeLaw, lawsOf, type Law } from './check/laws.js';

/** A run in numbers, small enough to hand from one thread to another. */
export interface RunSummary {
  readonly seed: number;
  readonly nodes: number;
  readonly virtualMs: number;
  readonly events: number;
  readonly operations: number;
  readonly succeeded: number;
  readonly faults: Readonly<Record<string, number>>;
  readonly commits: Readonly<Record<string, number>>;
  readonly traceHash: string;
  readonly isVoid: boolean;
  readonly violations: number;
  /** The violated laws. */
  readonly laws: readonly Law[];
  /** The assertions that failed. */
  readonly assertions: readonly string[];
  /** The violations as text, with the trace that led to the first. Empty if there are none. */
  readonly story: string;
}

/** The most trace lines in a `story`. */
const STORY_LINES = 60;
/** The trace of a `story` starts this long before the first operation of the violation. */
const BEFORE_MS = 100;
const STORY_VIOLATIONS = 5;

export function summarize(result: RunResult): RunSummary {
  return {
    seed: result.seed,
    nodes: result.shape.nodes,
    virtualMs: result.virtualMs,
    events: result.events,
    operations: result.operations,
    succeeded: result.succeeded,
    faults: result.faults,
    commits: result.commits,
    traceHash: result.traceHash,
    isVoid: result.isVoid,
    violations: result.violations.length,
    laws: lawsOf(result.violations),
    assertions: result.assertions,
    story: result.violations.length === 0 ? '' : storyOf(result),
  };
}

function isViolated(laws: readonly Law[]): boolean {
  return laws.some((law) => law !== 'undecided');
}

function storyOf({ violations, trace }: RunResult): string {
  const told = violations.slice(0, STORY_VIOLATIONS).map(describeViolation);
  const untold = violations.length - told.length;
  if (untold > 0) told.push(`and ${untold} more`);
  const lines = relevantLines(violations[0] as Violation, trace);
  return [...told, ...(lines.length === 0 ? [] : ['what led to the first:', ...lines])].join('\n');
}

function describeViolation({ law, key, problem, entries }: Violation): string {
  const head = `${describeLaw(law)}${key === '' ? '' : `: ${key}`}: ${problem}`;
  return [head, ...entries.slice(0, 8).map((entry) => `    ${describeEntry(entry)}`)].join('\n');
}

/**
 * The lines about the key, and those about nodes and faults, around the operations that show the
 * violation.
 */
function relevantLines(
  { law, key, entries }: Violation,
  trace: readonly string[],
): readonly string[] {
  // A leak is found long after its cause.
  if (law === 'bytes-released') return [];
  const fromMs = Math.min(...entries.map((entry) => entry.callMs)) - BEFORE_MS;
  const toMs = Math.max(...entries.map((entry) => entry.returnMs));
  const ofClients = /^c\d+ /;
  const relevant = trace.filter((line) => {
    const atMs = Number.parseFloat(line);
    if (entries.length > 0 && (atMs < fromMs || atMs > toMs)) return false;
    const rest = line.slice(12);
    return key === '' || rest.includes(` ${key} `) || rest.includes('--') || !/ key\//.test(rest)
      ? !(ofClients.test(rest) && / (open|broken)/.test(rest))
      : false;
  });
  return relevant.slice(-STORY_LINES);
}

/** Says whether a failed run violated a law, or could not be decided. */
export function describeFailure({ laws }: RunSummary): string {
  return isViolated(laws)
    ? 'violates a law'
    : 'could not be judged, which is a problem of the checker';
}

/** What to type to see the run again, with its trace. */
export function replayCommand(job: Job): string {
  const { seed, nodes, regions, faultsMs, faults, defect, cells, changes, transactions } = job;
  return [
    `npm run sim -- --seed ${seed}`,
    ...(nodes === undefined ? [] : [`--nodes ${nodes}`]),
    ...(regions === undefined ? [] : [`--regions ${regions}`]),
    ...(faultsMs === undefined ? [] : [`--minutes ${faultsMs / 60_000}`]),
    ...(faults === undefined
      ? []
      : [`--faults ${faults.length === 0 ? 'none' : faults.join(',')}`]),
    ...(cells === true ? ['--cells'] : []),
    ...(changes === true ? ['--changes'] : []),
    ...(transactions === true ? ['--transactions'] : []),
    ...(defect === undefined ? [] : [`--defect '${defect}'`]),
  ].join(' ');
}

function addCounts(totals: Map<string, number>, counts: Readonly<Record<string, number>>): void {
  for (const [name, count] of Object.entries(counts))
    totals.set(name, (totals.get(name) ?? 0) + count);
}

function describeCounts(totals: ReadonlyMap<string, number>): string {
  return (
    Array.from(totals, ([name, count]) => `${name} ${count}`)
      .sort()
      .join(', ') || 'none'
  );
}

/** Many runs in numbers. */
export class Totals {
  runs = 0;
  virtualMs = 0;
  operations = 0;
  succeeded = 0;
  events = 0;
  /** The number of violations, and of runs that had any. */
  violations = 0;
  violated = 0;
  /** Runs that the checker could not decide, with or without other violations. */
  undecided = 0;
  isVoid = 0;
  readonly faults = new Map<string, number>();
  readonly commits = new Map<string, number>();
  /** For each assertion, the number of runs in which it failed. */
  readonly assertions = new Map<string, number>();

  add(summary: RunSummary): void {
    this.runs++;
    this.virtualMs += summary.virtualMs;
    this.operations += summary.operations;
    this.succeeded += summary.succeeded;
    this.events += summary.events;
    if (summary.laws.includes('undecided')) this.undecided++;
    if (isViolated(summary.laws)) {
      this.violations += summary.violations;
      this.violated++;
    }
    if (summary.isVoid) this.isVoid++;
    for (const message of summary.assertions)
      this.assertions.set(message, (this.assertions.get(message) ?? 0) + 1);
    addCounts(this.faults, summary.faults);
    addCounts(this.commits, summary.commits);
  }

  /** Whether a law was violated or not judged, or an assertion failed. */
  get failed(): boolean {
    return this.violated + this.undecided + this.assertions.size > 0;
  }

  describe(elapsedMs: number): string {
    const hours = this.virtualMs / 3_600_000;
    const assertions = [...this.assertions].map(([message, runs]) => `${message} (${runs} runs)`);
    const rows: readonly (readonly [string, string])[] = [
      ['seeds', `${this.runs}`],
      ['virtual cluster-hours', hours.toFixed(2)],
      ['operations', `${this.operations}, of which ${this.succeeded} succeeded`],
      ['faults', describeCounts(this.faults)],
      ['commit paths', describeCounts(this.commits)],
      ['violations', this.violated === 0 ? '0' : `${this.violations} in ${this.violated} runs`],
      ['failed assertions', assertions.join('; ') || '0'],
      ['undecided runs', `${this.undecided}`],
      ['void runs', `${this.isVoid}`],
      ['virtual seconds a second', (this.virtualMs / elapsedMs).toFixed(0)],
    ];
    return rows.map(([name, value]) => `${name.padEnd(26)}${value}`).join('\n');
  }
}
