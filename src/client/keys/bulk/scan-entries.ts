// Implements `kv.scan`: validates its options, and turns the scanned records into entries.

import { copyOptions } from '../../api/checks.js';
import { buildKeyOnlyEntry, buildEntry, decodeValue, setUndecodable } from '../../api/entry.js';
import { stripPrefix } from '../../api/stored-keys.js';
import type { ScanOptions, Entry } from '../../api/types/options.js';
import { listOptions, RANGE, REQUEST, checkOptions } from '../../api/unknown-options.js';
import type { View } from '../view.js';
import { ItemIterator } from './item-iterator.js';
import { buildScanRange } from './scan-bounds.js';
import { type ScanMode, type ScannedPage, type ScannedRecord, scanPages } from './scan.js';

const SCAN_OPTIONS = listOptions<ScanOptions>()([
  ...RANGE,
  'after',
  'reverse',
  'limit',
  'keysOnly',
  'pageSize',
  ...REQUEST,
]);

/** Iterates over the decoded entries of a range. `mode` defaults to an ordinary scan. */
export function scanEntries<V>(
  view: View<V>,
  options: ScanOptions,
  mode?: ScanMode,
): AsyncIterable<Entry<V | undefined>> {
  const pages = scanView(view, copyOptions(options), mode);
  return new ItemIterator(pages, (scanned) => toScannedEntry(view, scanned));
}

export function toScannedEntry<V>(
  view: View<V>,
  { key, record, fields }: ScannedRecord,
): Entry<V | undefined> {
  const unprefixedKey = stripPrefix(view.prefix, key);
  // A keys-only scan has no decoded fields.
  if (fields === undefined) return buildKeyOnlyEntry(unprefixedKey, record);
  try {
    return buildEntry(unprefixedKey, decodeValue(view.codec, fields.value, key), fields);
  } catch (error) {
    // Throwing here would make all later keys unreachable. So reading this entry's `value` throws
    // instead.
    return setUndecodable(buildEntry(unprefixedKey, undefined, fields), error);
  }
}

/**
 * Yields the pages of a scan. The options are validated only when the iteration begins. `spare` is
 * how many entries the scan may return beyond its `limit`, if they fit the same page.
 */
export async function* scanView<V>(
  view: View<V>,
  options: ScanOptions,
  mode?: ScanMode,
  spare?: number,
): AsyncGenerator<ScannedPage, void, void> {
  checkOptions('scan', SCAN_OPTIONS, options);
  const { read } = view.profile;
  // Scans do not support LINEARIZABLE. As a default it falls back to QUORUM; as an explicit
  // option it is rejected.
  const plan = view.buildPlan(
    read.level === 'LINEARIZABLE' ? { ...read, level: 'QUORUM' } : read,
    options,
  );
  const range = buildScanRange(view.prefix, options, mode);
  yield* scanPages(view.connection, spare ? { ...range, spare } : range, plan);
}
