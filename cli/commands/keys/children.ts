// Treats the flat key space as a directory tree, for `kvctl ls` and `kvctl du`. Under the prefix
// `user/`, the key `user/1` is a child key, and `user/eu/2` belongs to the child prefix `user/eu/`.

import { asBuffer } from '../../../src/core/bytes.js';
import { compareKeys, hasPrefix, keyAfter, prefixEnd } from '../../../src/core/scans/key-range.js';
import type { Kv, ScanOptions } from '../../../src/index.js';

/**
 * Each scan requests this many keys for every child that the previous scan found. Scans therefore
 * grow where children are small, and stay short where one child prefix fills a whole scan.
 */
const KEYS_PER_CHILD = 32;
const MAX_SCAN_KEYS = 10_000;

/**
 * One level of the tree: the part of each key that follows `prefix`, up to the next `delimiter`.
 */
export interface KeyLevel extends Pick<ScanOptions, 'consistency'> {
  readonly prefix: Uint8Array;
  /** Must not be empty. */
  readonly delimiter: string;
}

export interface KeyChild {
  readonly type: 'key' | 'prefix';
  readonly name: Uint8Array;
}

export interface PrefixUsage {
  readonly type: 'prefix' | 'total';
  readonly prefix: Uint8Array;
  keys: number;
  /** The size of the keys and values together. */
  bytes: number;
}

type Scanner = Pick<Kv<Uint8Array>, 'scan'>;

/**
 * Yields the child keys and child prefixes of a level, in order. Each scan starts after the last
 * child, so a child prefix with millions of keys costs only one scan.
 */
export async function* listChildren(
  kv: Scanner,
  level: KeyLevel,
  onProgress: (children: number) => void,
): AsyncGenerator<KeyChild> {
  const { prefix, consistency } = level;
  const lt = prefixEnd(prefix);
  // The lower bound of the keys that remain. It advances past each child that is yielded.
  let gte = prefix;
  let listed = 0;
  for (let limit = KEYS_PER_CHILD; ;) {
    let [keys, children] = [0, 0];
    for await (const { key } of kv.scan({ gte, lt, limit, consistency, keysOnly: true })) {
      keys++;
      // Skip the remaining keys of the child prefix that was just yielded.
      if (compareKeys(key, gte) < 0) continue;
      const child = findChild(key, level);
      // A child prefix ends in text, and therefore not in the byte 0xff, so its range always has an
      // end.
      gte = child.type === 'key' ? keyAfter(key) : (prefixEnd(child.name) as Uint8Array);
      children++;
      onProgress(++listed);
      yield child;
    }
    if (keys < limit) return;
    limit = Math.min(children * KEYS_PER_CHILD, MAX_SCAN_KEYS);
  }
}

/** Yields the usage of each child prefix in order, and then the total of all keys of the prefix. */
export async function* measureChildren(
  kv: Scanner,
  level: KeyLevel,
  onProgress: (keys: number) => void,
): AsyncGenerator<PrefixUsage> {
  const { prefix, consistency } = level;
  const total: PrefixUsage = { type: 'total', prefix, keys: 0, bytes: 0 };
  let current: PrefixUsage | undefined;
  for await (const { key, value } of kv.scan({ prefix, consistency })) {
    if (current === undefined || !hasPrefix(key, current.prefix)) {
      if (current !== undefined) yield current;
      const { type, name } = findChild(key, level);
      current = type === 'prefix' ? { type, prefix: name, keys: 0, bytes: 0 } : undefined;
    }
    for (const usage of current === undefined ? [total] : [total, current]) {
      usage.keys += 1;
      usage.bytes += key.length + value.length;
    }
    onProgress(total.keys);
  }
  if (current !== undefined) yield current;
  yield total;
}

function findChild(key: Uint8Array, { prefix, delimiter }: KeyLevel): KeyChild {
  const index = asBuffer(key).indexOf(delimiter, prefix.length);
  if (index < 0) return { type: 'key', name: key };
  return { type: 'prefix', name: key.subarray(0, index + Buffer.byteLength(delimiter)) };
}
