// Implements the conditional form of a transaction, `kv.transaction().check(…).put(…).commit()`.
// The methods are documented on the public `Transaction` interface.

import { toLatin1, NO_BYTES } from '../../core/bytes.js';
import { invalidArgument } from '../../core/errors.js';
import type { Version } from '../../core/records/version.js';
import type { TransactionItem } from '../../core/transactions/transaction.js';
import { isObject } from '../api/checks.js';
import { prefixKey, namespaceOf, stripPrefix } from '../api/stored-keys.js';
import type { Expect } from '../api/types/linearizable.js';
import type { Entry, Key } from '../api/types/options.js';
import type { AddOptions, Queue } from '../api/types/queues.js';
import { DEADLINE_OPTIONS } from '../keys/single-key.js';
import type { View } from '../keys/view.js';
import { ABSENT, encodeExpectOption } from '../requests/expect.js';
import { LIFETIME_OPTIONS, encodePut, checkLifetime, decodeEntry } from './arguments.js';
import { rejectIfCommitsFull } from './coalescing/call-group.js';
import { runLinearizable } from './coalescing/retry-context.js';
import { enqueueAndRecover } from './lost-response.js';
import { commitConditionally, type ConditionalItem } from './conditional-commit.js';
import { createInsert, type PatternInsert } from './inserts.js';
import type {
  CommitResult,
  KvOf,
  Lifetime,
  StreamOf,
  TransactionAppendOptions,
  Transaction,
  TransactionOptions,
} from '../api/types/transactions.js';
import { checkOptions, checkNoExtra, checkNothingAfter } from '../api/unknown-options.js';
import { checkOutsideCallback } from '../api/running-callback.js';

/** What `check` expects of a key. An entry stands for its version, and undefined for "absent". */
type Expected<V> = Version | Expect<V> | Entry<unknown> | undefined;

/** The check and write of one key. */
interface BuiltItem<Found> extends ConditionalItem {
  /** The view that added the check. It decodes the key's entry if the check fails. */
  readonly checkView: View<Found>;
}

/** The contents of one transaction, shared by all the builders that `in()` creates for it. */
interface TransactionContents<Found> {
  readonly items: Map<string, BuiltItem<Found>>;
  /** The queue jobs and stream appends. */
  readonly inserts: PatternInsert[];
}

/**
 * Collects checks and writes, and sends nothing until `commit`. `in()` switches to another view.
 *
 * `V` is the value type of the current view. A failed check can return an entry of any view used so
 * far, so `Found` is the union of their value types.
 */
export class TransactionBuilder<V extends Found, Found = V> implements Transaction<V, Found> {
  readonly #view: View<V>;
  readonly #contents: TransactionContents<Found>;

  constructor(
    view: View<V>,
    contents: TransactionContents<Found> = { items: new Map(), inserts: [] },
  ) {
    this.#view = view;
    this.#contents = contents;
  }

