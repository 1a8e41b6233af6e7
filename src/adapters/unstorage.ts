// The driver for the unstorage library. Each item is stored as the bytes of one key.

import { bytesCodec, textCodec } from '../client/api/codecs/codec.js';
import type { Kv } from '../client/api/types/kv.js';
import type { ClientOptions } from '../client/api/types/options.js';
import { checkObject } from '../client/api/checks.js';
import { createClient } from '../client/connect.js';
import { invalidArgument } from '../core/errors.js';
import { callGuarded } from '../client/api/callback-errors.js';
import { encodeJson } from '../client/api/entry.js';
import { tagOf } from '../core/realms.js';
import { allowWhileClosing, viewOf } from '../client/keys/view.js';
import { CallOrder } from './call-order.js';
import { checkKv } from './check-kv.js';
import { followKeys, type KeyListener } from './follow-keys.js';
import { parseCacheTtl } from './ttl-option.js';
import { listOptions, checkNames } from '../client/api/unknown-options.js';

interface Expiry {
  /** The time to live of an item, in seconds. Default: no expiry. */
  readonly ttl?: number | undefined;
}

export interface DriverOptions extends Expiry {
  /** The prefix for all keys that the driver stores. Default: `unstorage/`. */
  readonly prefix?: string | undefined;
}

/** The options of the default export, which creates a driver with its own connection. */
export interface MountOptions extends DriverOptions, Omit<ClientOptions, 'codec'> {
  /** The module's name, which Nitro passes along. It is ignored. Default: none. */
  readonly driver?: string | undefined;
}

type Driver = ReturnType<typeof quorateDriver>;

/** `Buffer`, named so that the declarations also compile without the types of Node.js. */
type NodeBuffer = typeof globalThis extends { Buffer: { isBuffer(it: unknown): it is infer B } }
  ? B
  : Uint8Array;

/**
 * Creates a driver for unstorage: `createStorage({ driver: quorateDriver(kv) })`. It never closes
 * `kv`.
 */
export function quorateDriver(kv: Pick<Kv<unknown>, 'withCodec'>, options: DriverOptions = {}) {
  checkKv(kv);
  checkNames('quorateDriver', listOptions<DriverOptions>()(['prefix', 'ttl']), options);
  parseCacheTtl(options.ttl);
  // A call that has begun must be able to finish its requests during `kv.close()`.
  const bytes = allowWhileClosing(kv.withCodec(bytesCodec)).namespace(
    options.prefix ?? 'unstorage/',
  );
  // Keeps the calls on each key in the order in which the application made them.
  const order = new CallOrder(bytes);
  const watches = new Set<AbortController>();
  const get = async (key: string): Promise<NodeBuffer | null> => {
    const value = await order.read([key], () => bytes.get(key));
    return value === undefined ? null : Buffer.from(value.buffer, value.byteOffset, value.length);
  };
  const set = async (key: string, value: unknown, expiry?: Expiry): Promise<void> => {
    const lifetime = parseCacheTtl(expiry?.ttl ?? options.ttl, 1_000);
    const put = (stored: Uint8Array) => bytes.put(key, stored, lifetime);
    // `tagOf` gives the built-in type name, and unlike `instanceof` works across realms.
    if (['Blob', 'File'].includes(tagOf(value))) {
      // Reading a Blob is asynchronous, so later calls on the key must wait until the put is done.
      await order.multiStepWrite([key], async () =>
        put(new Uint8Array(await (value as Blob).arrayBuffer())),
      );
    } else {
      const stored = encodeItem(value);
      await order.write([key], () => put(stored));
    }
  };
  return {
    name: 'quorate',
    flags: { ttl: true },
    hasItem: async (key: string) => (await get(key)) !== null,
    // As in the drivers for files and Redis, bytes that are not UTF-8 become U+FFFD.
    getItem: async (key: string) => (await get(key))?.toString() ?? null,
    getItemRaw: get,
    setItem: set,
    setItemRaw: set,
    async removeItem(key: string) {
      await order.write([key], () => bytes.delete(key));
    },
    async getMeta(key: string) {
      const entry = await order.read([key], () => bytes.getEntry(key));
      if (entry === undefined) return null;
      return { mtime: new Date(entry.version.wallMs), size: entry.value.length };
    },
    getKeys: (prefix = '') =>
      order.scan(async () => {
        const keys: string[] = [];
        for await (const { keyText } of bytes.scan({ prefix, keysOnly: true })) keys.push(keyText);
        return keys;
      }),
    async clear(prefix = '') {
      await order.clear(prefix);
    },
    /** Resolves once every later change will be reported. */
    async watch(listener: (event: 'update' | 'remove', key: string) => unknown) {
      const stopping = new AbortController();
      const stop = (): void => {
        watches.delete(stopping);
        stopping.abort();
      };
      watches.add(stopping);
      const { connection } = viewOf(bytes);
      const guarded: KeyListener = (event, key) =>
        callGuarded(connection, () => listener(event, key));
      await new Promise<void>((resolve, reject) => {
        let onFailure = reject;
        const onLoaded = (): void => {
          onFailure = (error) => process.emitWarning(`A Quorate watch ended: ${String(error)}`);
          resolve();
        };
        followKeys(bytes, stopping.signal, onLoaded, guarded).catch((error: unknown) => {
          if (stopping.signal.aborted) resolve();
          else onFailure(error);
          stop();
        });
      });
      return stop;
    },
    dispose() {
      for (const stopping of watches) stopping.abort();
      watches.clear();
    },
  };
}

