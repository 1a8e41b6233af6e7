// The public types of `kv.saga`. A saga is a sequence of steps that are eventually either all
// completed or all undone. A run is one execution of a saga.

import { recognizeInAllCopies } from '../../../core/realms.js';
import type { AtomicOptions, UpdateResult } from './linearizable.js';
import type { Key } from './options.js';
import type { KvOf, Lifetime, TransactionWrites } from './transactions.js';

/** Throw this from a step to skip its retries and undo the earlier steps. */
export class SagaAbort extends Error {
  override readonly name = 'SagaAbort';
}

recognizeInAllCopies(SagaAbort, 'SagaAbort');

/**
 * Collects a step's changes to up to 30 keys. They are committed exactly once, after the step
 * returns.
 */
export interface SagaChanges<V, In = never> extends TransactionWrites<V, In> {
  /**
   * Returns a view of these changes that uses the namespace and codec of another Kv on the same
   * connection.
   */
  in<T, I = never>(kv: KvOf<T, I>): SagaChanges<T, I>;
  /**
   * Updates a key like `kv.atomic`. `update` may run several times. If it throws, the step fails.
   */
  update(
    key: Key,
    update: (current: V | undefined) => UpdateResult<V | In>,
    options?: Lifetime & Pick<AtomicOptions, 'keepTtl'>,
  ): void;
}

export interface SagaContext<I, V, In = never> {
  readonly input: I;
  /**
   * An idempotency key that consists of the namespace and `SAGA/RUN/STEP`. It is the same for every
   * attempt of a step and of its `undo`.
   */
  readonly id: string;
  /** The ID that was passed to `run`. */
  readonly runId: string;
  /** True when undoing the step that failed. That step's `tx` changes were never applied. */
  readonly failed: boolean;
  readonly tx: SagaChanges<V, In>;
  /**
   * The return values of the completed steps, by step name. Reading one that could not be stored
   * throws INVALID_ARGUMENT.
   */
  readonly results: Readonly<Record<string, unknown>>;
  /**
   * Aborted when this process stops owning the run. After that, the step does not count as
   * completed even if it returns.
   */
  readonly signal: AbortSignal;
}

export interface SagaStep<I, V, In = never> {
  readonly name: string;
  /** Performs the step, at least once. The return value is stored as JSON, up to 32 KiB. */
  run(context: SagaContext<I, V, In>): unknown;
  /** Compensates for the step after a later step fails permanently. Retried until it succeeds. */
  undo?(context: SagaContext<I, V, In>): unknown;
  /**
   * Also runs `undo` when this step itself fails permanently. Set this for steps that call external
   * systems, where a request that timed out may still have succeeded. Default: false.
   */
  readonly undoOnFailure?: boolean | undefined;
}

export interface SagaOptions {
  /** The maximum number of retries for a step that throws, 0 to 1,000,000. Default: 5. */
  readonly retries?: number | undefined;
  /**
   * The maximum number of concurrent `run` calls on this object, 1 to 1,000,000. Additional calls
   * wait, or reject with OVERLOADED if they keep arriving faster than runs finish. It also limits
   * the runs that each `resume` takes over, up to 1,024. Default: 64, and more while their requests
   * do not have to wait. The default does not count runs that are waiting for a slow step, a retry
   * or another process.
   */
  readonly concurrency?: number | undefined;
  /**
   * How long a process can be unresponsive before its runs are taken over, from 100 ms to one day.
   * Default: 10,000.
   */
  readonly leaseMs?: number | undefined;
  /** How long to keep a finished run, from one minute to 3,650 days. Default: 7 days. */
  readonly keepMs?: number | undefined;
  /**
   * Called for every error that does not stop the saga. Default: emit a process warning, except for
   * a `SagaAbort` and for requests that can be retried.
   */
  readonly onError?: ((error: unknown) => void) | undefined;
}

export type SagaResult =
  | { readonly state: 'done'; readonly results: Readonly<Record<string, unknown>> }
  /** `step` failed permanently with the message `error`, and all earlier steps were undone. */
  | { readonly state: 'undone'; readonly step: string; readonly error: string };

export interface SagaStatus<I> {
  /**
   * The state of the run. `stuck` means that an undo failed and is being retried. `abandoned` means
   * that the owning process has been unresponsive for `leaseMs`. `done` and `undone` are final.
   */
  readonly state: 'running' | 'undoing' | 'stuck' | 'abandoned' | 'done' | 'undone';
  readonly input: I;
  readonly startedAtMs: number;
  /** The names of the completed steps that have not been undone, in order. */
  readonly done: readonly string[];
  /** The return values of those steps, by step name. */
  readonly results: Readonly<Record<string, unknown>>;
  /** The step that failed permanently, and its error message. */
  readonly failed: { readonly step: string; readonly error: string } | undefined;
  /** How many times the current step or undo has failed. */
  readonly failures: number;
  /** The message of its most recent failure. */
  readonly error: string | undefined;
}

/**
 * A workflow whose steps are eventually either all completed or all undone. Other clients can see
 * its intermediate states.
 */
export interface Saga<I> {
  /**
   * Starts a run and waits for it to finish. If a run with this `id` exists, waits for that run and
   * ignores `input`. A failed step is reported in the result, not as an error.
   *
   * If the call rejects, the run may be unfinished. Call `run` again, or let `resume` take it over.
   * @throws NOT_SUPPORTED until the cluster upgrade is finalized.
   */
  run(
    id: string,
    input: I,
    options?: { readonly signal?: AbortSignal | undefined },
  ): Promise<SagaResult>;
  /**
   * Returns the progress of a run, or undefined if it does not exist or finished more than `keepMs`
   * ago.
   */
  status(id: string): Promise<SagaStatus<I> | undefined>;
  /**
   * Takes over the runs of crashed processes in the background, until you stop it or close the
   * connection. `stop` aborts the running steps at once, and waits for them to return, for at most
   * `timeoutMs` if you give one. You can pass `stop` as a listener.
   */
  resume(): {
    stop(options?: { readonly timeoutMs?: number | undefined }): Promise<void>;
    stop(): Promise<void>;
  } & AsyncDisposable;
}
