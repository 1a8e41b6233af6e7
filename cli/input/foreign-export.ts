// Reads the JSON exports of etcd and Consul as entries of `kvctl export`, for `kvctl import --from`.

import { TokenType } from '@streamparser/json';
import type { InputRecord, RecordBatches } from './input-record.js';
import { JsonStream } from './json-stream.js';
import type { TextInput } from './text-encoding.js';
import { UnreadableInputError } from './unreadable-input-error.js';

/** etcdctl prints {"header":{...},"kvs":[...],"more":true,"count":N}, without `kvs` if empty. */
const ETCD_START = /^\s*\{\s*"header"\s*:\s*\{[^{}[\]]*"revision"[^{}[\]]*\}/;
/** Consul prints [{"key":"...","flags":0,"value":"BASE64"},...]. */
const CONSUL_START =
  /^\s*\[\s*\{\s*"key"\s*:\s*"(?:[^"\\]|\\.)*"\s*,\s*"flags"\s*:\s*\d+\s*,\s*"value"\s*:\s*"[\w+/]*(?:=*"|$)/;

/** The maximum number of etcd keys that are held back while waiting for one that has a value. */
const MAX_HELD_KEYS = 100_000;

/** Throws if the input looks like an etcd or Consul export, which needs `--from` to be decoded. */
export function rejectForeignExport(start: string): void {
  const [store, format] = ETCD_START.test(start) ? ['etcd', 'jsonl'] : ['consul', 'json'];
  if (store === 'consul' && !CONSUL_START.test(start)) return;
  throw new UnreadableInputError(
    `this looks like an export of ${store}, whose values are encoded`,
    `Give --from ${store} to decode them, or --format ${format} to store them as they are.`,
  );
}

export async function* readConsul(text: TextInput, note: (text: string) => void): RecordBatches {
  let hasFlags = false;
  for await (const records of new JsonStream({ path: '' }).read(text.chunks))
    yield records.map((record) => {
      const { key, value, flags } = fieldsOf(record);
      hasFlags ||= Boolean(flags);
      return { ...record, value: { key, value: { base64: value } } };
    });
  if (hasFlags)
    note(
      `warning: the field "flags" is not stored. To store it under keys of its own, import again with --format json --key 'consul-flags/{key}' --value flags in place of --from`,
    );
}

/**
 * etcdctl omits empty values, and with --keys-only all values. If the export `needsValues`, its keys
 * are therefore held back until one has a value. Only an export that `isPaged` may lack keys.
 */
export async function* readEtcd(
  { start, chunks }: TextInput,
  { needsValues, isPaged }: { needsValues: boolean; isPaged: boolean },
): RecordBatches {
  if (!ETCD_START.test(start))
    throw new UnreadableInputError(
      'the input does not look like output of etcdctl',
      "Export with: etcdctl get '' --prefix -w json",
    );
  const onValue = (token: TokenType, path?: string): void => {
    if (path === 'more' && token === TokenType.TRUE && !isPaged)
      throw new UnreadableInputError(
        'the export is incomplete: etcdctl was run with --limit, and etcd has more keys',
        'Export again without --limit. If you export in pages on purpose, add --array kvs.',
      );
  };
  const held: InputRecord[] = [];
  const stream = new JsonStream({ path: 'kvs', isOptional: true, onValue });
  for await (const records of stream.read(chunks)) {
    for (const record of records) {
      const { key, value = '', lease = 0 } = fieldsOf(record);
      needsValues &&= value === '';
      const entry = { key: { base64: key }, value: { base64: value } };
      held.push({ ...record, value: entry, isLeased: Number(lease) !== 0 });
    }
    if (!needsValues) yield held.splice(0);
    if (held.length > MAX_HELD_KEYS) break;
  }
  if (held.length > 0)
    throw new UnreadableInputError(
      'no key has a value; was etcdctl run with --keys-only?',
      'Export again with values. If all values are really empty, import with --from etcd-keys.',
    );
}

/** `Object()` makes a JSON null safe to index. */
function fieldsOf(record: InputRecord): Readonly<Record<string, unknown>> {
  return Object('value' in record && record.value) as Record<string, unknown>;
}
