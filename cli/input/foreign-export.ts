// Detects and reads the JSON exports of etcd and Consul, for `kvctl import --from`.

import { toLatin1 } from '../../src/core/bytes.js';
import { ArraySplitter } from './array-splitter.js';
import { UnreadableInputError } from './unreadable-input-error.js';
import type { InputRecord, RecordBatches } from './record-assembler.js';
import { readArray } from './record-reader.js';
import type { TextInput } from './text-encoding.js';
import { skipBytes } from './input.js';

export const FOREIGN_STORES = ['etcd', 'etcd-keys', 'consul'] as const;
/**
 * `etcd`: output of `etcdctl get -w json`. `etcd-keys`: the same, even if no key has a value.
 * `consul`: output of `consul kv export`.
 */
export type ForeignStore = (typeof FOREIGN_STORES)[number];

// etcdctl prints {"header":{...},"kvs":[...],"more":true,"count":N}. The next three patterns match
// the header, the text up to the array of keys, and the text after that array.
const ETCD_START = /^\s*\{\s*"header"\s*:\s*\{[^{}[\]]*"revision"[^{}[\]]*\}\s*/;
const ETCD_KEYS = /^,\s*"kvs"\s*:\s*(?=\[)/;
const ETCD_TAIL = /^(?:,"more":(?:true|false))?(?:,"count":\d+)?\}$/;
/** Consul prints [{"key":"...","flags":0,"value":"BASE64"},...]. */
const CONSUL_START =
  /^\s*\[\s*\{\s*"key"\s*:\s*"(?:[^"\\]|\\.)*"\s*,\s*"flags"\s*:\s*\d+\s*,\s*"value"\s*:\s*"[\w+/]*(?:=*"|$)/;

/** The maximum number of etcd keys that are buffered while waiting for one that has a value. */
const MAX_BUFFERED_KEYS = 100_000;

/** Returns the store whose export format matches the first bytes of the input, if any. */
export function detectForeignStore(start: Uint8Array): ForeignStore | undefined {
  const text = toLatin1(start);
  if (ETCD_START.test(text)) return 'etcd';
  return CONSUL_START.test(text) ? 'consul' : undefined;
}

/**
 * Converts the export of another store to entries in the format of `kvctl export`, and yields them
 * in batches. `start` is a preview of the first bytes, and `chunks` is the entire text. `isDecoded`
 * says that the text was converted from another encoding. `note` prints a warning for the user.
 */
export async function* readForeignExport(
  store: ForeignStore,
  { start, chunks, isDecoded }: TextInput,
  note: (text: string) => void,
): RecordBatches {
  if (store === 'consul') {
    let hasFlags = false;
    for await (const records of readArray(chunks, new ArraySplitter({ isDecoded }))) {
      hasFlags ||= anyHasField(records, 'flags');
      yield records.map((record) =>
        convertRecord(record, ({ key, value }) => ({ key, value: { base64: value } })),
      );
    }
    if (hasFlags)
      note(
        `warning: the field "flags" is not stored. To store it under keys of its own, import again with --format json --key 'consul-flags/{key}' --value flags in place of --from`,
      );
    return;
  }
  // Otherwise this is an etcd export, which wraps its array of keys in an object. Skip the text
  // before the array, and stream the array's elements. Latin-1 has one character per byte, so the
  // lengths of the matches are byte counts.
  const [header = ''] = ETCD_START.exec(toLatin1(start)) ?? [];
  const rest = toLatin1(start).slice(header.length);
  const arrayPrefix = ETCD_KEYS.exec(rest)?.[0];
  // For a range without keys, etcdctl prints no array, so the tail follows the header.
  const isEmptyExport = arrayPrefix === undefined && ETCD_TAIL.test(rest.replace(/\s/g, ''));
  if (header === '' || (arrayPrefix === undefined && !isEmptyExport)) {
    throw new UnreadableInputError(
      'the input does not look like output of etcdctl',
      "Export with: etcdctl get '' --prefix -w json",
    );
  }
  if (arrayPrefix === undefined) return;
  // The splitter checks the text after the array against `ETCD_TAIL`, and keeps it in `tail`.
  const splitter = new ArraySplitter({ isDecoded, tail: ETCD_TAIL });
  // etcdctl omits empty values, and with --keys-only it omits all values. Importing a --keys-only
  // export would store every key with an empty value. Records are therefore buffered until one has
  // a value, and the import is rejected if the input ends or the buffer fills first. `etcd-keys`
  // skips this check.
  let mayYield = store === 'etcd-keys';
  let buffered: InputRecord[] = [];
  const arrayChunks = skipBytes(header.length + arrayPrefix.length, chunks);
  for await (const records of readArray(arrayChunks, splitter)) {
    mayYield ||= anyHasField(records, 'value');
    buffered.push(...records.map(convertEtcdRecord));
    if (!mayYield && buffered.length <= MAX_BUFFERED_KEYS) continue;
    if (!mayYield) throw noValuesError();
    yield buffered;
    buffered = [];
  }
  if (buffered.length > 0) throw noValuesError();
  if (splitter.tail.includes('"more":true')) {
    note('warning: the export is incomplete: etcdctl was run with --limit, and etcd has more keys');
  }
}

function noValuesError(): UnreadableInputError {
  return new UnreadableInputError(
    'no key has a value; was etcdctl run with --keys-only?',
    'Export again with values. If all values are really empty, import with --from etcd-keys.',
  );
}

type Fields = Readonly<Record<string, unknown>>;

/**
 * Whether any valid record has a truthy field `name`. `Object()` makes a JSON null safe to index.
 */
function anyHasField(records: readonly InputRecord[], name: string): boolean {
  return records.some((record) => 'value' in record && (Object(record.value) as Fields)[name]);
}

/** Converts one element of etcd's `kvs` array, whose key and value are in base64. */
function convertEtcdRecord(record: InputRecord): InputRecord {
  if ('problem' in record) return record;
  const { key, value = '', lease = 0 } = Object(record.value) as Fields;
  const entry = { key: { base64: key }, value: { base64: value } };
  return { ...record, value: entry, isLeased: Number(lease) !== 0 };
}

/**
 * Replaces the record's parsed value with an entry. An invalid record (`problem`) is passed
 * through.
 */
function convertRecord(record: InputRecord, toEntry: (fields: Fields) => unknown): InputRecord {
  return 'problem' in record ? record : { ...record, value: toEntry(Object(record.value)) };
}
