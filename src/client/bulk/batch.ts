import { KvError } from '../../core/errors.js';
import { ClientOperation } from '../requests/operation.js';
import type { Outlet } from '../requests/operation.js';
import type { Connection } from '../connection.js';
import type { Backlogged } from '../ordering/backlog.js';
import { abortWith, releaseFrom } from '../requests/signals.js';

/**
 * Operations of one batch in flight at a time. Enough to fill messages and group commits, few
 * enough not to overload a node.
 */
const LANES = 512;

/** How the items of a batch are carried out. */
interface ItemKind<T, R> {
  /** Whether any item may write. */
  readonly writes: boolean;
  /** If set, no operation starts after the first failure, and `run` resolves then. */
  readonly untilFailure: boolean;
  /** Undefined for an item that sends nothing. */
  keyOf(item: T): Uint8Array | undefined;
  /** Creates the operation, which reports to `outlet`. A KvError that it throws fails the item. */
  make(item: T, outlet: Outlet<R>, index: number): ClientOperation;
}

export interface BatchOutcome<R> {
  /** In the order of the items. Also undefined for items that were not started. */
  readonly results: readonly (R | KvError | undefined)[];
  /** The failure that came first in time. */
  readonly firstFailure: { readonly index: number; readonly error: KvError } | undefined;
  /** How many items were started, from the front. */
  readonly begun: number;
}

/**
 * Carries out many operations, at most `LANES` at a time. Each has its own result, and its own
 * deadline counted from its start. `signal` cancels the operations in flight and starts no more.
 */
export class Batch<T, R> implements Outlet<R>, Backlogged {
  /** The operation of an item while it is in flight, then its result. */
  readonly #results: (ClientOperation | R | KvError | undefined)[];
  #firstFailure: BatchOutcome<R>['firstFailure'];
  #begun = 0;
  /** The indexes of items that a later call of their key has started. */
  #startedEarly: Set<number> | undefined;
  #isBacklogged = false;
  #underWay = 0;
  #beginning = false;
  #stopped = false;
  #resolve: ((outcome: BatchOutcome<R>) => void) | undefined;

  constructor(
    private readonly connection: Connection,
    private readonly items: readonly T[],
    private readonly signal: AbortSignal | undefined,
    private readonly kind: ItemKind<T, R>,
  ) {
    this.#results = items.map(() => undefined);
  }

  run(): Promise<BatchOutcome<R>> {
    return new Promise((resolve) => {
      this.#resolve = resolve;
      if (this.signal !== undefined) abortWith(this.signal, this);
      this.#begin();
      this.#isBacklogged = this.kind.writes && this.#hasMore;
      if (this.#isBacklogged) this.connection.backlog.add(this);
    });
  }

  *unstartedKeys(): Iterable<readonly [number, Uint8Array]> {
    for (let index = this.#begun; index < this.items.length; index++) {
      const key = this.kind.keyOf(this.items[index] as T);
      if (key !== undefined) yield [index, key];
    }
  }

  startEarly(index: number): void {
    if (this.#stopped) return;
    (this.#startedEarly ??= new Set()).add(index);
    this.#start(index);
  }

  get #hasMore(): boolean {
    return !this.#stopped && this.#begun < this.items.length;
  }

  /** Starts operations up to the limit. One that ends at once calls this again, hence the flag. */
  #begin(): void {
    if (this.#beginning) return;
    this.#beginning = true;
    const { backlog } = this.connection;
    while (this.#hasMore && this.#underWay < LANES) {
      const index = this.#begun;
      const key = this.kind.keyOf(this.items[index] as T);
      if (key !== undefined && this.#startedEarly?.has(index) !== true)
        backlog.startBefore(key, this, index);
      if (this.#stopped) break;
      this.#begun++;
      if (this.#startedEarly?.has(index) !== true) this.#start(index);
    }
    this.#beginning = false;
    if (this.#hasMore) return;
    if (this.#isBacklogged) backlog.delete(this);
    this.#isBacklogged = false;
    const failedEarly = this.kind.untilFailure && this.#firstFailure !== undefined;
    if (failedEarly || this.#underWay === 0) this.#finish();
  }

  #start(index: number): void {
    this.#underWay++;
    let operation: ClientOperation;
    try {
      operation = this.kind.make(this.items[index] as T, this, index);
    } catch (error) {
      if (error instanceof KvError) return this.failed(index, error);
      throw error;
    }
    this.#results[index] = operation;
    this.connection.start(operation);
  }

  done(index: number, result: R): void {
    this.#results[index] = result;
    this.#underWay--;
    this.#begin();
  }

  failed(index: number, error: KvError): void {
    this.#results[index] = error;
    this.#underWay--;
    this.#firstFailure ??= { index, error };
    if (this.kind.untilFailure) this.#stopped = true;
    this.#begin();
  }

  /** Called when the signal fires. */
  abort(cause: unknown): void {
    this.#stopped = true;
    const error = new KvError('CANCELLED', 'The caller cancelled the batch.', { cause });
    for (let index = this.items.length - 1; index >= 0; index--) {
      const item = this.#results[index];
      if (item instanceof ClientOperation) item.abort(cause);
    }
    for (let index = this.#begun; index < this.items.length; index++)
      if (this.#startedEarly?.has(index) !== true) this.#results[index] = error;
    this.#firstFailure ??= { index: this.#begun, error };
    this.#begin();
  }

  #finish(): void {
    if (this.signal !== undefined) releaseFrom(this.signal, this);
    this.#resolve?.({
      results: this.#results as (R | KvError | undefined)[],
      firstFailure: this.#firstFailure,
      begun: this.#begun,
    });
  }
}
