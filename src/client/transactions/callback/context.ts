// Implements the `tx` object that `kv.transaction(callback)` passes to its callback. The methods
// are documented on the public `TransactionContext` interface.

import { toLatin1 } from '../../../core/bytes.js';
import { invalidArgument } from '../../../core/errors.js';
import type { Version } from '../../../core/records/version.js';
import type { Key } from '../../api/types/options.js';
import type { AddOptions, Queue } from '../../api/types/queues.js';
import { checkIterable, withErrorPath, checkFlag } from '../../api/checks.js';
import {
  checkOptions,
  checkNoExtra,
  listOptions,
  LIFETIME,
  checkNothingAfter,
} from '../../api/unknown-options.js';
import type { View } from '../../keys/view.js';
import { checkLifetime } from '../arguments.js';
import { isExpiring } from '../updates/apply-update.js';
import { createInsert } from '../inserts.js';
import type {
  KvOf,
  Lifetime,
  StreamOf,
  TransactionAppendOptions,
  TransactionContext,
  TransactionPutOptions,
} from '../../api/types/transactions.js';
import type { CallbackRun } from './callback-run.js';
import type { PendingWrites } from './pending-writes.js';

const TRANSACTION_PUT_OPTIONS = listOptions<TransactionPutOptions>()([...LIFETIME, 'keepTtl']);

/** The `tx` for one Kv's namespace and codec. All contexts of one run share their state. */
export class CallbackContext<V> implements TransactionContext<V> {
  readonly #view: View<V>;
  readonly #run: CallbackRun<unknown>;
  readonly #buffer: PendingWrites;

  constructor(view: View<V>, run: CallbackRun<unknown>, buffer: PendingWrites) {
    this.#view = view;
    this.#run = run;
    this.#buffer = buffer;
  }

  /**
   * Whether the callback has tried to use too many keys. Stream consumers then apply fewer events.
   */
  static hasExceededKeyLimit(tx: TransactionContext<unknown>): boolean {
    return (tx as CallbackContext<unknown>).#run.hasExceededKeyLimit;
  }

  /**
   * Avoids a read, for a stream consumer that already knows its stored position: `tx.get(key)` then
   * returns `value`. Only the commit checks that the key still has `version`, so a callback that
   * writes nothing may have seen an outdated value.
   */
  static assume<V>(tx: TransactionContext<V>, key: Key, value: V, version: Version): void {
    const context = tx as CallbackContext<V>;
    const record = { version, tombstone: false, value: context.#view.encode(value) };
    context.#run.source.cacheRecord(toLatin1(context.#view.storedKey(key)), record);
  }

  in<T>(kv: KvOf<T>, extra?: unknown): TransactionContext<T> {
    checkNoExtra('tx.in', extra);
    // Reserves nothing, but throws if the callback has already ended.
    this.#run.reserveKeys([]);
    return new CallbackContext(this.#view.sibling(kv), this.#run, this.#buffer);
  }

  async get(key: Key, extra?: unknown): Promise<V | undefined> {
    checkNoExtra('tx.get', extra);
    return this.#buffer.get(this.#view.codec, this.#reserveKey(key));
  }

  async getMany(keys: Iterable<Key>, extra?: unknown): Promise<(V | undefined)[]> {
    checkNoExtra('tx.getMany', extra);
    const stored = Array.from(checkIterable('keys', keys), (key, index) =>
      withErrorPath(`keys[${index}]`, () => this.#view.storedKey(key)),
    );
    this.#run.reserveKeys(stored.map(toLatin1));
    return Promise.all(stored.map((key) => this.#buffer.get(this.#view.codec, key)));
  }

  put(key: Key, value: V, options?: TransactionPutOptions, extra?: unknown): void {
    checkNothingAfter('tx.put', extra);
    const { codec } = this.#view;
    checkOptions('tx.put', TRANSACTION_PUT_OPTIONS, options);
    const stored = this.#reserveKey(key);
    if (value === undefined)
      throw invalidArgument('value', 'is undefined. To delete, call tx.delete');
    this.#buffer.put(codec, stored, value, this.#resolveLifetime(stored, options ?? {}));
  }

  delete(key: Key, extra?: unknown): void {
    checkNoExtra('tx.delete', extra);
    this.#buffer.delete(this.#reserveKey(key));
  }

  add<T>(queue: Queue<T, unknown>, data: T, options: AddOptions = {}, extra?: unknown): void {
    checkNothingAfter('tx.add', extra);
    const insert = createInsert(this.#view, 'queue', queue, data, options);
    this.#run.reserveKeys([], insert.keyCount);
    this.#run.inserts.push(insert);
  }

  append<E>(
    stream: StreamOf<E>,
    events: readonly E[],
    options: TransactionAppendOptions = {},
    extra?: unknown,
  ): void {
    checkNothingAfter('tx.append', extra);
    const insert = createInsert(this.#view, 'stream', stream, events, options);
    this.#run.reserveKeys([], insert.keyCount);
    this.#run.inserts.push(insert);
  }

  /** Not part of the public type. It tells users of plain JavaScript what to do instead. */
  scan(): never {
    const advice = 'Scan before the transaction, and read the keys that you found with tx.getMany';
    throw invalidArgument('tx.scan', `a transaction cannot scan. ${advice}`);
  }

  #reserveKey(key: Key): Uint8Array {
    const stored = this.#view.storedKey(key);
    this.#run.reserveKeys([toLatin1(stored)]);
    return stored;
  }

  /** Validates a put's expiry options, and resolves `keepTtl` to the key's current expiry. */
  #resolveLifetime(key: Uint8Array, options: TransactionPutOptions): Lifetime {
    const { keepTtl = false } = options;
    const lifetime = checkLifetime(this.#view, options);
    checkFlag('keepTtl', keepTtl);
    if (!keepTtl) return lifetime;
    const current = this.#buffer.lifetimeOf(key);
    return isExpiring(current) ? current : lifetime;
  }
}
