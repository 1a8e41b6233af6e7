// Implements the `tx` object that `kv.transaction(callback)` passes to its callback. The methods
// are documented on the public `TransactionContext` interface.
//
// 1. Every method calls `reserveKeys` on the `CallbackRun`, the state of one run of the callback.
//    That call throws if the transaction has too many keys, or if the callback has ended.
// 2. `get` reads through the run, sees the transaction's own writes, and remembers what it
//    returned.
// 3. `put` compares its value with what `get` returned, and records a write if they differ.
// 4. Nothing is written until the callback ends and the run is committed.
//
// A key's `name` is its stored form (with the namespace prefix) as a Latin-1 string, for use in
// maps.

import { toLatin1 } from '../../../core/bytes.js';
import { invalidArgument } from '../../../core/errors.js';
import { asPut, type ItemWrite } from '../../../core/transactions/transaction.js';
import { jsonFormatOf } from '../../lossy-json.js';
import type { Key } from '../../options.js';
import type { AddOptions, Queue } from '../../queues/queue-types.js';
import { checkIterable, withErrorPath } from '../../requests/items.js';
import { checkOptions, KNOWN_OPTIONS, reportExtra } from '../../requests/known-options.js';
import { checkFlag } from '../../requests/request-options.js';
import type { Stream } from '../../streams/stream-types.js';
import { isExpiring, ValueEditor, type OriginalValue } from '../../updates/value-editor.js';
import { createInsert } from '../inserts.js';
import type { KvOf, TransactionContext, TransactionPutOptions } from '../transaction-types.js';
import type { Transactor } from '../transactor.js';
import type { CallbackRun } from './callback-run.js';

/**
 * A value that `get` has returned. A later `put` is compared with it, so that only the callback's
 * changes are stored.
 */
interface ReturnedValue {
  readonly original: OriginalValue;
  /** The earlier write in this transaction that the value came from, if any. */
  readonly write: ItemWrite | undefined;
}

/** The `tx` for one Kv's namespace and codec. All contexts of one run share their state. */
export class CallbackContext<V> implements TransactionContext<V> {
  readonly #transactor: Transactor<V>;
  readonly #run: CallbackRun<unknown>;
  /**
   * Decodes values, and re-encodes them so that what the callback left alone keeps its stored form.
   */
  readonly #editor: ValueEditor;
  /** The values that `get` has returned, by stored key as a Latin-1 string. */
  readonly #returnedValues: Map<string, ReturnedValue[]>;

  /** `parent` is the context whose `in()` created this one. */
  constructor(kv: Transactor<V>, run: CallbackRun<unknown>, parent?: CallbackContext<unknown>) {
    this.#transactor = kv;
    this.#run = run;
    this.#editor = parent ? parent.#editor : new ValueEditor(kv.parts.connection);
    this.#returnedValues = parent ? parent.#returnedValues : new Map<string, ReturnedValue[]>();
  }

