// Updates through an application's own codec, which may lose data in decoding as a schema does.

import { isDeepStrictEqual } from 'node:util';
import { decodeText, jsonCodec, type Codec } from '../../api/codecs/codec.js';
import { findLoss } from '../../api/codecs/lossy-json.js';
import { decodeValue, encodeValue } from '../../api/entry.js';
import { findReplaced, checkNotLost } from './hidden-fields.js';
import { JsonMerge } from './json-merge.js';
import { isSameJson, parseJsonTree, tryOrUndefined, type JsonNode } from './json-tree.js';
import { PartMapping } from './part-mapping.js';
import { OriginalPart } from './original-part.js';
import { StoredTexts } from './stored-texts.js';

const REPLACED_ADVICE =
  'To keep it, give its object an id. Or make this update through kv.withCodec(json()).';

/** Whether the codec encodes `value` as `jsonCodec` does, and so can be treated as a schema. */
export function encodesPlainJson<V>(codec: Codec<V>, value: V): boolean {
  const isPlain = () =>
    decodeText(codec.encode(value)) === JSON.stringify(value) && !findLoss(value);
  return tryOrUndefined(isPlain) ?? false;
}

/** Whether the bytes are a JSON object or array. */
export function isJsonContainer(bytes: Uint8Array): boolean {
  return startsLikeJson(bytes) && !!tryOrUndefined(() => jsonCodec.decode(bytes));
}

/**
 * Decodes a copy, because a codec may return the bytes themselves, which the callback may modify.
 */
export function decodeCopy<V>(codec: Codec<V>, bytes: Uint8Array, key: Uint8Array): V {
  return decodeValue(codec, Buffer.from(bytes), key);
}

/**
 * Encodes `next`, an update of `value`. If the codec stores JSON, the difference between their
 * encodings is merged into the stored bytes.
 */
export function encodeWithCustomCodec<V>(
  { codec, key, value }: { codec: Codec<V>; key: Uint8Array; value: V | undefined },
  stored: Uint8Array,
  next: V,
): Uint8Array {
  const encode = (input: V): Buffer => Buffer.from(encodeValue(codec, input));
  const mayBeJson = startsLikeJson(stored);
  const isSameObject = next === value;
  // The callback built a new object, and only JSON can be merged.
  if (!isSameObject && !mayBeJson) return encode(next);
  const storedValue = decodeCopy(codec, stored, key);
  // The callback returned the object that it received, without modifying it.
  if (isSameObject && isEqualData(next, storedValue)) return stored;
  // What the codec would write if the callback had changed nothing.
  const baseline = tryOrUndefined(() => encode(storedValue));
  // The codec cannot encode the value that it has decoded, so compare values instead of bytes.
  if (!baseline) return isDeepStrictEqual(next, storedValue) ? stored : encode(next);
  const encoded = encode(next);
  if (encoded.equals(baseline)) return stored;
  // A merge is impossible without JSON, and needless if the codec reproduces the stored bytes.
  if (!mayBeJson || baseline.equals(stored)) return encoded;
  const reencode = (bytes: Uint8Array): Buffer => encode(decodeCopy(codec, bytes, key));
  return mergeEncoded({ stored, read: baseline, next: encoded }, reencode) ?? encoded;
}

/**
 * Whether the values are equal and contain no class instance, whose private state could hide a
 * change. `structuredClone` drops an instance's class, so the second comparison fails for one.
 */
function isEqualData(a: unknown, b: unknown): boolean {
  return !!tryOrUndefined(
    () => isDeepStrictEqual(a, b) && isDeepStrictEqual(a, structuredClone(b)),
  );
}

/** Returns undefined if the bytes are not JSON, or if the merge does not decode to `next`. */
function mergeEncoded(
  encodings: Readonly<Record<'stored' | 'read' | 'next', Uint8Array>>,
  reencode: (bytes: Uint8Array) => Buffer,
): Uint8Array | undefined {
  const [stored, read, next] = [encodings.stored, encodings.read, encodings.next].map(parseIfJson);
  if (!stored || !read || !next) return undefined;
  // Treat the codec's round trip like a schema: `read` is what it kept of `stored`. The callback
  // never saw these trees, so none of their objects can be recognized by identity.
  const base = new OriginalPart(read, stored);
  const value = {
    next,
    base,
    identities: new Map(),
    deleted: new Set<OriginalPart>(),
    otherValues: [],
  };
  const mapping = new PartMapping([value], /* staysElsewhere */ () => false);
  const merge = new JsonMerge(next, mapping, new StoredTexts().add(base));
  const bytes = Buffer.from(merge.text);
  const result = tryOrUndefined(() => parseIfJson(reencode(bytes)));
  if (!isSameJson(result, next)) return undefined;
  merge.checkLosses();
  checkNotLost(findReplaced(value, mapping), mapping, REPLACED_ADVICE);
  return bytes;
}

/** A cheap guess from the first few bytes. */
function startsLikeJson(bytes: Uint8Array): boolean {
  return /^\s*[[{]/.test(Buffer.from(bytes.subarray(0, 16)).toString('latin1'));
}

function parseIfJson(bytes: Uint8Array): JsonNode | undefined {
  return isJsonContainer(bytes) ? parseJsonTree(decodeText(bytes) as string) : undefined;
}
