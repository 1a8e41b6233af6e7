// The storage format of a saga run, which is one execution of a saga. A run has two keys: a log
// that records its progress, and, until it finishes, a lease that names the process working on it.

import { KvError } from '../../../core/errors.js';
import { quoteShellWord } from '../../../core/shell-word.js';
import { jsonCodec, parseJsonFields } from '../../api/codecs/codec.js';
import type { Entry } from '../../api/types/options.js';
import { encodeValue } from '../../api/entry.js';
import type { SagaResult, SagaStatus } from '../../api/types/sagas.js';

export interface DoneStep {
  readonly name: string;
  readonly result?: unknown;
  /** Why the result could not be stored. */
  readonly omitted?: string;
}

/** The record `saga/NAME/run/ID`. */
export interface RunLog {
  readonly input: unknown;
  readonly startedAtMs: number;
  /** Incremented by each change to the log, so that a retried commit is not applied twice. */
  readonly revision: number;
  /**
   * The completed steps that have not been undone, in order. The failed step comes last if it must
   * be undone too.
   */
  readonly done: readonly DoneStep[];
  /** The step that runs next, and may have begun. Logs of release 0.11.0 or older lack it. */
  readonly nextStep?: string | undefined;
  /** Set once a step has failed permanently. From then on, the run is being undone. */
  readonly failed?: { readonly step: string; readonly error: string };
  /** How many times the current step or undo has failed. `error` is its last error message. */
  readonly failures: number;
  readonly error?: string | undefined;
  /** Whether the run has finished, with all steps either completed or undone. */
  readonly isOver: boolean;
}

/**
 * The record `saga/NAME/open/ID`. It starts with the same fields as a lock. Replicas therefore
 * report how long it has been unchanged, which shows whether it has expired.
 */
export interface RunLease {
  readonly holder: string;
  readonly ttlMs: number;
  /**
   * The identity of the cluster, or empty if unknown. A cluster that was restored from a backup has
   * another identity, and so does not resume the run and repeat its steps.
   */
  readonly cluster: string;
}

export function encodeRunRecord(record: RunLog | RunLease): Uint8Array {
  return encodeValue(jsonCodec, record);
}

/**
 * The lease that marks a run whose log is unreadable. Its `cluster` matches no real cluster, so
 * `resume` skips the run, also in earlier releases. `saga.run` can still continue it once the log
 * is repaired.
 */
export const UNREADABLE_RUN_LEASE: RunLease = { holder: '', ttlMs: 0, cluster: 'set aside' };

/** Parses the log of a run. Returns undefined if the bytes are missing or malformed. */
export function parseRunLog(bytes: Uint8Array | undefined): RunLog | undefined {
  const log = parseJsonFields<RunLog>(bytes);
  const isLog =
    [log.startedAtMs, log.revision, log.failures].every(Number.isSafeInteger) &&
    typeof log.isOver === 'boolean' &&
    Array.isArray(log.done) &&
    log.done.every((step: { name?: unknown } | null) => typeof step?.name === 'string');
  return isLog ? (log as RunLog) : undefined;
}

/** Parses the lease of a run. Returns undefined if the bytes are missing or malformed. */
export function parseRunLease(bytes: Uint8Array | undefined): RunLease | undefined {
  const { holder, ttlMs, cluster } = parseJsonFields<RunLease>(bytes);
  const isLease =
    typeof holder === 'string' && typeof ttlMs === 'number' && typeof cluster === 'string';
  return isLease ? { holder, ttlMs, cluster } : undefined;
}

export class UnreadableRunError extends KvError {
  constructor(logKey: Uint8Array, leaseKey: Uint8Array) {
    const [log, lease] = [Buffer.from(logKey).toString(), Buffer.from(leaseKey).toString()];
    super(
      'INVALID_ARGUMENT',
      `The key ${log} does not hold the log of a run, so the run is set aside.`,
      {
        advice: `Repair the value and call run with the same id. Or delete the keys ${quoteShellWord(log)} and ${quoteShellWord(lease)}, in which case the completed steps are never undone.`,
      },
    );
  }
}

/**
 * Builds the result of `saga.status`. A run is abandoned if its lease has not been renewed within
 * its TTL.
 */
export function buildSagaStatus<I>(
  log: RunLog,
  lease: Entry<Uint8Array> | undefined,
  wallMs: number,
): SagaStatus<I> {
  const { input, startedAtMs, failed, failures, error } = log;
  const leaseAgeMs = wallMs - (lease?.version.wallMs ?? wallMs);
  // While a run is being undone, `failures` counts the failures of the current undo.
  let state: SagaStatus<I>['state'] = !failed ? 'running' : failures > 0 ? 'stuck' : 'undoing';
  if (leaseAgeMs > (parseRunLease(lease?.value)?.ttlMs ?? 0)) state = 'abandoned';
  if (log.isOver) state = failed ? 'undone' : 'done';
  const done = log.done.map(({ name }) => name).filter((name) => name !== failed?.step);
  const results = collectStepResults(log);
  return { state, input: input as I, startedAtMs, done, results, failed, failures, error };
}

/** Returns the results of the completed steps, by step name. Reading an omitted one throws. */
export function collectStepResults({ done, failed }: RunLog): Record<string, unknown> {
  const steps = done.filter(({ name }) => name !== failed?.step);
  const results = Object.fromEntries(steps.map(({ name, result }) => [name, result]));
  for (const { name, omitted } of steps) {
    if (omitted === undefined) continue;
    const get = (): never => {
      throw createOmittedResultError(name, omitted);
    };
    Object.defineProperty(results, name, { get });
  }
  return results;
}

export function createOmittedResultError(step: string, reason: string): KvError {
  const message = `The step "${step}" has completed, but its result was omitted: ${reason}`;
  const advice =
    'Return JSON of at most 32 KiB from the step, or nothing. Store larger data with tx.put.';
  return new KvError('INVALID_ARGUMENT', message, { advice });
}

/** Builds the result of a finished run. */
export function toSagaResult(log: RunLog): SagaResult {
  return log.failed
    ? { state: 'undone', ...log.failed }
    : { state: 'done', results: collectStepResults(log) };
}