  in<T>(kv: KvOf<T>): TransactionContext<T> {
    // Reserves nothing, but throws if the callback has already ended.
    this.#run.reserveKeys([]);
    return new CallbackContext(this.#transactor.forKv(kv), this.#run, this);
  }

  async get(key: Key, extra?: unknown): Promise<V | undefined> {
    reportExtra(this.#transactor.parts.connection, 'tx.get', extra);
    const stored = this.#transactor.storedKey(key);
    this.#run.reserveKeys([toLatin1(stored)]);
    return this.#get(stored);
  }

  async getMany(keys: Iterable<Key>, extra?: unknown): Promise<(V | undefined)[]> {
    reportExtra(this.#transactor.parts.connection, 'tx.getMany', extra);
    const stored = Array.from(checkIterable('keys', keys), (key, index) =>
      withErrorPath(`keys[${index}]`, () => this.#transactor.storedKey(key)),
    );
    this.#run.reserveKeys(stored.map(toLatin1));
    return Promise.all(stored.map((key) => this.#get(key)));
  }

  put(key: Key, value: V, options?: TransactionPutOptions): void {
    const { connection, codec } = this.#transactor.parts;
    checkOptions(connection, 'tx.put', KNOWN_OPTIONS.transactionPut, options);
    const stored = this.#transactor.storedKey(key);
    const name = toLatin1(stored);
    this.#run.reserveKeys([name]);
    if (value === undefined)
      throw invalidArgument('value', 'is undefined. To delete, call tx.delete');
    const returned = this.#findReturned(name, value);
    // Without an earlier `get`, there is nothing to compare with, so the key is treated as absent.
    const original =
      (returned?.original as OriginalValue<V>) ?? this.#editor.read(codec, stored, undefined);
    const write = this.#editor.write(original, value, this.#resolveLifetime(name, options ?? {}));
    // `write` is undefined if the value is the same as `get` returned. If that value came from an
    // earlier `put` in this transaction, the earlier write must stay.
    this.#setWrite(name, write ?? returned?.write);
  }

  delete(key: Key, extra?: unknown): void {
    reportExtra(this.#transactor.parts.connection, 'tx.delete', extra);
    const name = toLatin1(this.#transactor.storedKey(key));
    const { reads } = this.#run;
    this.#run.reserveKeys([name]);
    this.#returnedValues.delete(name);
    // A key that was read and found absent needs no delete. Any earlier put is just discarded.
    const isAbsent = reads.has(name) && reads.get(name) === undefined;
    this.#setWrite(name, isAbsent ? undefined : { kind: 'delete' });
  }

  add<T>(queue: Queue<T>, data: T, options: AddOptions = {}): void {
    const insert = createInsert(this.#transactor, 'queue', queue, data, options);
    // A job with an id uses two keys.
    this.#run.reserveKeys([], options.id === undefined ? 1 : 2);
    this.#run.inserts.push(insert);
  }

  append<E>(stream: Stream<E>, events: readonly E[], options?: never): void {
    if (options !== undefined) {
      const advice = 'For expected, use the conditional form, kv.transaction().append(...)';
      throw invalidArgument('options', `tx.append takes no options. ${advice}`);
    }
    const insert = createInsert(this.#transactor, 'stream', stream, events, {});
    this.#run.reserveKeys([], 1);
    this.#run.inserts.push(insert);
  }

  /** Not part of the public type. It tells users of plain JavaScript what to do instead. */
  scan(): never {
    const advice = 'Scan before the transaction, and read the keys that you found with tx.getMany';
    throw invalidArgument('tx.scan', `a transaction cannot scan. ${advice}`);
  }

  async #get(key: Uint8Array): Promise<V | undefined> {
    const name = toLatin1(key);
    const write = this.#run.writes.get(name);
    const current = write === undefined ? await this.#run.read(name) : asPut(write);
    const original = this.#editor.read(this.#transactor.parts.codec, key, current);
    const returned = { original: original as OriginalValue, write };
    const earlierValues = this.#returnedValues.get(name);
    if (earlierValues === undefined) this.#returnedValues.set(name, [returned]);
    else earlierValues.push(returned);
    return original.value;
  }

  /**
   * Finds the earlier `get` result that `value` is an update of: the very same object, or else the
   * latest result. Results that another codec decoded are ignored.
   */
  #findReturned(name: string, value: V): ReturnedValue | undefined {
    const { codec } = this.#transactor.parts;
    // JSON codecs with the same schema are interchangeable. Any other codec matches only itself.
    const format = jsonFormatOf(codec) ?? codec;
    const candidates = this.#returnedValues
      .get(name)
      ?.filter(({ original }) => (jsonFormatOf(original.codec) ?? original.codec) === format);
    return candidates?.findLast(({ original }) => original.value === value) ?? candidates?.at(-1);
  }

  /** Validates a put's expiry options, and resolves `keepTtl` to the key's current expiry. */
  #resolveLifetime(name: string, options: TransactionPutOptions): TransactionPutOptions {
    const { keepTtl = false } = options;
    const lifetime = this.#transactor.checkLifetime(options);
    checkFlag('keepTtl', keepTtl);
    if (!keepTtl) return lifetime;
    const { reads, writes } = this.#run;
    if (!reads.has(name) && !writes.has(name))
      throw invalidArgument('keepTtl', 'needs the current expiry. Read the key with tx.get first');
    const current = writes.has(name) ? asPut(writes.get(name)) : reads.get(name);
    if (!isExpiring(current)) return lifetime;
    // `keepTtl` tells the editor to keep the expiry of the value that `get` returned. An earlier
    // write may have changed the expiry since, so then only the explicit times apply.
    return { keepTtl: !writes.has(name), ttlMs: current?.ttlMs, expiresAtMs: current?.expiresAtMs };
  }

  #setWrite(name: string, write: ItemWrite | undefined): void {
    if (write === undefined) this.#run.writes.delete(name);
    else this.#run.writes.set(name, write);
  }
}
