import { KvError } from '../../core/errors.js';
import { changedOf, decodeRecord, expiryOf, type RecordFields } from '../../core/records/record.js';
import { versionToWire } from './codec.js';
import type { v1 } from './messages.js';

/** The answer to a get. */
export function entryToWire(record: Uint8Array | undefined): v1.GetResponse.$Properties {
  if (record === undefined) return { found: false };
  const fields = fieldsOf(record);
  return fields.tombstone
    ? { found: false, version: versionToWire(fields.changed ?? fields.version) }
    : { found: true, ...valueFields(fields) };
}

/** One entry in the answer to a scan. With `keysOnly`, `record` is only the head of a record. */
export function scanEntryToWire(
  key: Uint8Array,
  record: Uint8Array,
  keysOnly: boolean,
): v1.ScanEntry.$Properties {
  if (!keysOnly) return { key, ...valueFields(fieldsOf(record)) };
  return { key, version: versionToWire(changedOf(record)), expiresAtMs: expiryOf(record) ?? null };
}

/** The version is the one at which the value last changed. */
function valueFields({ value, changed, version, expiresAtMs }: RecordFields) {
  return { value, version: versionToWire(changed ?? version), expiresAtMs: expiresAtMs ?? null };
}

function fieldsOf(record: Uint8Array): RecordFields {
  const fields = decodeRecord(record);
  if (fields === undefined) throw new KvError('RECORD_CORRUPT', 'the record cannot be decoded');
  return fields;
}