/**
 * Creates a driver with its own connection, which `dispose` closes. Nuxt and Nitro call the default
 * export for `{ driver: 'quorate/unstorage', endpoints }`.
 *
 * The first call validates the options and connects. Nitro also creates the driver during a build,
 * on a machine that may have neither the cluster nor the identity.
 */
export default function mountDriver(
  options: MountOptions = {},
): Omit<Driver, 'dispose'> & { dispose(): Promise<void> } {
  checkObject('options', options);
  if ('withCodec' in options)
    throw invalidArgument('options', 'got a client; pass it to the named export quorateDriver');
  const { driver: _, prefix, ttl, ...clientOptions } = options;
  let opened: { readonly kv: Kv<string>; readonly driver: Driver } | undefined;
  const open = (): Driver => {
    if (opened === undefined) {
      const kv = createClient(clientOptions);
      opened = { kv, driver: quorateDriver(kv, { prefix, ttl }) };
    }
    return opened.driver;
  };
  return {
    name: 'quorate',
    flags: { ttl: true },
    hasItem: async (key) => open().hasItem(key),
    getItem: async (key) => open().getItem(key),
    getItemRaw: async (key) => open().getItemRaw(key),
    setItem: async (key, value, expiry) => open().setItem(key, value, expiry),
    setItemRaw: async (key, value, expiry) => open().setItemRaw(key, value, expiry),
    removeItem: async (key) => open().removeItem(key),
    getMeta: async (key) => open().getMeta(key),
    getKeys: async (base) => open().getKeys(base),
    clear: async (base) => open().clear(base),
    watch: async (listener) => open().watch(listener),
    async dispose() {
      const closing = opened;
      opened = undefined;
      closing?.driver.dispose();
      await closing?.kv.close();
    },
  };
}

/**
 * Encodes a value for storage: text as UTF-8, binary data as is, and anything else as JSON. Binary
 * data is copied, because the caller may modify it while the put waits.
 */
function encodeItem(value: unknown): Uint8Array {
  if (typeof value === 'string') return textCodec.encode(value);
  if (tagOf(value) === 'ArrayBuffer') return new Uint8Array(value as ArrayBuffer).slice();
  if (!ArrayBuffer.isView(value)) return encodeJson(value);
  return new Uint8Array(value.buffer, value.byteOffset, value.byteLength).slice();
}
