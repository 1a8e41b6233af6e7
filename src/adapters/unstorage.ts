import { bytesCodec, textCodec } from '../client/codec.js';
import type { Kv } from '../client/kv.js';
import { callGuarded } from '../client/reason.js';
import { encodeJson } from '../client/requests/entry.js';
import { tagOf } from '../core/realms.js';
import { lifetime } from './lifetime.js';
import { namesOf, reportUnknown } from '../client/requests/known-options.js';

interface Expiry {
  /** Seconds until an item expires. Default: it does not. */
  readonly ttl?: number | undefined;
}

export interface DriverOptions extends Expiry {
  /** The start of all its keys. Default: `unstorage/`. */
  readonly prefix?: string | undefined;
}

/** A driver for unstorage: `createStorage({ driver: quorateDriver(kv) })`. Leaves `kv` open. */
export function quorateDriver(kv: Pick<Kv<unknown>, 'withCodec'>, options: DriverOptions = {}) {
  reportUnknown(kv, 'quorateDriver', namesOf<DriverOptions>()(['prefix', 'ttl']), options);
  const texts = kv.withCodec(textCodec).namespace(options.prefix ?? 'unstorage/');
  const bytes = texts.withCodec(bytesCodec);
  const strict = 'strict' in kv && kv.strict === true;
  const watches = new Set<AbortController>();
  const set = async (key: string, value: unknown, expiry?: Expiry): Promise<void> => {
    const ttl = expiry?.ttl ?? options.ttl;
    const stored = ['Blob', 'File'].includes(tagOf(value))
      ? await (value as Blob).arrayBuffer()
      : value;
    await bytes.put(key, bytesOf(stored, strict), ttl ? lifetime(ttl * 1_000) : undefined);
  };
  return {
    name: 'quorate',
    flags: { ttl: true },
    hasItem: async (key: string) => (await bytes.get(key)) !== undefined,
    getItem: async (key: string) => (await texts.get(key)) ?? null,
    async getItemRaw(key: string) {
      const value = await bytes.get(key);
      return value === undefined ? null : Buffer.from(value.buffer, value.byteOffset, value.length);
    },
    setItem: set,
    setItemRaw: set,
    async removeItem(key: string) {
      await bytes.delete(key);
    },
    async getMeta(key: string) {
      const entry = await bytes.getEntry(key);
      if (entry === undefined) return null;
      return { mtime: new Date(entry.version.wallMs), size: entry.value.length };
    },
    async getKeys(prefix = '') {
      const keys: string[] = [];
      for await (const { keyText } of bytes.scan({ prefix, keysOnly: true })) keys.push(keyText);
      return keys;
    },
    async clear(prefix = '') {
      await bytes.deletePrefix(prefix);
    },
    watch(tell: (event: 'update' | 'remove', key: string) => unknown) {
      const stopping = new AbortController();
      const { signal } = stopping;
      watches.add(stopping);
      const follow = async (): Promise<void> => {
        for await (const change of bytes.watch({ from: 'now', keysOnly: true, signal })) {
          if (change.type === 'put') callGuarded(() => tell('update', change.keyText));
          else if (change.type === 'delete') callGuarded(() => tell('remove', change.keyText));
        }
      };
      follow().catch((error: unknown) => {
        if (!signal.aborted) process.emitWarning(`A watch of Quorate ended: ${String(error)}`);
      });
      return () => {
        watches.delete(stopping);
        stopping.abort();
      };
    },
    dispose() {
      for (const stopping of watches) stopping.abort();
      watches.clear();
    },
  };
}

/** Bytes stay as they are, and text becomes UTF-8. Anything else becomes JSON, as in `setItem`. */
function bytesOf(value: unknown, strict: boolean): Uint8Array {
  if (typeof value === 'string') return textCodec.encode(value);
  if (tagOf(value) === 'ArrayBuffer') return new Uint8Array(value as ArrayBuffer);
  if (!ArrayBuffer.isView(value)) return encodeJson(value, strict);
  return new Uint8Array(value.buffer, value.byteOffset, value.byteLength);
}
