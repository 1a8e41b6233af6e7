// The contents of a multi-key transaction, with their validation and wire encoding. The SDK encodes
// a transaction to commit it, and the coordinator decodes it.

import { Buffer } from 'node:buffer';
import { asBuffer, encodeUint48, NO_BYTES } from '../bytes.js';
import { invalidArgument, type KvError } from '../errors.js';
import { checkKey, checkValue, MAX_TTL_MS, type Limits } from '../limits.js';
import { decodeExpectation } from '../paxos/expectation.js';
import { hash32 } from '../records/hash.js';
import { decodeRecord, fillHeader, HEADER_BYTES, isIntact } from '../records/record.js';
import { readWallMs, type Version } from '../records/version.js';
import { isReserved } from '../reserved-keys.js';
import { joinList, ListReader, splitList, TIME_BYTES } from './byte-lists.js';

export const MAX_TRANSACTION_KEYS = 32;
/**
 * The limit on the total size of the new values, and separately of the expected values, so that a
 * commit fits in one frame.
 */
export const MAX_TRANSACTION_BYTES = 1_048_576;

/**
 * An encoded value and its optional expiry. `ttlMs` counts from the timestamp in the transaction's
 * id.
 */
export interface ValueWithExpiry {
  readonly value: Uint8Array;
  readonly ttlMs?: number | undefined;
  readonly expiresAtMs?: number | undefined;
}

export interface PutWrite extends ValueWithExpiry {
  readonly kind: 'put';
}

/** The change that a transaction makes to one key. */
export type ItemWrite = PutWrite | { readonly kind: 'delete' };

/** Narrows a write to a put. Returns undefined for a delete, or if there is no write. */
export function asPut(write: ItemWrite | undefined): PutWrite | undefined {
  return write?.kind === 'put' ? write : undefined;
}

/**
 * Returns when the written value expires. A TTL counts from the timestamp of the transaction id.
 */
export function expiryOfWrite(write: ItemWrite, id: Version): number | undefined {
  if (write.kind === 'delete') return undefined;
  return write.ttlMs === undefined ? write.expiresAtMs : id.wallMs + write.ttlMs;
}

/** What a transaction does with one key. With neither `expect` nor `write`, it reads the key. */
export interface TransactionItem {
  readonly key: Uint8Array;
  /**
   * The key's condition, encoded as in core/paxos/expectation.ts. Empty if the key is not checked.
   */
  readonly expect: Uint8Array;
  readonly write: ItemWrite | undefined;
}

export interface TransactionBody {
  /**
   * When the client first tried the transaction, even if it has since retried under a new id. In a
   * conflict, the older transaction wins.
   */
  readonly startedWallMs: number;
  readonly items: readonly TransactionItem[];
}

/** The kind bytes of an encoded write. */
const [DELETE, PUT, PUT_WITH_TTL, PUT_WITH_EXPIRY] = [0, 1, 2, 3];

/**
 * Encodes a write as one byte for its kind, six for the TTL or expiry time, and then the value. An
 * undefined write is encoded as no bytes.
 */
export function encodeWrite(write: ItemWrite | undefined): Uint8Array {
  if (write === undefined) return NO_BYTES;
  const { value, ttlMs, expiresAtMs } = asPut(write) ?? {};
  const put =
    ttlMs !== undefined ? PUT_WITH_TTL : expiresAtMs !== undefined ? PUT_WITH_EXPIRY : PUT;
  const bytes = Buffer.allocUnsafe(1 + TIME_BYTES + (value?.length ?? 0));
  bytes[0] = write.kind === 'delete' ? DELETE : put;
  bytes.writeUIntBE(ttlMs ?? expiresAtMs ?? 0, 1, TIME_BYTES);
  bytes.set(value ?? NO_BYTES, 1 + TIME_BYTES);
  return bytes;
}

/** Decodes a write. Returns undefined if the bytes are empty or malformed. */
export function decodeWrite(bytes: Uint8Array): ItemWrite | undefined {
  if (bytes.length <= TIME_BYTES) return undefined;
  const kind = bytes[0];
  const ms = readWallMs(bytes, 1);
  const value = bytes.subarray(1 + TIME_BYTES);
  if (kind === PUT_WITH_TTL) return { kind: 'put', value, ttlMs: ms };
  if (kind === PUT_WITH_EXPIRY) return { kind: 'put', value, expiresAtMs: ms };
  if (kind === PUT) return { kind: 'put', value };
  return kind === DELETE ? { kind: 'delete' } : undefined;
}

/**
 * Encodes a transaction in the format of a stored record, as if it were a write to its first key.
 * The record's version is the transaction's id. Its value is a list: `startedWallMs`, followed by
 * the key, expectation and write of each item.
 */
