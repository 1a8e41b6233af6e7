// Decides whether stored bytes hold the value that a condition expects.

import { isDeepStrictEqual } from 'node:util';
import { KvError } from '../../../core/errors.js';
import { formatKey } from '../entry.js';
import { decodeText, jsonCodec, jsonFormatOf, type Codec } from './codec.js';

/** Matches a whole string or number of a JSON text. */
const JSON_LITERAL = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

/**
 * Whether reading `stored` gives the value that `codec` encodes as `expected`. Encodings are
 * compared, because a value may have state that a comparison of objects does not see. Throws
 * INVALID_ARGUMENT if reading has rounded a number, which may hide a difference.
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
  const rounded = isSame && findRoundedInteger(stored, read);
  if (!rounded) return isSame;
  const problem = `cannot be compared with the key ${formatKey(key)}, because reading rounds its integer ${rounded}; nothing was written`;
  throw new KvError('INVALID_ARGUMENT', `expect.value: ${problem}`, {
    advice: 'Use kv.atomic, which keeps the digits, or expect the version of the entry.',
  });
}

/** Returns an integer of `stored` that JavaScript cannot hold, and that `read` lacks. */
function findRoundedInteger(stored: Uint8Array, read: Uint8Array): string | undefined {
  const kept = new Set(decodeText(read)?.match(JSON_LITERAL));
  return decodeText(stored)
    ?.match(JSON_LITERAL)
    ?.find((text) => /^-?\d+$/.test(text) && !Number.isSafeInteger(+text) && !kept.has(text));
}
