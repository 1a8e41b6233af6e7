// Implements the `tx` object that a saga step receives. It buffers the step's writes, which are
// committed in one transaction with the saga's log after the step returns.

import { invalidArgument } from '../../../core/errors.js';
import {
  asPut,
  type ItemWrite,
  type ValueWithExpiry,
} from '../../../core/transactions/transaction.js';
import { checkFunction } from '../../api/checks.js';
import { checkSynchronous } from '../../api/codecs/codec.js';
import type { Key } from '../../api/types/options.js';
import type { AddOptions, Queue } from '../../api/types/queues.js';
import type { View } from '../../keys/view.js';
import { LIFETIME_OPTIONS, encodePut } from '../../transactions/arguments.js';
import { createInsert, type PatternInsert } from '../../transactions/inserts.js';
import type { KeyValues } from '../../transactions/callback/update-keys.js';
import type { KvOf, Lifetime, StreamOf } from '../../api/types/transactions.js';
import { applyUpdate, parseUpdateOptions } from '../../transactions/updates/apply-update.js';
import type { UpdateResult } from '../../api/types/linearizable.js';
import type { SagaChanges } from '../../api/types/sagas.js';
import {
  checkOptions,
  checkNoExtra,
  checkNothingAfter,
  LIFETIME,
  listOptions,
} from '../../api/unknown-options.js';
import { toLatin1 } from '../../../core/bytes.js';

type UpdateOptions = Parameters<SagaChanges<unknown>['update']>[2];
const UPDATE_OPTIONS = listOptions<UpdateOptions>()([...LIFETIME, 'keepTtl']);

/** Computes a key's write from its current value. Returns undefined to leave the key unchanged. */
type KeyUpdate = (current: ValueWithExpiry | undefined) => ItemWrite | undefined;

/** The buffer that all views created by `in` share. `inserts` are queue jobs and stream events. */
interface PendingChanges {
  readonly changes: Map<string, { readonly key: Uint8Array; readonly change: KeyUpdate }>;
  readonly inserts: PatternInsert[];
  isClosed: boolean;
}

/**
 * Collects a step's changes. Updates are evaluated only at commit time, so a conflict repeats them
 * without repeating the step's external side effects.
 */
export class StepChanges<V> implements SagaChanges<V> {
  readonly #view: View<V>;
  readonly #buffer: PendingChanges;

  constructor(
    view: View<V>,
    buffer: PendingChanges = { changes: new Map(), inserts: [], isClosed: false },
  ) {
    this.#view = view;
    this.#buffer = buffer;
  }

  in<T>(kv: KvOf<T>, extra?: unknown): SagaChanges<T> {
    checkNoExtra('tx.in', extra);
    return new StepChanges(this.#view.sibling(kv), this.#buffer);
  }

  put(key: Key, value: V, options?: Lifetime, extra?: unknown): void {
    checkNothingAfter('tx.put', extra);
    checkOptions('tx.put', LIFETIME_OPTIONS, options);
    const write = encodePut(this.#view, value, options);
    this.#addChange(key, () => write);
  }

  delete(key: Key, extra?: unknown): void {
    checkNoExtra('tx.delete', extra);
    this.#addChange(key, () => ({ kind: 'delete' }));
  }

  update(
    key: Key,
    update: (current: V | undefined) => UpdateResult<V>,
    options?: UpdateOptions,
    extra?: unknown,
  ): void {
    checkNothingAfter('tx.update', extra);
    checkFunction('update', update);
    checkOptions('tx.update', UPDATE_OPTIONS, options);
    const { connection, codec } = this.#view;
    const stored = this.#view.storedKey(key);
    const lifetime = parseUpdateOptions(options ?? {});
    const updateOne = ([old]: (V | undefined)[]) => [checkSynchronous(update(old))];
    this.#addChange(key, (current) => {
      const values = [{ codec, key: stored, stored: current }];
      return applyUpdate(connection, values, updateOne, lifetime).writes[0];
    });
  }

  add<T>(queue: Queue<T, unknown>, data: T, options: AddOptions = {}, extra?: unknown): void {
    checkNothingAfter('tx.add', extra);
    this.#requireOpenBuffer().inserts.push(createInsert(this.#view, 'queue', queue, data, options));
  }

  append<E>(stream: StreamOf<E>, events: readonly E[], options?: never, extra?: unknown): void {
    if ((options ?? extra) !== undefined)
      throw invalidArgument('options', 'are not supported for an append in a saga');
    this.#requireOpenBuffer().inserts.push(createInsert(this.#view, 'stream', stream, events, {}));
  }

  /** Rejects further changes, and returns the keys and inserts to commit. */
  close(): { readonly keys: Uint8Array[]; readonly inserts: readonly PatternInsert[] } {
    const { changes, inserts } = this.#buffer;
    this.#buffer.isClosed = true;
    return { keys: Array.from(changes.values(), ({ key }) => key), inserts };
  }

  /**
   * Computes the writes from the keys' current values, which are in the order that `close`
   * returned.
   */
  computeWrites(current: KeyValues): (ItemWrite | undefined)[] {
    return Array.from(this.#buffer.changes.values(), ({ change }, index) => change(current[index]));
  }

  /** Adds a change, which applies on top of the step's earlier changes to the same key. */
  #addChange(userKey: Key, change: KeyUpdate): void {
    const { changes } = this.#requireOpenBuffer();
    const key = this.#view.storedKey(userKey);
    const before = changes.get(toLatin1(key))?.change;
    const combined: KeyUpdate = (current) => {
      const earlier = before?.(current);
      // `asPut` gives the value that the earlier write stores, or undefined if it is a delete.
      return change(earlier ? asPut(earlier) : current) ?? earlier;
    };
    changes.set(toLatin1(key), { key, change: combined });
  }

  #requireOpenBuffer(): PendingChanges {
    if (this.#buffer.isClosed) throw invalidArgument('tx', 'was used after its step had returned');
    return this.#buffer;
  }
}
