// Implements the `tx` object that a saga step receives. It buffers the step's writes, which are
// committed in one transaction with the saga's log after the step returns.

import { invalidArgument } from '../../core/errors.js';
import {
  asPut,
  type PartWrite,
  type ValueWithExpiry,
} from '../../core/transactions/transaction.js';
import { checkSynchronous } from '../codec.js';
import type { Key } from '../options.js';
import type { AddOptions, Queue } from '../queues/queue-types.js';
import type { Stream } from '../streams/stream-types.js';
import type { Insert } from '../transactions/commit.js';
import { insertInto } from '../transactions/inserts.js';
import type { Held } from '../ordering/draft.js';
import type { KvOf, Lifetime } from '../transactions/transaction-types.js';
import type { Transactor } from '../transactions/transactor.js';
import { ValueEditor } from '../updates/value-editor.js';
import { lifetimeOf } from '../requests/request-options.js';
import type { SagaChanges } from './saga-types.js';
import { checkOptions, KNOWN, reportExtra } from '../requests/known-options.js';
import { latin1Of } from '../../core/bytes.js';

/** Computes a key's write from its current value. Returns undefined to leave the key unchanged. */
type Change = (held: ValueWithExpiry | undefined) => PartWrite | undefined;

/** The buffer that all views created by `in` share. `inserts` are queue jobs and stream events. */
interface Draft {
  readonly changes: Map<string, { readonly key: Uint8Array; readonly change: Change }>;
  readonly inserts: Insert[];
  isClosed: boolean;
}

/**
 * Collects a step's changes. Updates are evaluated only at commit time, so a conflict repeats them
 * without repeating the step's external side effects.
 */
export class StepChanges<V> implements SagaChanges<V> {
  readonly #kv: Transactor<V>;
  readonly #draft: Draft;

  constructor(
    kv: Transactor<V>,
    draft: Draft = { changes: new Map(), inserts: [], isClosed: false },
  ) {
    this.#kv = kv;
    this.#draft = draft;
  }

  in<T>(kv: KvOf<T>): SagaChanges<T> {
    return new StepChanges(this.#kv.of(kv), this.#draft);
  }

  put(key: Key, value: V, options?: Lifetime): void {
    checkOptions(this.#kv.parts.connection, 'tx.put', KNOWN.lifetime, options);
    const write = this.#kv.encodePut(value, options);
    this.#change(key, () => write);
  }

  delete(key: Key, extra?: unknown): void {
    reportExtra(this.#kv.parts.connection, 'tx.delete', extra);
    this.#change(key, () => ({ kind: 'delete' }));
  }

  update(key: Key, update: (current: V | undefined) => V | undefined, options?: Lifetime): void {
    checkOptions(this.#kv.parts.connection, 'tx.update', KNOWN.lifetime, options);
    const { connection, codec } = this.#kv.parts;
    const stored = this.#kv.storedKey(key);
    const lifetime = lifetimeOf(options ?? {});
    this.#change(key, (held) => {
      const editor = new ValueEditor(connection);
      const original = editor.read(codec, stored, held);
      return editor.write(original, checkSynchronous(update(original.value)), lifetime);
    });
  }

  add<T>(queue: Queue<T>, data: T, options: AddOptions = {}): void {
    this.#open().inserts.push(insertInto(this.#kv, 'queue', queue, data, options));
  }

  append<E>(stream: Stream<E>, events: readonly E[], options?: never): void {
    if (options !== undefined) throw invalidArgument('options', 'an append of a saga takes none');
    this.#open().inserts.push(insertInto(this.#kv, 'stream', stream, events, {}));
  }

  /** Rejects further changes, and returns the keys and inserts to commit. */
  close(): { readonly keys: Uint8Array[]; readonly inserts: readonly Insert[] } {
    const { changes, inserts } = this.#draft;
    this.#draft.isClosed = true;
    return { keys: Array.from(changes.values(), ({ key }) => key), inserts };
  }

  /**
   * Computes the writes from the keys' current values, which are in the order that `close`
   * returned.
   */
  writesOn(held: Held): (PartWrite | undefined)[] {
    return Array.from(this.#draft.changes.values(), ({ change }, at) => change(held[at]));
  }

  /** Adds a change, which applies on top of the step's earlier changes to the same key. */
  #change(own: Key, change: Change): void {
    const { changes } = this.#open();
    const key = this.#kv.storedKey(own);
    const before = changes.get(latin1Of(key))?.change;
    const both: Change = (held) => {
      const earlier = before?.(held);
      return change(earlier ? asPut(earlier) : held) ?? earlier;
    };
    changes.set(latin1Of(key), { key, change: both });
  }

  #open(): Draft {
    if (this.#draft.isClosed) throw invalidArgument('tx', 'was used after its step had returned');
    return this.#draft;
  }
}