  in<T>(kv: KvOf<T>, extra?: unknown): Transaction<T, Found | T> {
    checkNoExtra('transaction.in', extra);
    return new TransactionBuilder<T, Found | T>(this.#view.sibling(kv), this.#contents);
  }

  check(...args: [Entry<unknown>] | [Key, Expected<V>]): this {
    if (args.length === 2) {
      checkSameKey(this.#view.storedKey(args[0]), args[1]);
      const expect = encodeExpectOption(
        toExpectation(args[1]),
        (value) => encodePut(this.#view, value).value,
      );
      return this.#mergeItem(args[0], { expect });
    }
    const [entry] = args;
    checkNoExtra('transaction.check', args.at(2));
    if (isObject(entry) && 'key' in entry) return this.check(entry.key, entry);
    throw invalidArgument(
      'check',
      'takes an entry. If the key may be absent, call check(key, entry)',
    );
  }

  put(key: Key, value: V, options?: Lifetime, extra?: unknown): this {
    checkNothingAfter('transaction.put', extra);
    checkOptions('transaction.put', LIFETIME_OPTIONS, options);
    const write = encodePut(this.#view, value, checkLifetime(this.#view, options ?? {}));
    return this.#mergeItem(key, { write });
  }

  delete(key: Key, extra?: unknown): this {
    checkNoExtra('transaction.delete', extra);
    return this.#mergeItem(key, { write: { kind: 'delete' } });
  }

  add<T>(queue: Queue<T, unknown>, data: T, options: AddOptions = {}, extra?: unknown): this {
    checkNothingAfter('transaction.add', extra);
    this.#contents.inserts.push(createInsert(this.#view, 'queue', queue, data, options));
    return this;
  }

  append<E>(
    stream: StreamOf<E>,
    events: readonly E[],
    options: TransactionAppendOptions = {},
    extra?: unknown,
  ): this {
    checkNothingAfter('transaction.append', extra);
    this.#contents.inserts.push(createInsert(this.#view, 'stream', stream, events, options));
    return this;
  }

  /** Internal: the jobs and appends, in the order in which they were added. */
  get inserts(): readonly PatternInsert[] {
    return this.#contents.inserts;
  }

  /**
   * Internal: checks that a key is absent, and writes it. `encode` runs again whenever the commit
   * is sent, so the value can describe the results of {@link inserts}.
   */
  createOnCommit(key: Key, encode: () => Uint8Array, ttlMs: number): this {
    const write = {
      kind: 'put',
      ttlMs,
      get value() {
        return encode();
      },
    } as const;
    return this.#mergeItem(key, { expect: ABSENT, write });
  }

  async commit(options: TransactionOptions = {}, extra?: unknown): Promise<CommitResult<Found>> {
    checkNothingAfter('transaction.commit', extra);
    const { connection, profile } = this.#view;
    if (!profile.write.isStep) checkOutsideCallback('transaction.commit');
    checkOptions('transaction.commit', DEADLINE_OPTIONS, options);
    // Under overload, reject the call now. The connection's window for commits would reject it too,
    // but only after the call had used half of the CPU time that it needs.
    const timeoutMs = options.timeoutMs ?? profile.write.timeoutMs;
    const rejection = rejectIfCommitsFull(connection, { timeoutMs, keepsLease: false });
    if (rejection !== undefined) return rejection;
    // The commit may restate a check, so it gets copies.
    const items = Array.from(this.#contents.items.values(), (item) => ({ ...item }));
    const inserts = [...this.#contents.inserts];
    const result = await runLinearizable(this.#view, options, (retry) =>
      commitConditionally(retry, items, inserts, enqueueAndRecover),
    );
    const { requestId } = result;
    if (result.kind === 'committed') return { committed: true, version: result.version, requestId };
    // A check failed. Report its key and current entry as the view that added the check sees them.
    const stored = result.item.key;
    const view = items.find((item) => item === result.item)?.checkView;
    const key = stripPrefix(view?.prefix ?? NO_BYTES, stored);
    const keyText = Buffer.from(key).toString();
    const found = view && decodeEntry(view, stored, result.found);
    return { committed: false, key, keyText, found, requestId };
  }

  /** Adds a check or a write to a key. A later write replaces an earlier one; checks must agree. */
  #mergeItem(unprefixedKey: Key, addition: Partial<TransactionItem>): this {
    const key = this.#view.storedKey(unprefixedKey);
    const name = toLatin1(key);
    const earlier = this.#contents.items.get(name);
    const { expect = earlier?.expect ?? NO_BYTES, write = earlier?.write } = addition;
    // An empty `expect` means that the key has no check.
    if (earlier?.expect.length && Buffer.compare(earlier.expect, expect) !== 0) {
      throw invalidArgument('check', 'the transaction already has a different check for this key');
    }
    const checkView = addition.expect === undefined && earlier ? earlier.checkView : this.#view;
    this.#contents.items.set(name, {
      key,
      expect,
      write,
      checkView,
      stated: { expect, codec: checkView.codec },
    });
    return this;
  }
}

/**
 * Rejects an entry that was read from another key. Keys that are written together share a version,
 * so comparing versions would not always catch the mistake.
 */
function checkSameKey(stored: Uint8Array, expected: unknown): void {
  const unprefixedKey = (expected as Partial<Entry<unknown>> | undefined)?.key;
  // `namespaceOf` returns the prefix under which an entry's key was read. It returns undefined for
  // anything that is not such a key, and then there is nothing to compare.
  const prefix = namespaceOf(unprefixedKey);
  if (prefix === undefined || unprefixedKey === undefined) return;
  const entryStoredKey = Buffer.from(prefixKey(prefix, unprefixedKey));
  if (entryStoredKey.equals(stored)) return;
  throw invalidArgument(
    'check',
    `the entry is for the key "${entryStoredKey.toString()}", not "${Buffer.from(stored).toString()}". ` +
      'For a key of another namespace, call in(thatKv).check(entry)',
  );
}

/** Converts any argument that `check` accepts to the form that a compare-and-set uses. */
function toExpectation<V>(expected: Expected<V> = 'absent'): Expect<V> {
  if (!isObject(expected)) return expected;
  // Only a version has `wallMs`, and only an entry has `key`.
  if ('wallMs' in expected) return { version: expected };
  return 'key' in expected ? { version: expected.version } : expected;
}
