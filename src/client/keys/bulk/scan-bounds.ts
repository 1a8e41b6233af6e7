import { NO_BYTES } from '../../../core/bytes.js';
import { invalidArgument } from '../../../core/errors.js';
import { compareKeys, keyAfter, prefixEnd } from '../../../core/scans/key-range.js';
import { MAX_SCAN_LIMIT } from '../../../core/limits.js';
import { checkFlag, checkInteger } from '../../api/checks.js';
import { prefixKey } from '../../api/stored-keys.js';
import type { ScanOptions } from '../../api/types/options.js';
import type { ScanMode, ScanRange } from './scan.js';

/**
 * Converts a caller's scan options into a range of stored keys, which begin with `namespacePrefix`.
 * The range excludes the stored key that equals that prefix, because the caller would see it as an
 * empty key. Throws INVALID_ARGUMENT if options are out of bounds or contradict each other.
 */
export function buildScanRange(
  namespacePrefix: Uint8Array,
  options: ScanOptions,
  mode: ScanMode = 'entries',
): ScanRange {
  const { prefix, gte, lt, after, reverse = false, limit, keysOnly = false, pageSize } = options;
  if (prefix !== undefined && (gte !== undefined || lt !== undefined)) {
    throw invalidArgument('prefix', 'cannot be combined with gte or lt');
  }
  const field = prefix === undefined ? 'gte' : 'prefix';
  let from = prefixKey(namespacePrefix, prefix ?? gte ?? NO_BYTES, field);
  // `prefixEnd` is the lowest key above all keys with the prefix, or undefined if there is none.
  let to =
    lt === undefined
      ? prefixEnd(prefix === undefined ? namespacePrefix : from)
      : prefixKey(namespacePrefix, lt, 'lt');
  // Without `after`, this is just the namespace prefix.
  const afterKey = prefixKey(namespacePrefix, after ?? NO_BYTES, 'after');
  // `after` resumes a scan, so it narrows the range at the end from which the scan starts.
  if (afterKey.length > namespacePrefix.length) {
    if (!reverse && compareKeys(afterKey, from) >= 0) from = keyAfter(afterKey);
    if (reverse && (to === undefined || compareKeys(afterKey, to) < 0)) to = afterKey;
  }
  return {
    // Skip the stored key that equals the namespace prefix. `keyAfter` is the next possible key.
    gte: from.length === namespacePrefix.length && from.length > 0 ? keyAfter(from) : from,
    // Nodes treat an empty bound as unbounded. An empty `lt` from the caller must match nothing, so
    // it becomes the lowest possible key.
    lt: to?.length === 0 ? keyAfter(to) : (to ?? NO_BYTES),
    reverse: checkFlag('reverse', reverse),
    limit:
      limit === undefined ? Infinity : checkInteger('limit', limit, 1, Number.MAX_SAFE_INTEGER),
    keysOnly: checkFlag('keysOnly', keysOnly),
    mode,
    pageSize:
      pageSize === undefined ? undefined : checkInteger('pageSize', pageSize, 1, MAX_SCAN_LIMIT),
  };
}
