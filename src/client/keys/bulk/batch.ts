// Runs the per-key operations of a bulk SDK call, such as `kv.batch` or `kv.getMany`, with bounded
// concurrency.

import { KvError } from '../../../core/errors.js';
import { ClientOperation } from '../../requests/operation.js';
import type { ResultSink } from '../../requests/operation.js';
import type { Connection } from '../../connection/connection.js';
import type { BackloggedBatch } from '../../requests/ordering/backlog.js';
import { linkToSignal, unlinkFromSignal } from '../../../core/signals.js';
import { getRequestState } from '../../requests/request-state.js';

/**
 * The maximum number of operations that one batch has in flight. It is large enough to fill
 * messages and group commits, and small enough not to overload a node.
 */
const MAX_IN_FLIGHT = 512;

/** Tells a `Batch` how to turn its items into operations. */
interface BatchStrategy<T, R> {
  /** Whether any item may write. */
  readonly writes: boolean;
  /** If set, no operation starts after the first failure, and `run` resolves then. */
  readonly stopsOnFailure: boolean;
  /** Returns the item's key, or undefined if the item sends no request. */
  keyOf(item: T): Uint8Array | undefined;
  /**
   * Creates the item's operation, which passes its result or error to `sink`, along with `index`.
   * If this method throws a KvError, the item fails.
   */
  createOperation(item: T, sink: ResultSink<R>, index: number): ClientOperation;
}

export interface BatchOutcome<R> {
  /** The results in item order. The result of an item that was not started may be undefined. */
  readonly results: readonly (R | KvError | undefined)[];
  /** The failure that occurred first, which need not have the lowest index. */
  readonly firstFailure: { readonly index: number; readonly error: KvError } | undefined;
  /** How many items were started, counting from index 0. */
  readonly startedCount: number;
}

/**
 * Runs one operation for each item. Each operation has its own result, and its own deadline that
 * counts from its start. `signal` cancels the operations in flight and starts no more.
 *
 * Calls on one key must take effect in order. After `putMany(items); get('z')`, the put of 'z' may
 * not have started yet. A batch that writes therefore joins the connection's *backlog*, the list of
 * batches with unstarted items. Before the get is sent, the backlog calls `startEarly` for that
 * put.
 */
export class Batch<T, R> implements ResultSink<R>, BackloggedBatch {
  /** The operation of an item while it is in flight, then its result. */
  readonly #results: (ClientOperation | R | KvError | undefined)[];
  #firstFailure: BatchOutcome<R>['firstFailure'];
  /** The index of the next item to start in order. `startEarly` does not advance it. */
  #startedCount = 0;
  /** The indexes of items that were started early because of a later call on the same key. */
  #startedEarly: Set<number> | undefined;
  #isBacklogged = false;
  #inFlight = 0;
  #isStarting = false;
  #stopped = false;
  #resolve: ((outcome: BatchOutcome<R>) => void) | undefined;

  constructor(
    private readonly connection: Connection,
    private readonly items: readonly T[],
    private readonly signal: AbortSignal | undefined,
    private readonly strategy: BatchStrategy<T, R>,
  ) {
    this.#results = items.map(() => undefined);
  }

