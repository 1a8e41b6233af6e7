import { KvError } from '../../core/errors.js';
import { ClientOperation } from '../requests/operation.js';
import type { Outlet } from '../requests/operation.js';
import type { Connection } from '../connection.js';
import { abortWith, releaseFrom } from '../requests/signals.js';

/**
 * Operations of one batch in flight at a time. Enough to fill messages and group commits, few
 * enough not to overload a node.
 */
const LANES = 512;

/**
 * Creates the operation of an item, which reports to `outlet`. Returns or throws an error if there
 * is nothing to send.
 */
type ItemStarter<T, R> = (item: T, outlet: Outlet<R>, index: number) => ClientOperation | KvError;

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
 * deadline counted from its start.
 *
 * With `untilFailure` no operation starts after the first failure, and `run` resolves then,
 * while others are still in flight. `signal` cancels the operations in flight and starts no more.
 */
export class Batch<T, R> implements Outlet<R> {
  /** The operation of an item while it is in flight, then its result. */
  readonly #results: (ClientOperation | R | KvError | undefined)[];
  #firstFailure: BatchOutcome<R>['firstFailure'];
  #begun = 0;
  #underWay = 0;
  #beginning = false;
  #stopped = false;
  #resolve: ((outcome: BatchOutcome<R>) => void) | undefined;

  constructor(
    private readonly connection: Connection,
    private readonly items: readonly T[],
    private readonly start: ItemStarter<T, R>,
    private readonly untilFailure: boolean,
    private readonly signal: AbortSignal | undefined,
  ) {
    this.#results = items.map(() => undefined);
  }

  run(): Promise<BatchOutcome<R>> {
    return new Promise((resolve) => {
      this.#resolve = resolve;
      if (this.signal !== undefined) abortWith(this.signal, this);
      this.#begin();
    });
  }

  /**
   * Starts operations up to the limit. Starting one may settle it at once, which calls this again;
   * the flag prevents that nesting.
   */
  #begin(): void {
    if (this.#beginning) return;
    this.#beginning = true;
    while (!this.#stopped && this.#begun < this.items.length && this.#underWay < LANES) {
      const index = this.#begun++;
      this.#underWay++;
      const item = this.#make(index);
      if (item instanceof KvError) {
        this.failed(index, item);
      } else {
        this.#results[index] = item;
        this.connection.start(item);
      }
    }
    this.#beginning = false;
    const failedEarly = this.untilFailure && this.#firstFailure !== undefined;
    const hasMore = !this.#stopped && this.#begun < this.items.length;
    if (failedEarly || (this.#underWay === 0 && !hasMore)) this.#finish();
  }

  #make(index: number): ClientOperation | KvError {
    try {
      return this.start(this.items[index] as T, this, index);
    } catch (error) {
      if (error instanceof KvError) return error;
      throw error;
    }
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
    if (this.untilFailure) this.#stopped = true;
    this.#begin();
  }

  /** Called when the signal fires. */
  abort(cause: unknown): void {
    this.#stopped = true;
    const error = new KvError('CANCELLED', 'The caller cancelled the batch.', { cause });
    for (let index = this.#begun - 1; index >= 0; index--) {
      const item = this.#results[index];
      if (item instanceof ClientOperation) item.abort(cause);
    }
    for (let index = this.#begun; index < this.items.length; index++) this.#results[index] = error;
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
