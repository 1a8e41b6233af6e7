import { hasPrefix } from './scans/key-range.js';

/**
 * The store keeps records of its own under this prefix: the byte ff and the text `quorate/`. No
 * UTF-8 text contains that byte. Other keys that begin with it belong to users.
 */
const PREFIX = Uint8Array.of(0xff, ...Buffer.from('quorate/'));

/** The key of one of the store's own records. `proto/README.md` lists the names. */
export function reservedKey(name: string): Uint8Array {
  return Buffer.concat([PREFIX, Buffer.from(name)]);
}

/**
 * Whether the key belongs to the store itself. Whatever lists keys for users passes over these, and
 * no role covers them. Replicas store, compare and repair them like all others.
 */
export function isReserved(key: Uint8Array): boolean {
  return hasPrefix(key, PREFIX);
}

const PROBES = reservedKey('probe/');

/** Whether this is a key that `kvctl doctor --probe` writes. */
export function isProbe(key: Uint8Array): boolean {
  return hasPrefix(key, PROBES);
}
