import { compareKeys, hasPrefix } from './scans/key-range.js';

/**
 * The store keeps its internal records, such as roles and transaction decisions, under this key
 * prefix: the byte 0xff followed by `quorate/`. UTF-8 text never contains that byte. Other keys
 * that begin with 0xff belong to users.
 */
const PREFIX = Uint8Array.of(0xff, ...Buffer.from('quorate/'));

/** Builds the key of an internal record. `src/client/docs/data-modeling.md` lists the names. */
export function reservedKey(name: string): Uint8Array {
  return Buffer.concat([PREFIX, Buffer.from(name)]);
}

/**
 * Whether the key is reserved for internal use. Such keys are omitted when keys are listed for
 * users, and no role covers them. Replicas store, compare and repair them like all others.
 */
export function isReserved(key: Uint8Array): boolean {
  return hasPrefix(key, PREFIX);
}

const PROBE_PREFIX = reservedKey('probe/');

/** Whether this is a key that `kvctl doctor --probe` writes. */
export function isProbeKey(key: Uint8Array): boolean {
  return hasPrefix(key, PROBE_PREFIX);
}

/** The range that `kv.ping` scans. It holds no key, so every role may read it. */
export const PING_RANGE = { gte: reservedKey('ping/'), lt: reservedKey('ping0') };

export function isPingRange(gte: Uint8Array, lt: Uint8Array): boolean {
  return compareKeys(gte, PING_RANGE.gte) === 0 && compareKeys(lt, PING_RANGE.lt) === 0;
}
