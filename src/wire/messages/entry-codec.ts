// Converts stored records to the entries that the unary gRPC API returns. An entry's version is the
// one at which its value last changed. The record's own version can be higher, because a Paxos
// round may rewrite a record without changing its value.

import { KvError } from '../../core/errors.js';
import {
  changedVersionOf,
  decodeRecord,
  expiryOf,
  type RecordFields,
} from '../../core/records/record.js';
import { versionToWire } from './codec.js';
import type { v1 } from './messages.js';

/** Builds the response to a get. `record` is undefined if the key has no record. */
export function entryToWire(record: Uint8Array | undefined): v1.GetResponse.$Properties {
  if (record === undefined) return { found: false };
  const fields = decodeRecordOrThrow(record);
  return fields.tombstone
    ? { found: false, version: versionToWire(fields.changed ?? fields.version) }
    : { found: true, ...valueFieldsToWire(fields) };
}

/**
 * Builds one entry of a scan response. With `keysOnly`, `record` holds only the metadata at the
 * start of the record.
 */
export function scanEntryToWire(
  key: Uint8Array,
  record: Uint8Array,
  keysOnly: boolean,
): v1.ScanEntry.$Properties {
  if (!keysOnly) return { key, ...valueFieldsToWire(decodeRecordOrThrow(record)) };
  return {
    key,
    version: versionToWire(changedVersionOf(record)),
    expiresAtMs: expiryOf(record) ?? null,
  };
}

function valueFieldsToWire({ value, changed, version, expiresAtMs }: RecordFields) {
  return { value, version: versionToWire(changed ?? version), expiresAtMs: expiresAtMs ?? null };
}

function decodeRecordOrThrow(record: Uint8Array): RecordFields {
  const fields = decodeRecord(record);
  if (fields === undefined) throw new KvError('RECORD_CORRUPT', 'the record cannot be decoded');
  return fields;
}
