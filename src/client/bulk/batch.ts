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
export type ItemStarter<R> = (index: number, outlet: Outlet<R>) => ClientOperation | KvError;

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
 * With `untilFailure` no operation starts after the first failure, and the promise resolves then,
 * while others are still in flight. `signal` cancels the operations in flight and starts no more.
 */
export function runBatch<R>(
  connection: Connection,
  size: number,
  start: ItemStarter<R>,
  untilFailure: boolean,
  signal: AbortSignal | undefined,
): Promise<BatchOutcome<R>> {
  return new Promise((resolve) => {
    new Batch(connection, size, start, untilFailure, signal, resolve).begin();
  });
}

class Batch<R> implements Outlet<R> {
  readonly #connection: Connection;
  readonly #size: number;
  readonly #start: ItemStarter<R>;
  readonly #untilFailure: boolean;
  readonly #signal: AbortSignal | undefined;
  readonly #resolve: (outcome: BatchOutcome<R>) => void;
  /** The operation of an item while it is in flight, then its result. */
  readonly #results: (ClientOperation | R | KvError | undefined)[];
  #firstFailure: { readonly index: number; readonly error: KvError } | undefined;
  #begun = 0;
  #underWay = 0;
  #beginning = false;
  #stopped = false;
  #resolved = false;

  constructor(
    connection: Connection,
    size: number,
    start: ItemStarter<R>,
    untilFailure: boolean,
    signal: AbortSignal | undefined,
    resolve: (outcome: BatchOutcome<R>) => void,
  ) {
    this.#connection = connection;
    this.#size = size;
    this.#start = start;
    this.#untilFailure = untilFailure;
    this.#signal = signal;
    this.#resolve = resolve;
    this.#results = Array.from({ length: size }, () => undefined);
    if (signal !== undefined) abortWith(signal, this);
  }

  /**
   * Starts operations up to the limit. Starting one may settle it at once, which calls this again;
   * the flag prevents that nesting.
   */
  begin(): void {
    if (this.#beginning) return;
    this.#beginning = true;
    while (!this.#stopped && this.#begun < this.#size && this.#underWay < LANES) {
      const index = this.#begun++;
      this.#underWay++;
      const item = this.#make(index);
      if (item instanceof KvError) {
        this.failed(index, item);
      } else {
        this.#results[index] = item;
        this.#connection.start(item);
      }
    }
    this.#beginning = false;
    const failedEarly = this.#untilFailure && this.#firstFailure !== undefined;
    if (failedEarly || (this.#underWay === 0 && (this.#stopped || this.#begun === this.#size))) {
      this.#finish();
    }
  }

  #make(index: number): ClientOperation | KvError {
    try {
      return this.#start(index, this);
    } catch (error) {
      if (error instanceof KvError) return error;
      throw error;
    }
  }

  done(index: number, result: R): void {
    this.#results[index] = result;
    this.#underWay--;
    this.begin();
  }

  failed(index: number, error: KvError): void {
    this.#results[index] = error;
    this.#underWay--;
    this.#firstFailure ??= { index, error };
    if (this.#untilFailure) this.#stopped = true;
    this.begin();
  }

  /** Called when the signal fires. */
  abort(cause: unknown): void {
    this.#stopped = true;
    const error = new KvError('CANCELLED', 'The caller cancelled the batch.', { cause });
    for (let index = this.#begun - 1; index >= 0; index--) {
      const item = this.#results[index];
      if (item instanceof ClientOperation) item.abort(cause);
    }
    for (let index = this.#begun; index < this.#size; index++) this.#results[index] = error;
    this.#firstFailure ??= { index: this.#begun, error };
    this.begin();
  }

  #finish(): void {
    if (this.#resolved) return;
    this.#resolved = true;
    if (this.#signal !== undefined) releaseFrom(this.#signal, this);
    this.#resolve({
      results: this.#results as (R | KvError | undefined)[],
      firstFailure: this.#firstFailure,
      begun: this.#begun,
    });
  }
}
