import { recognizeInAllCopies } from '../../core/realms.js';
import type { Key } from '../options.js';
import type { AddOptions, Queue } from '../queues/queue-types.js';
import type { Stream } from '../streams/stream-types.js';
import type { KvOf, Lifetime } from '../transactions/transaction-types.js';

/** A step throws this to give up at once. The steps before it are then undone. */
export class SagaAbort extends Error {
  override readonly name = 'SagaAbort';
}

recognizeInAllCopies(SagaAbort, 'SagaAbort');

/** The changes of one step, to up to 30 keys. They take effect exactly once, after it has returned. */
export interface SagaChanges<V> {
  /** The same changes, with the namespace and codec of another Kv of this connection. */
  in<T>(kv: KvOf<T>): SagaChanges<T>;
  /** Stores the value when the step has returned. */
  put(key: Key, value: V, options?: Lifetime): void;
  /** Deletes the key when the step has returned. */
  delete(key: Key): void;
  /** As `kv.atomic`: `update` may run many times. If it throws, the step has failed. */
  update(key: Key, update: (current: V | undefined) => V | undefined, options?: Lifetime): void;
  /** As `queue.add`. Counts as one key, or as two with an `id`. */
  add<T>(queue: Queue<T>, data: T, options?: AddOptions): void;
  /** Appends at the end of the stream. Counts as one key. */
  append<E>(stream: Stream<E>, events: readonly E[]): void;
}

export interface SagaContext<I, V> {
  readonly input: I;
  /** The namespace and `SAGA/RUN/STEP`: the same in all attempts of a step and of its `undo`. */
  readonly id: string;
  /** The id that was given to `run`. */
  readonly runId: string;
  /** True in the `undo` of the step that has failed. Its changes through `tx` were never made. */
  readonly failed: boolean;
  readonly tx: SagaChanges<V>;
  /** What the steps that are done have returned, by their names. */
  readonly results: Readonly<Record<string, unknown>>;
  /** Fires when this process no longer works on the run. The step is then not done, even if it returns. */
  readonly signal: AbortSignal;
}

export interface SagaStep<I, V> {
  readonly name: string;
  /** Runs at least once. What it returns is stored as JSON. */
  run(context: SagaContext<I, V>): unknown;
  /** Runs if a later step has failed for good, and again until it succeeds. */
  undo?(context: SagaContext<I, V>): unknown;
  /**
   * Runs `undo` also if this step itself has failed for good. Set it if the step calls another
   * system: a payment that timed out may have been made. Default: false.
   */
  readonly undoOnFailure?: boolean | undefined;
}

export interface SagaOptions {
  /** How often a step that throws is tried again, 0 to 1,000,000. Default: 5. */
  readonly retries?: number | undefined;
  /**
   * How many calls of `run` this object works on at once, 1 to 1,000,000, and how many runs each
   * `resume` takes over (1,024 at most). Further calls wait, or reject with OVERLOADED if more keep
   * coming than end. Default: 64, not counting runs that wait for a slow step, a retry or a
   * process.
   */
  readonly concurrency?: number | undefined;
  /**
   * After how much silence of its process a run is taken over, 100 ms to a day. Default: 10,000.
   */
  readonly leaseMs?: number | undefined;
  /** How long a run is remembered after its end, a minute to 3,650 days. Default: 7 days. */
  readonly keepMs?: number | undefined;
  /** Told of each failure after which the saga goes on. Default: unreadable runs become warnings. */
  readonly onError?: ((error: unknown) => void) | undefined;
}

export type SagaResult =
  | { readonly state: 'done'; readonly results: Readonly<Record<string, unknown>> }
  /** `step` has failed for good, with this message. All steps before it are undone. */
  | { readonly state: 'undone'; readonly step: string; readonly error: string };

export interface SagaStatus<I> {
  /**
   * `stuck`: an undo has failed, and is being tried again. `abandoned`: the process of the run has
   * been silent for `leaseMs`. `done` and `undone` are final.
   */
  readonly state: 'running' | 'undoing' | 'stuck' | 'abandoned' | 'done' | 'undone';
  readonly input: I;
  readonly startedAtMs: number;
  /** The steps that are done and not undone, in order. */
  readonly done: readonly string[];
  /** What they have returned, by their names. */
  readonly results: Readonly<Record<string, unknown>>;
  /** The step that has failed for good. */
  readonly failed: { readonly step: string; readonly error: string } | undefined;
  /** How often the present step or undo has failed, and its last message. */
  readonly failures: number;
  readonly error: string | undefined;
}

/** Steps that are all done or all undone in the end. Others see the states in between. */
export interface Saga<I> {
  /**
   * Resolves when the run `id` has ended. If it exists already, this joins it and ignores `input`.
   * After a rejection the run may still be open: call this again, or leave it to `resume`.
   * @throws NOT_SUPPORTED until the upgrade of the cluster is final. A failed step is a result.
   */
  run(
    id: string,
    input: I,
    options?: { readonly signal?: AbortSignal | undefined },
  ): Promise<SagaResult>;
  /** How far the run has come. Undefined if there is none, or `keepMs` has passed since its end. */
  status(id: string): Promise<SagaStatus<I> | undefined>;
  /** Takes over runs whose process has died, until it is stopped or the connection is closed. */
  resume(): { stop(): Promise<void> } & AsyncDisposable;
}
