// The storage adapter for the keyv caching library, versions 4 to 6.
//
// Keyv 6 does not use `clear` to clear a namespace. It iterates over the keys, and then awaits one
// delete after another, which would be slow. The adapter recognizes such an iteration because keyv
// reads none of the values. It then resolves most of the following deletes as soon as they have
// started, so that they run concurrently.

import { toPartialFailure } from '../client/api/failures.js';
import { DEFAULT_PAGE_SIZE } from '../client/keys/bulk/scan.js';
import { checkArray } from '../client/api/checks.js';
import { bytesCodec } from '../client/api/codecs/codec.js';
import { json } from '../client/api/codecs/json.js';
import type { Kv } from '../client/api/types/kv.js';
import type { BatchResult } from '../client/api/types/options.js';
import { encodeJson } from '../client/api/entry.js';
import { invalidArgument } from '../core/errors.js';
import { allowWhileClosing } from '../client/keys/view.js';
import { CallOrder, throwPartialClear } from './call-order.js';
import { checkKv } from './check-kv.js';
import { parseCacheTtl } from './ttl-option.js';
import { listOptions, checkNames } from '../client/api/unknown-options.js';

export interface KeyvStoreOptions {
  /** The prefix for all keys that the adapter stores. Default: `keyv/`. */
  readonly prefix?: string | undefined;
}

interface KeyvEntry {
  readonly key: string;
  readonly value: unknown;
  readonly ttl?: number | undefined;
}

/** The views of the store, as raw bytes and as JSON, for one keyv namespace. */
interface NamespaceViews {
  readonly prefix: string;
  readonly bytes: Kv<Uint8Array>;
  readonly values: Kv<unknown>;
  /** Keeps the calls on each key in the order in which keyv made them. */
  readonly order: CallOrder;
}

/** A storage adapter for keyv: `new Keyv({ store: new KeyvQuorate(kv) })`. It never closes `kv`. */
export class KeyvQuorate {
  /** Keyv 4 and 5 offer `iterator` only for dialects that they know, so claim to be Redis. */
  readonly opts = { dialect: 'redis', url: '' };
  #namespace: string | undefined;
  /** How many Keyv instances use this adapter. Each calls `on` once. */
  #userCount = 0;
  /** Whether instances of keyv 4 or 5 with different namespaces use this adapter. */
  #isShared = false;
  readonly #root: Kv<Uint8Array>;
  #views: NamespaceViews | undefined;
  #isKeyv6 = false;
  /**
   * For each keyv 6 `clear` in progress, maps the key that it will delete next to the function that
   * handles that delete. See `#expectDeletes`.
   */
  readonly #nextToClear = new Map<string, () => Promise<void>>();

  constructor(kv: Pick<Kv<unknown>, 'withCodec'>, options: KeyvStoreOptions = {}) {
    checkKv(kv);
    checkNames('KeyvQuorate', listOptions<KeyvStoreOptions>()(['prefix']), options);
    const { prefix = 'keyv/' } = options;
    this.#root = allowWhileClosing(kv.withCodec(bytesCodec)).namespace(prefix);
  }

  /** Set by keyv. */
  get namespace(): string | undefined {
    return this.#namespace;
  }

  set namespace(namespace: string | undefined) {
    this.#isShared ||= !this.#isKeyv6 && this.#userCount > 1 && namespace !== this.#namespace;
    this.#namespace = namespace;
  }

  /**
   * Detects keyv 6, the only version that reads this property. As a side effect, the getter adds
   * `setMany` and `deleteMany`. Keyv 5 must not see them, because it expects different results.
   *
   * `hasMany` is left out on purpose. With it, keyv 6 would stop prefixing keys with its namespace,
   * and Keyv instances could not share an adapter.
   */
  get capabilities(): undefined {
    this.#isKeyv6 = true;
    Object.assign(this, {
      setMany: (entries: KeyvEntry[]) => this.#setMany(entries),
      deleteMany: (keys: string[]) => this.#deleteMany(keys),
    });
    return undefined;
  }

  async get<T>(key: string): Promise<T | undefined> {
    const { values, order } = this.#namespaceViews();
    return order.read([key], () => values.get(key) as Promise<T | undefined>);
  }

  async getMany<T>(keys: string[]): Promise<(T | undefined)[]> {
    checkArray('keys', keys);
    const { values, order } = this.#namespaceViews();
    return order.read(keys, () => values.getMany(keys) as Promise<(T | undefined)[]>);
  }

  async set(key: string, value: unknown, ttlMs?: number): Promise<boolean> {
    const { bytes, order } = this.#namespaceViews();
    const encoded = encodeJson(value);
    const lifetime = parseCacheTtl(ttlMs);
    await order.write([key], () => bytes.put(key, encoded, lifetime));
    return true;
  }

  async has(key: string): Promise<boolean> {
    return (await this.get(key)) !== undefined;
  }

  /** Deletes a key and returns whether it existed. Two concurrent calls may both return true. */
  async delete(key: string): Promise<boolean> {
    // This delete may be the next one of a keyv 6 `clear`.
    const deleteForClear = this.#nextToClear.get(key);
    if (deleteForClear !== undefined) return deleteForClear().then(() => true);
    const { bytes, order } = this.#namespaceViews();
    const deleteKey = async (): Promise<boolean> => {
      const existed = (await bytes.get(key)) !== undefined;
      await bytes.delete(key);
      return existed;
    };
    // Every keyv call that reads an expired key deletes it. Writes in one group, here 'delete', do
    // not wait for each other.
    return order.multiStepWrite([key], deleteKey, 'delete');
  }

