import { bytesCodec } from '../client/codec.js';
import { json } from '../client/json.js';
import type { Kv } from '../client/kv.js';
import { encodeJson } from '../client/requests/entry.js';
import { transactorOf } from '../client/transactions/inserts.js';
import { invalidArgument } from '../core/errors.js';
import { CallOrder, throwIfAnyFailed } from './call-order.js';
import { lifetime } from './lifetime.js';
import { namesOf, reportUnknown } from '../client/requests/known-options.js';

export interface KeyvStoreOptions {
  /** The start of all its keys. Default: `keyv/`. */
  readonly prefix?: string | undefined;
}

interface KeyvEntry {
  readonly key: string;
  readonly value: unknown;
  readonly ttl?: number | undefined;
}

/** The keys of one namespace of keyv. */
interface Keys {
  readonly prefix: string;
  readonly bytes: Kv<Uint8Array>;
  readonly values: Kv<unknown>;
  readonly order: CallOrder;
}

/** A storage adapter for keyv: `new Keyv({ store: new KeyvQuorate(kv) })`. Leaves `kv` open. */
export class KeyvQuorate {
  /**
   * Keyv 5 offers `iterator` only for dialects that it knows. It makes no other use of the name.
   */
  readonly opts = { dialect: 'etcd', url: '' };
  /** Set by keyv. */
  namespace?: string | undefined;
  readonly #all: Kv<Uint8Array>;
  readonly #strict: boolean;
  #keys: Keys | undefined;
  #servesKeyv6 = false;
  /** The namespaces of each Keyv 6 that took this adapter before the last one did. */
  readonly #earlierNamespaces = new Set<string>();

  constructor(kv: Pick<Kv<unknown>, 'withCodec'>, options: KeyvStoreOptions = {}) {
    reportUnknown(kv, 'KeyvQuorate', namesOf<KeyvStoreOptions>()(['prefix']), options);
    const { prefix = 'keyv/' } = options;
    this.#all = kv.withCodec(bytesCodec).namespace(prefix);
    this.#strict = transactorOf(this.#all).parts.connection.strict;
  }

  /**
   * Only keyv 6 reads this, when it takes the adapter, which then gains the bulk methods. Keyv 6
   * leaves namespaces and `clear` to an adapter that has them all, and else goes key by key. Keyv 5
   * must not find them, because it expects other results.
   */
  get capabilities(): undefined {
    if (this.#servesKeyv6) this.#earlierNamespaces.add(this.namespace ?? '');
    this.#servesKeyv6 = true;
    Object.assign(this, {
      namespace: undefined,
      hasMany: (keys: string[]) => this.#hasMany(keys),
      setMany: (entries: KeyvEntry[]) => this.#setMany(entries),
      deleteMany: (keys: string[]) => this.#deleteMany(keys),
    });
    return undefined;
  }

  async get<T>(key: string): Promise<T | undefined> {
    const { values, order } = this.#own();
    return order.read([key], () => values.get(key) as Promise<T | undefined>);
  }

  async getMany<T>(keys: string[]): Promise<(T | undefined)[]> {
    const { values, order } = this.#own();
    return order.read(keys, () => values.getMany(keys) as Promise<(T | undefined)[]>);
  }

  async set(key: string, value: unknown, ttlMs?: number): Promise<boolean> {
    const { bytes, order } = this.#own();
    const encoded = encodeJson(value, this.#strict);
    await order.write(key, () => bytes.put(key, encoded, ttlMs ? lifetime(ttlMs) : undefined));
    return true;
  }

  async has(key: string): Promise<boolean> {
    return (await this.get(key)) !== undefined;
  }

  /** Whether the key was there just before. Two processes may both be told so. */
  async delete(key: string): Promise<boolean> {
    const { bytes, order } = this.#own();
    return order.change([key], async () => {
      const wasThere = (await bytes.get(key)) !== undefined;
      await bytes.delete(key);
      return wasThere;
    });
  }

  async clear(): Promise<void> {
    await this.#own().order.clear();
  }

  async *iterator<T>(): AsyncGenerator<[string, Awaited<T>], void> {
    const { values, order } = this.#own();
    await order.written();
    for await (const { keyText, value } of values.scan()) yield [keyText, value as Awaited<T>];
  }

  /** Keyv listens for errors. There are no such events: each error rejects its own call. */
  on(): this {
    return this;
  }

  async #hasMany(keys: string[]): Promise<boolean[]> {
    return (await this.getMany(keys)).map((value) => value !== undefined);
  }

  async #setMany(entries: KeyvEntry[]): Promise<boolean[]> {
    const { bytes, order } = this.#own();
    const puts = entries.map(({ key, value, ttl }) => ({
      type: 'put' as const,
      key,
      value: encodeJson(value, this.#strict),
      ...(ttl ? lifetime(ttl) : {}),
    }));
    const keys = entries.map(({ key }) => key);
    throwIfAnyFailed(await order.change(keys, () => bytes.batch(puts)));
    return entries.map(() => true);
  }

  async #deleteMany(keys: string[]): Promise<boolean[]> {
    const { bytes, order } = this.#own();
    return order.change(keys, async () => {
      const held = await bytes.getMany(keys);
      throwIfAnyFailed(await bytes.batch(keys.map((key) => ({ type: 'delete', key }))));
      return held.map((value) => value !== undefined);
    });
  }

  #own(): Keys {
    const prefix = this.#prefixOf(this.namespace ?? '');
    if (this.#keys?.prefix === prefix) return this.#keys;
    const bytes = this.#all.namespace(prefix);
    const values = bytes.withCodec(json<unknown>());
    return (this.#keys = { prefix, bytes, values, order: new CallOrder(bytes) });
  }

  /** Stored keys have these forms, so they must stay. */
  #prefixOf(namespace: string): string {
    // Keyv 5 can be told not to prefix its keys, and `clear` must still spare other namespaces.
    if (!this.#servesKeyv6) return `${encodeURIComponent(namespace)}/`;
    for (const other of this.#earlierNamespaces) {
      if (other === namespace) continue;
      const problem = `is shared by the namespaces "${other}" and "${namespace}" of keyv`;
      throw invalidArgument('store', `${problem}. Give each Keyv its own new KeyvQuorate(kv).`);
    }
    // The form that keyv 6 gives its keys if the adapter leaves namespaces to it.
    return namespace === '' ? '/' : `/${namespace}::`;
  }
}
