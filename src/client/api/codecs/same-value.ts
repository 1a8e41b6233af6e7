// Decides whether stored bytes hold the value that a condition expects.

import { isDeepStrictEqual } from 'node:util';
import { KvError } from '../../../core/errors.js';
import { isObject } from '../checks.js';
import { formatKey } from '../entry.js';
import { decodeText, jsonCodec, jsonFormatOf, type Codec } from './codec.js';

/** Matches a whole string or number of a JSON text. */
const JSON_LITERAL = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

/**
 * Whether reading `stored` gives the value that `codec` encodes as `expected`. Encodings are
 * compared, because a value may have state that a comparison of objects does not see.
 *
 * Throws INVALID_ARGUMENT if the values are equal, but reading loses a part of `stored`. Another
 * client may have changed that part, and the write would undo the change.
 */
export function readsAs<V>(
  codec: Codec<V>,
  key: Uint8Array,
  stored: Uint8Array,
  expected: Uint8Array,
): boolean {
  if (Buffer.compare(stored, expected) === 0) return true;
  const isJson = jsonFormatOf(codec) !== undefined;
  let read: Uint8Array;
  try {
    read = (isJson ? jsonCodec : codec).encode(codec.decode(Buffer.from(stored)));
  } catch {
    // The expected value could be encoded, so it is not this one.
    return false;
  }
  const isSame = isJson
    ? isDeepStrictEqual(jsonCodec.decode(read), jsonCodec.decode(expected))
    : Buffer.compare(read, expected) === 0;
  const loss = isSame ? describeLoss(stored, read) : undefined;
  if (loss === undefined) return isSame;
  const problem = `cannot be compared with the key ${formatKey(key)}, because reading it ${loss}; nothing was written`;
  throw new KvError('INVALID_ARGUMENT', `expect.value: ${problem}`, {
    advice: 'Use kv.atomic, which keeps what the read loses. A cas would replace the whole value.',
  });
}

/** Says what `read`, which is `stored` after decoding and encoding, may have lost. */
function describeLoss(stored: Uint8Array, read: Uint8Array): string | undefined {
  try {
    if (!isPartOf(jsonCodec.decode(stored), jsonCodec.decode(read)))
      return 'omits or converts a field';
  } catch {
    return 'and encoding it again gives other bytes';
  }
  const rounded = decodeText(stored)
    ?.match(JSON_LITERAL)
    ?.find((text) => !text.startsWith('"') && digitsOf(text) !== digitsOf(String(Number(text))));
  return rounded && `rounds the number ${rounded}`;
}

/** Whether `whole` has everything that `part` has. It may have more fields, such as defaults. */
function isPartOf(part: unknown, whole: unknown): boolean {
  if (!isObject(part) || !isObject(whole)) return part === whole;
  return Object.entries(part).every(([name, field]) => isPartOf(field, Reflect.get(whole, name)));
}

/** Returns the significant digits of a number, such as `15` for `1.50e3`. */
function digitsOf(text: string): string {
  return text.replaceAll(/e.*|\D/gi, '').replaceAll(/^0+|0+$/g, '');
}
