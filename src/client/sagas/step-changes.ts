import { invalidArgument } from '../../core/errors.js';
import type { Write } from '../../core/transactions/transaction.js';
import type { Key } from '../options.js';
import { nameOf, type Held } from '../transactions/together.js';
import type { Lifetime } from '../transactions/transaction-types.js';
import type { Transactor } from '../transactions/transactor.js';
import type { SagaChanges } from './saga-types.js';

type Change = (held: Write | undefined) => Write;

/**
 * Collects what a step changes. Updates are worked out only at the commit, so a conflict repeats
 * them, but not what the step has done outside the store.
 */
export class StepChanges<V> implements SagaChanges<V> {
  readonly #kv: Transactor<V>;
  readonly #changes = new Map<string, { readonly key: Uint8Array; readonly change: Change }>();
  #isClosed = false;

  constructor(kv: Transactor<V>) {
    this.#kv = kv;
  }

  put(key: Key, value: V, options?: Lifetime): void {
    const write = this.#kv.writeOf(value, options);
    this.#add(key, () => write);
  }

  delete(key: Key): void {
    this.#add(key, () => ({}));
  }

  update(key: Key, update: (current: V | undefined) => V | undefined, options?: Lifetime): void {
    this.#add(key, (held) => {
      const next = update(this.#kv.valueIn(held));
      return next === undefined ? {} : this.#kv.writeOf(next, options);
    });
  }

  /** Takes no more changes. Returns their keys. */
  close(): Uint8Array[] {
    this.#isClosed = true;
    return Array.from(this.#changes.values(), ({ key }) => key);
  }

  writesOn(held: Held): Write[] {
    return Array.from(this.#changes.values(), ({ change }, at) => change(held[at]));
  }

  #add(own: Key, change: Change): void {
    if (this.#isClosed) throw invalidArgument('tx', 'was used after its step had returned');
    const key = this.#kv.storedKey(own);
    const before = this.#changes.get(nameOf(key))?.change;
    this.#changes.set(nameOf(key), {
      key,
      change: before ? (held) => change(before(held)) : change,
    });
  }
}
