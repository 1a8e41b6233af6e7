// The continuation token that a coordinator returns with each page of a scan, and that the client
// sends back to get the next page.

import { hash32 } from '../records/hash.js';
import { readU32, writeU16, writeU32 } from '../records/version.js';
import { compareKeys } from './key-range.js';

/**
 * The scan that a token belongs to. The token is rejected in any other cluster, range or direction.
 */
export interface TokenScope {
  readonly clusterId: string;
  readonly gte: Uint8Array;
  readonly lt: Uint8Array;
  readonly reverse: boolean;
}

const FORMAT = 1;
/**
 * A token with the same layout, which also tells the next page to end where the key group of the
 * token's key ends. Only clusters with key groups use it.
 */
const GROUP_FORMAT = 2;
/** A token consists of the format byte, two 4-byte hashes of the scope and key, and the key. */
const KEY_OFFSET = 9;
const FIRST_HASH_OFFSET = 1;
const SECOND_HASH_OFFSET = 5;
/** Any seed other than that of the first hash (0) would do. */
const SECOND_SEED = 0x9e3779b9;

/**
 * Encodes the token for a scan that has returned everything up to and including `key`. Nodes keep
 * no state for it, so any node can serve the next page, and a token never expires.
 */
export function encodeScanToken(scope: TokenScope, key: Uint8Array, isInGroup = false): Uint8Array {
  const token = new Uint8Array(KEY_OFFSET + key.length);
  token[0] = isInGroup ? GROUP_FORMAT : FORMAT;
  token.set(key, KEY_OFFSET);
  const hashInput = encodeHashInput(scope, key, isInGroup);
  writeU32(token, FIRST_HASH_OFFSET, hash32(hashInput));
  writeU32(token, SECOND_HASH_OFFSET, hash32(hashInput, SECOND_SEED));
  return token;
}

/**
 * Returns the key in the token. Undefined if the token belongs to another scope or was changed.
 * The hashes have no secret, so a client can make a token for any key. A key outside the range is
 * refused: it would lead the scan to keys that the client may not read.
 */
export function decodeScanToken(scope: TokenScope, token: Uint8Array): Uint8Array | undefined {
  if (token.length <= KEY_OFFSET || (token[0] !== FORMAT && !staysInGroup(token))) return undefined;
  const key = token.subarray(KEY_OFFSET);
  const { gte, lt } = scope;
  if (compareKeys(key, gte) < 0 || (lt.length > 0 && compareKeys(key, lt) >= 0)) return undefined;
  const hashInput = encodeHashInput(scope, key, staysInGroup(token));
  return readU32(token, FIRST_HASH_OFFSET) === hash32(hashInput) &&
    readU32(token, SECOND_HASH_OFFSET) === hash32(hashInput, SECOND_SEED)
    ? key
    : undefined;
}

/** Whether the token's page must not go beyond the key group in which it begins. */
export function staysInGroup(token: Uint8Array): boolean {
  return token[0] === GROUP_FORMAT;
}

/**
 * Serializes the scope and key for hashing, with each field prefixed by its length. Without the
 * lengths, two different scopes could give the same bytes.
 */
function encodeHashInput(scope: TokenScope, key: Uint8Array, isInGroup: boolean): Uint8Array {
  const fields = [Buffer.from(scope.clusterId, 'utf8'), scope.gte, scope.lt, key];
  const bytes = new Uint8Array(1 + fields.reduce((sum, field) => sum + 2 + field.length, 0));
  // The first byte has one bit for each flag. Each field's length takes two bytes.
  bytes[0] = Number(scope.reverse) + 2 * Number(isInGroup);
  let offset = 1;
  for (const field of fields) {
    writeU16(bytes, offset, field.length);
    bytes.set(field, offset + 2);
    offset += 2 + field.length;
  }
  return bytes;
}