export function encodeTransaction(
  id: Version,
  { startedWallMs, items }: TransactionBody,
): Uint8Array {
  const fields: Uint8Array[] = [encodeUint48(startedWallMs)];
  for (const { key, expect, write } of items) fields.push(key, expect, encodeWrite(write));
  return fillHeader(items[0]?.key ?? NO_BYTES, id, joinList(fields, HEADER_BYTES));
}

/** Returns undefined unless the record is an intact transaction with this first key. */
export function decodeTransaction(
  firstKey: Uint8Array,
  record: Uint8Array,
): TransactionBody | undefined {
  const value = isIntact(hash32(firstKey), record) ? decodeRecord(record)?.value : undefined;
  const fields = new ListReader(value ?? NO_BYTES);
  const startedAt = fields.next();
  if (startedAt?.length !== TIME_BYTES) return undefined;
  const items: TransactionItem[] = [];
  while (!fields.isAtEnd) {
    const key = fields.next();
    const expect = fields.next();
    const encodedWrite = fields.next();
    if (!key || !expect || !encodedWrite || items.length === MAX_TRANSACTION_KEYS) return undefined;
    const write = decodeWrite(encodedWrite);
    if (encodedWrite.length > 0 && write === undefined) return undefined;
    if (expect.length > 0 && decodeExpectation(expect) === undefined) return undefined;
    items.push({ key, expect, write });
  }
  if (!isSameKey(firstKey, items[0]?.key ?? NO_BYTES)) return undefined;
  return { startedWallMs: readWallMs(startedAt, 0), items };
}

/** Returns an error unless a transaction or snapshot may have this many keys. */
export function checkKeyCount(count: number): KvError | undefined {
  if (count >= 1 && count <= MAX_TRANSACTION_KEYS) return undefined;
  return invalidArgument('keys', `${count} keys in one step, must be 1 to ${MAX_TRANSACTION_KEYS}`);
}

/**
 * Validates the items of a transaction whose timestamp is `wallMs`. Returns undefined if they are
 * valid.
 */
export function checkItems(
  items: readonly TransactionItem[],
  wallMs: number,
  limits: Limits,
): KvError | undefined {
  const countError = checkKeyCount(items.length);
  if (countError !== undefined) return countError;
  let writtenBytes = 0;
  let expectedBytes = 0;
  for (let index = 0; index < items.length; index++) {
    const { key, expect, write } = items[index] as TransactionItem;
    // The defaults pass the checks below, for an item without a value or an expiry.
    const { value = NO_BYTES, ttlMs = 1, expiresAtMs = 0 } = asPut(write) ?? {};
    const error = checkKey(key, limits) ?? checkValue(value.length, limits);
    if (error !== undefined) return error;
    if (isReserved(key)) return invalidArgument('key', 'is reserved for internal use');
    if (items.some((other, at) => at < index && isSameKey(other.key, key))) {
      return invalidArgument(
        'keys',
        `key ${index + 1} of the transaction is the same as an earlier one`,
      );
    }
    if (ttlMs < 1 || Math.max(ttlMs, expiresAtMs - wallMs) > MAX_TTL_MS) {
      return invalidArgument('ttlMs', `must be from 1 to ${MAX_TTL_MS}`);
    }
    writtenBytes += value.length;
    // The first byte of an expectation is its kind, which does not count.
    expectedBytes += Math.max(expect.length - 1, 0);
  }
  const bytes = Math.max(writtenBytes, expectedBytes);
  if (bytes <= MAX_TRANSACTION_BYTES) return undefined;
  return invalidArgument(
    'values',
    `${bytes} bytes in total, the limit is ${MAX_TRANSACTION_BYTES}`,
  );
}

/**
 * The keys of a transaction tend to differ in their last byte, so checking that byte first usually
 * saves the native call.
 */
function isSameKey(a: Uint8Array, b: Uint8Array): boolean {
  return a[a.length - 1] === b[b.length - 1] && Buffer.compare(a, b) === 0;
}

/** For each item, the record that it read or that failed its check. Otherwise undefined. */
export type FoundRecords = readonly (Uint8Array | undefined)[];

/**
 * Encodes the records that a transaction found for the response, as one record for its first key.
 */
export function encodeFound(firstKey: Uint8Array, id: Version, found: FoundRecords): Uint8Array {
  const records = found.map((record) => record ?? NO_BYTES);
  return fillHeader(firstKey, id, joinList(records, HEADER_BYTES));
}

/**
 * Decodes the result of {@link encodeFound}. The records are Buffers, because a codec may be given
 * a view of a record.
 */
export function decodeFound(encoded: Uint8Array = NO_BYTES): FoundRecords {
  const records = splitList(decodeRecord(encoded)?.value ?? NO_BYTES, MAX_TRANSACTION_KEYS);
  return records.map((record) => (record.length === 0 ? undefined : asBuffer(record)));
}