  run(): Promise<BatchOutcome<R>> {
    return new Promise((resolve) => {
      this.#resolve = resolve;
      // Makes the signal call `this.abort`.
      if (this.signal !== undefined) linkToSignal(this.signal, this);
      this.#startMoreOrFinish();
      this.#isBacklogged = this.strategy.writes && this.#hasMore;
      if (this.#isBacklogged) getRequestState(this.connection).backlog.add(this);
    });
  }

  /** Yields the index and key of each item that is waiting to start. The backlog calls this. */
  *unstartedKeys(): Iterable<readonly [number, Uint8Array]> {
    for (let index = this.#startedCount; index < this.items.length; index++) {
      const key = this.strategy.keyOf(this.items[index] as T);
      if (key !== undefined) yield [index, key];
    }
  }

  /** Starts an item before the batch has reached it. The backlog calls this. */
  startEarly(index: number): void {
    if (this.#stopped) return;
    (this.#startedEarly ??= new Set()).add(index);
    this.#start(index);
  }

  #wasStartedEarly(index: number): boolean {
    return this.#startedEarly?.has(index) === true;
  }

  get #hasMore(): boolean {
    return !this.#stopped && this.#startedCount < this.items.length;
  }

  /**
   * Starts operations up to the limit, and finishes the batch when none remain. An operation that
   * completes synchronously calls this again, so `#isStarting` guards against reentry.
   */
  #startMoreOrFinish(): void {
    if (this.#isStarting) return;
    this.#isStarting = true;
    const { backlog } = getRequestState(this.connection);
    while (this.#hasMore && this.#inFlight < MAX_IN_FLIGHT) {
      const index = this.#startedCount;
      const key = this.strategy.keyOf(this.items[index] as T);
      // First start any earlier items with this key that are waiting in the backlog.
      if (key !== undefined && !this.#wasStartedEarly(index)) backlog.startBefore(key, this, index);
      // One of those items may have failed or aborted this batch synchronously.
      if (this.#stopped) break;
      this.#startedCount++;
      if (!this.#wasStartedEarly(index)) this.#start(index);
    }
    this.#isStarting = false;
    if (this.#hasMore) return;
    if (this.#isBacklogged) backlog.delete(this);
    this.#isBacklogged = false;
    const failedEarly = this.strategy.stopsOnFailure && this.#firstFailure !== undefined;
    if (failedEarly || this.#inFlight === 0) this.#finish();
  }

  #start(index: number): void {
    this.#inFlight++;
    let operation: ClientOperation;
    try {
      operation = this.strategy.createOperation(this.items[index] as T, this, index);
    } catch (error) {
      if (error instanceof KvError) return this.onFailure(index, error);
      throw error;
    }
    this.#results[index] = operation;
    operation.submit();
  }

  onSuccess(index: number, result: R): void {
    this.#results[index] = result;
    this.#inFlight--;
    this.#startMoreOrFinish();
  }

  onFailure(index: number, error: KvError): void {
    this.#results[index] = error;
    this.#inFlight--;
    this.#firstFailure ??= { index, error };
    if (this.strategy.stopsOnFailure) this.#stopped = true;
    this.#startMoreOrFinish();
  }

  /** Called when the signal fires. */
  abort(cause: unknown): void {
    this.#stopped = true;
    const error = new KvError('CANCELLED', 'The caller canceled the batch.', { cause });
    for (let index = this.items.length - 1; index >= 0; index--) {
      const item = this.#results[index];
      if (item instanceof ClientOperation) item.abort(cause);
    }
    for (let index = this.#startedCount; index < this.items.length; index++)
      if (!this.#wasStartedEarly(index)) this.#results[index] = error;
    this.#firstFailure ??= { index: this.#startedCount, error };
    this.#startMoreOrFinish();
  }

  #finish(): void {
    if (this.signal !== undefined) unlinkFromSignal(this.signal, this);
    this.#resolve?.({
      results: this.#results as (R | KvError | undefined)[],
      firstFailure: this.#firstFailure,
      startedCount: this.#startedCount,
    });
  }
}

/**
 * Throws the first failed item's error, if any, as the error of the whole call. If the call
 * `writes` and started several items, the outcome is unknown, because the others may have taken
 * effect. `field` names the call's list argument in the message, as in `keys[3]: ...`.
 */
export function throwFirstFailure(
  outcome: BatchOutcome<unknown>,
  field: string,
  writes: boolean,
): void {
  if (outcome.firstFailure === undefined) return;
  const { index, error } = outcome.firstFailure;
  throw new KvError(error.code, `${field}[${index}]: ${error.message}`, {
    outcome: writes && outcome.startedCount > 1 ? 'unknown' : error.outcome,
    cause: error,
    ...(error.node === undefined ? {} : { node: error.node }),
    ...(error.version === undefined ? {} : { version: error.version }),
    ...(error.requestId === undefined ? {} : { requestId: error.requestId }),
    ...(error.receipt === undefined ? {} : { receipt: error.receipt }),
  });
}
