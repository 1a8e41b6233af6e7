// The storage adapter for the keyv caching library, versions 4 to 6.

import { DEFAULT_PAGE_SIZE } from '../client/bulk/scan.js';
import { bytesCodec } from '../client/codec.js';
import { json } from '../client/json.js';
import type { Kv } from '../client/kv.js';
import type { BatchResult } from '../client/options.js';
import { encodeJson } from '../client/requests/entry.js';
import { transactorOf } from '../client/transactions/inserts.js';
import { allowWhileClosing } from '../client/allow-while-closing.js';
import { CallOrder } from './call-order.js';
import { checkKv } from './check-kv.js';
import { toTtlOption } from './ttl-option.js';
import { listOptions, reportUnknown } from '../client/requests/known-options.js';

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
  /** Keyv 4 and 5 offer `iterator` only for dialects that they know, and all of them know this one. */
  readonly opts = { dialect: 'redis', url: '' };
  /** Set by keyv. */
  namespace?: string | undefined;
  readonly #root: Kv<Uint8Array>;
  /** The connection's `strict` option, which the JSON encoder needs. */
  readonly #strict: boolean;
  #views: NamespaceViews | undefined;
  #isKeyv6 = false;
  /**
   * For each keyv 6 `clear` in progress, maps the key that it will delete next to the function that
   * handles that delete. See `#expectDeletes`.
   */
  readonly #nextToClear = new Map<string, () => Promise<void>>();

  constructor(kv: Pick<Kv<unknown>, 'withCodec'>, options: KeyvStoreOptions = {}) {
    checkKv(kv);
    reportUnknown(kv, 'KeyvQuorate', listOptions<KeyvStoreOptions>()(['prefix']), options);
    const { prefix = 'keyv/' } = options;
    this.#root = allowWhileClosing(kv.withCodec(bytesCodec)).namespace(prefix);
    this.#strict = transactorOf(this.#root).parts.connection.strict;
  }

  /**
   * A getter with a side effect, which detects keyv 6: no other version reads this property. It
   * then adds `setMany` and `deleteMany`, which must be hidden from keyv 5 because that version
   * expects different results from them. `hasMany` is not added, because keyv 6 would then stop
   * prefixing keys with its namespace, and Keyv instances could not share an adapter.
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
    const { values, order } = this.#namespaceViews();
    return order.read(keys, () => values.getMany(keys) as Promise<(T | undefined)[]>);
  }

  async set(key: string, value: unknown, ttlMs?: number): Promise<boolean> {
    const { bytes, order } = this.#namespaceViews();
    const encoded = encodeJson(value, this.#strict);
    await order.write([key], () => bytes.put(key, encoded, ttlMs ? toTtlOption(ttlMs) : undefined));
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
    // Each reader of an expired key deletes it. Naming a group lets these deletes run concurrently.
    return order.multiStepWrite([key], deleteKey, 'delete');
  }

  async clear(): Promise<void> {
    await this.#namespaceViews().order.clear();
  }

  async *iterator<T>(namespace?: string): AsyncGenerator<[string, Awaited<T>], void> {
    const { values, order } = this.#namespaceViews();
    const prefix = this.#isKeyv6 && namespace !== this.namespace ? namespace : undefined;
    // Keyv 6 clears a namespace by iterating over its keys without reading any value, and then
    // deleting them one by one. `keysToClear` collects the keys for as long as this iteration looks
    // like such a clear. Each value is yielded through a getter, and reading one shows that it is
    // an ordinary iteration, so the getter sets `keysToClear` to undefined.
    let keysToClear: string[] | undefined = prefix ? [] : undefined;
    const entries = await order.scan(async () => values.scan({ prefix }));
    for await (const entry of entries) {
      const { keyText } = entry;
      if (keyText.startsWith(`${prefix}::`)) keysToClear?.push(keyText);
      const get = (): unknown => {
        keysToClear = undefined;
        return entry.value;
      };
      const pair = [keyText, keysToClear === undefined ? entry.value : undefined] as [
        string,
        Awaited<T>,
      ];
      yield keysToClear === undefined ? pair : Object.defineProperty(pair, 1, { get });
    }
    if (keysToClear !== undefined) this.#expectDeletes(keysToClear.toReversed(), []);
  }

  /**
   * Does nothing. Keyv subscribes to error events, but this adapter rejects the failed call
   * instead.
   */
  on(): this {
    return this;
  }

  /**
   * Speeds up a keyv 6 `clear`, which awaits each key's delete before it requests the next.
   * Registers a handler for the delete of the next key, which is the last of `reversedKeys`. The
   * handler starts the delete, registers the following key, and resolves immediately, so that many
   * deletes are sent together. Only every `DEFAULT_PAGE_SIZE`th delete, and the final one, waits
   * for those in flight. No key is deleted before keyv requests it.
   */
  #expectDeletes(reversedKeys: string[], inFlight: Promise<unknown>[]): void {
    const key = reversedKeys.pop();
    if (key === undefined) return;
    this.#nextToClear.set(key, async () => {
      const { bytes, order } = this.#namespaceViews();
      this.#nextToClear.delete(key);
      const count = inFlight.push(order.write([key], () => bytes.delete(key)));
      if (count === DEFAULT_PAGE_SIZE || reversedKeys.length === 0)
        await Promise.all(inFlight.splice(0));
      this.#expectDeletes(reversedKeys, inFlight);
    });
  }

  async #setMany(entries: KeyvEntry[]): Promise<boolean[]> {
    const { bytes, order } = this.#namespaceViews();
    const puts = entries.map(({ key, value, ttl }) => ({
      type: 'put' as const,
      key,
      value: encodeJson(value, this.#strict),
      ...(ttl ? toTtlOption(ttl) : {}),
    }));
    const keys = entries.map(({ key }) => key);
    (await order.write(keys, () => bytes.batch(puts))).forEach(throwIfFailed);
    return entries.map(() => true);
  }

  async #deleteMany(keys: string[]): Promise<boolean[]> {
    const { bytes, order } = this.#namespaceViews();
    return order.multiStepWrite(keys, async () => {
      const found = await bytes.batch(keys.map((key) => ({ type: 'get', key })));
      (await bytes.batch(keys.map((key) => ({ type: 'delete', key })))).forEach(throwIfFailed);
      found.forEach(throwIfFailed);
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

function throwIfFailed(result: BatchResult<unknown>): void {
  if (!result.ok) throw result.error;
}
