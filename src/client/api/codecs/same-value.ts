// Decides whether stored bytes hold the value that a condition expects.

import { isDeepStrictEqual } from 'node:util';
import { KvError } from '../../../core/errors.js';
import { formatKey } from '../entry.js';
import { decodeText, jsonCodec, jsonFormatOf, tryOrUndefined, type Codec } from './codec.js';
import { isRounded, listUnread, parseJsonTree } from './json-tree.js';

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
  const [before, after] = [stored, read].map(
    (bytes) =>
      tryOrUndefined(() => [jsonCodec.decode(bytes)]) && parseJsonTree(decodeText(bytes) as string),
  );
  if (!before || !after) return 'and encoding it again gives other bytes';
  const [node] = listUnread(before, after)[0] ?? [];
  if (node === undefined) return undefined;
  return isRounded(node.text) ? `rounds the number ${node.text}` : 'omits or converts a field';
}
