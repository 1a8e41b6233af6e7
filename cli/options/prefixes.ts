// The key prefixes that commands and the gateway take.

import { NO_BYTES } from '../../src/core/bytes.js';
import { invalidArgument } from '../../src/core/errors.js';
import { DEFAULT_LIMITS } from '../../src/core/limits.js';
import { isReserved } from '../../src/core/reserved-keys.js';
import { compareKeys, hasPrefix } from '../../src/core/scans/key-range.js';
import { usageError } from '../output/failure.js';
import { keyArgument } from './settings.js';
import { bytesToDisplay } from '../output/byte-text.js';
import type { Kv } from '../../src/index.js';
import { note } from '../output/output.js';

/** The options of a command that takes several prefixes. */
export interface PrefixListFlags {
  readonly prefix?: readonly string[];
  readonly keyHex?: true;
}

/**
 * Returns the prefixes in key order, without those that another one covers. Scanning one after
 * another therefore yields each key once, in order. Without `--prefix`, the only one is empty.
 */
export function parsePrefixList({ prefix: texts, keyHex }: PrefixListFlags): Uint8Array[] {
  if (texts === undefined) return [NO_BYTES];
  const sorted = texts
    .map((text) => checkPrefix('--prefix', keyArgument(text, keyHex)))
    .sort(compareKeys);
  if (sorted.length > 1 && sorted[0]?.length === 0)
    throw usageError(
      '--prefix: one of the prefixes is empty, which would select all keys',
      'Nothing was done. Check for an unset shell variable.',
    );
  const prefixes: Uint8Array[] = [];
  for (const prefix of sorted) {
    const last = prefixes.at(-1);
    if (last === undefined || !hasPrefix(prefix, last)) prefixes.push(prefix);
  }
  return prefixes;
}

/** Returns the prefix, or throws if no key can begin with it. */
export function checkPrefix<T extends Uint8Array>(field: string, prefix: T): T {
  const { maxKeyBytes } = DEFAULT_LIMITS;
  if (prefix.length > maxKeyBytes)
    throw invalidArgument(
      field,
      `has ${prefix.length} bytes, but a key has at most ${maxKeyBytes}`,
    );
  if (isReserved(prefix)) throw invalidArgument(field, 'is reserved for internal use');
  return prefix;
}

/** Warns of each of several prefixes that has no key. The total would hide a misspelled one. */
export async function warnOfEmptyPrefixes(
  kv: Kv<unknown>,
  prefixes: readonly Uint8Array[],
): Promise<void> {
  if (prefixes.length < 2) return;
  for (const prefix of prefixes) {
    const keys = kv.scan({ prefix, limit: 1, keysOnly: true })[Symbol.asyncIterator]();
    // A cluster that cannot answer fails the command itself, which also retries or salvages.
    const first = await keys.next().catch(() => undefined);
    if (first === undefined) return;
    if (first.done === true) note(`warning: no key begins with ${bytesToDisplay(prefix)}`);
    else await keys.return?.();
  }
}
