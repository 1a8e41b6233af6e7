import type { AtomicOptions, Updated } from '../linearizable.js';
import type { Entry, Key } from '../options.js';
import { PatternMethods } from '../patterns/pattern-methods.js';
import type { KeyspaceParts } from '../patterns/session-kv.js';
import type { Saga, SagaOptions, SagaStep } from '../sagas/saga-types.js';
import { sagaOn } from '../sagas/saga.js';
import { TransactionBuilder } from './builder.js';
import type { Transaction, TransactionOptions, UpdatedTogether } from './transaction-types.js';
import { Transactor } from './transactor.js';

type UpdateOne<V> = (current: V | undefined) => V | undefined;
type UpdateAll<V> = (current: (V | undefined)[]) => readonly (V | undefined)[];

/** Gives a Kv the methods for several keys in one step. */
export abstract class TransactionMethods<V> extends PatternMethods<V> {
  readonly #transactor: Transactor<V>;

  constructor(parts: KeyspaceParts<V>) {
    super(parts);
    this.#transactor = new Transactor(parts);
  }

  protected abstract atomicOne(
    key: Key,
    update: UpdateOne<V>,
    options: AtomicOptions,
  ): Promise<Updated<V>>;

  atomic(
    keys: readonly Key[],
    update: UpdateAll<V>,
    options?: AtomicOptions,
  ): Promise<UpdatedTogether<V>>;
  atomic(key: Key, update: UpdateOne<V>, options?: AtomicOptions): Promise<Updated<V>>;
  atomic(
    keys: Key | readonly Key[],
    update: UpdateOne<V> | UpdateAll<V>,
    options: AtomicOptions = {},
  ): Promise<unknown> {
    return Array.isArray(keys)
      ? this.#transactor.atomic(keys, update as UpdateAll<V>, options)
      : this.atomicOne(keys as Key, update as UpdateOne<V>, options);
  }

  transaction(): Transaction<V> {
    return new TransactionBuilder(this.#transactor);
  }

  snapshot(
    keys: readonly Key[],
    options: TransactionOptions = {},
  ): Promise<(Entry<V> | undefined)[]> {
    return this.#transactor.snapshot(keys, options);
  }

  saga<I>(name: string, steps: readonly SagaStep<I, V>[], options: SagaOptions = {}): Saga<I> {
    return sagaOn(
      this.#transactor,
      this.withCodec(this.#transactor.parts.codec),
      name,
      steps,
      options,
    );
  }
}