  async clear(): Promise<void> {
    // Keyv 4 and 5 do not say which instance is calling.
    if (this.#isShared) {
      const problem = 'serves several namespaces, and clear would empty all of them';
      throw invalidArgument('store', `${problem}. Create a new KeyvQuorate for each Keyv`);
    }
    await this.#namespaceViews().order.clear();
  }

  async *iterator<T>(namespace?: string): AsyncGenerator<[string, Awaited<T>], void> {
    const { values, order } = this.#namespaceViews();
    // Keyv 6 may pass a namespace that is not this adapter's. It then stores that namespace as part
    // of each key, as `NAMESPACE::KEY`.
    const prefix = this.#isKeyv6 && namespace !== this.namespace ? namespace : undefined;
    // The keys seen so far. Undefined if this iteration is known not to be a keyv 6 clear.
    let keysToClear: string[] | undefined = prefix ? [] : undefined;
    const entries = await order.scan(async () => values.scan({ prefix }));
    for await (const entry of entries) {
      const { keyText } = entry;
      if (keyText.startsWith(`${prefix}::`)) keysToClear?.push(keyText);
      if (keysToClear === undefined) {
        yield [keyText, entry.value as Awaited<T>];
        continue;
      }
      // Yield the value through a getter. If keyv reads the value, this is an ordinary iteration.
      const get = (): unknown => {
        keysToClear = undefined;
        return entry.value;
      };
      const pair = [keyText, undefined] as [string, Awaited<T>];
      yield Object.defineProperty(pair, 1, { get });
    }
    if (keysToClear !== undefined) this.#expectDeletes(keysToClear.toReversed(), []);
  }

  /** Keyv subscribes to error events, but this adapter rejects the failed call instead. */
  on(): this {
    this.#userCount++;
    return this;
  }

  /**
   * Registers the handler for the next delete of a keyv 6 clear. The next key is the last of
   * `reversedKeys`. The handler starts that delete, and registers the following key. No key is
   * deleted before keyv requests it.
   */
  #expectDeletes(reversedKeys: string[], inFlight: Promise<unknown>[]): void {
    const key = reversedKeys.pop();
    if (key === undefined) return;
    this.#nextToClear.set(key, async () => {
      const { bytes, order } = this.#namespaceViews();
      this.#nextToClear.delete(key);
      inFlight.push(order.write([key], () => bytes.delete(key)));
      // Wait after every `DEFAULT_PAGE_SIZE` deletes and after the last one, which bounds the
      // deletes in flight and reports their failures.
      const isBatchComplete = inFlight.length === DEFAULT_PAGE_SIZE || reversedKeys.length === 0;
      if (isBatchComplete) await Promise.all(inFlight.splice(0)).catch(throwPartialClear);
      this.#expectDeletes(reversedKeys, inFlight);
    });
  }

  async #setMany(entries: KeyvEntry[]): Promise<boolean[]> {
    checkArray('entries', entries);
    const { bytes, order } = this.#namespaceViews();
    const puts = entries.map(({ key, value, ttl }) => ({
      type: 'put' as const,
      key,
      value: encodeJson(value),
      ...parseCacheTtl(ttl),
    }));
    const keys = entries.map(({ key }) => key);
    throwIfAnyFailed(await order.write(keys, () => bytes.batch(puts)));
    return entries.map(() => true);
  }

  async #deleteMany(keys: string[]): Promise<boolean[]> {
    checkArray('keys', keys);
    const { bytes, order } = this.#namespaceViews();
    return order.multiStepWrite(keys, async () => {
      const found = await bytes.batch(keys.map((key) => ({ type: 'get', key })));
      const deleted = await bytes.batch(keys.map((key) => ({ type: 'delete', key })));
      throwIfAnyFailed([...deleted, ...found]);
      const existingKeys = new Set(
        found.map((result) => ('entry' in result ? result.entry?.keyText : undefined)),
      );
      // A key that is listed twice counts as existing only the first time.
      return keys.map((key) => existingKeys.delete(key));
    });
  }

  /**
   * Returns the views for the current namespace. The adapter adds its own namespace prefix, because
   * keyv 5 can be configured not to, and `clear` must still leave other namespaces intact.
   */
  #namespaceViews(): NamespaceViews {
    const prefix = `${encodeURIComponent(this.namespace ?? '')}/`;
    if (this.#views?.prefix === prefix) return this.#views;
    const bytes = this.#root.namespace(prefix);
    const values = bytes.withCodec(json<unknown>());
    return (this.#views = { prefix, bytes, values, order: new CallOrder(bytes) });
  }
}

/** Throws the first failure, with the outcome of all the operations together. */
function throwIfAnyFailed(results: readonly BatchResult<unknown>[]): void {
  const failed = results.find((result) => !result.ok);
  if (failed === undefined) return;
  const mayHaveWritten = results.some((result) =>
    result.ok ? result.type !== 'get' : result.error.outcome === 'unknown',
  );
  throw mayHaveWritten
    ? toPartialFailure(
        failed.error,
        'Some keys may have changed. Fix the cause, and call it again.',
      )
    : failed.error;
}
