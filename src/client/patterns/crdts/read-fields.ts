// Reads the fields of a merging map. Each value has a key of its own, `"FIELD"/TAG`.
//
// A scan is not a snapshot. While a value is being replaced, it can pass the new key before that is
// written, and reach the old key after that is deleted. But it then sees the old key's tombstone.

import { toLatin1 } from '../../../core/bytes.js';
import { KvError } from '../../../core/errors.js';
import { isTombstone } from '../../../core/records/record.js';
import { compareVersions } from '../../../core/records/version.js';
import type { Kv } from '../../api/types/kv.js';
import type { Entry } from '../../api/types/options.js';
import { scanView, toScannedEntry } from '../../keys/bulk/scan-entries.js';
import { viewOf, type View } from '../../keys/view.js';

/** What one scan has found of a field. */
interface Field<T> {
  readonly values: Entry<T>[];
  readonly deletedKeys: Set<string>;
}

/**
 * Returns the values under `prefix` in ascending version order. At QUORUM, it misses no field that
 * had a value throughout the call.
 *
 * A field with only tombstones is read again. A `set` stores its key before it deletes the old one,
 * so the next scan finds that key, as a value or as a new tombstone. If it finds neither, the field
 * was really deleted.
 */
export async function readFields<T>(kv: Kv<T>, prefix: string | undefined): Promise<Entry<T>[]> {
  const view = viewOf(kv);
  const { connection, profile } = view;
  const first = await scanFields(view, prefix);
  const values = [...first.values()].flatMap((field) => field.values);
  const doubtful = new Map([...first].filter(([, field]) => field.values.length === 0));
  let untilMs: number | undefined;
  while (doubtful.size > 0) {
    if (connection.nowMs() > (untilMs ?? Infinity))
      throw new KvError('TIMED_OUT', `A field kept changing for ${profile.read.timeoutMs} ms.`);
    const next = await scanFields(view, prefix);
    untilMs ??= connection.nowMs() + profile.read.timeoutMs;
    for (const [name, before] of doubtful) {
      const field = next.get(name) ?? before;
      for (const value of field.values) values.push(value);
      const isStillDoubtful =
        field.values.length === 0 &&
        [...field.deletedKeys].some((key) => !before.deletedKeys.has(key));
      if (isStillDoubtful) doubtful.set(name, field);
      else doubtful.delete(name);
    }
  }
  return values.sort((a, b) => compareVersions(a.version, b.version));
}

/** Scans values and tombstones, and groups them by the part of their key before the tag. */
async function scanFields<T>(
  view: View<T>,
  prefix: string | undefined,
): Promise<Map<string, Field<T>>> {
  const fields = new Map<string, Field<T>>();
  for await (const { records } of scanView(view, { prefix }, 'tombstones')) {
    for (const scanned of records) {
      const key = toLatin1(scanned.key);
      const name = key.slice(0, key.lastIndexOf('/'));
      const field = fields.get(name) ?? { values: [], deletedKeys: new Set() };
      fields.set(name, field);
      if (isTombstone(scanned.record)) field.deletedKeys.add(key);
      else field.values.push(toScannedEntry(view, scanned) as Entry<T>);
    }
  }
  return fields;
}
