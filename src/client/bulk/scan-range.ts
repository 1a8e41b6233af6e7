import { NO_BYTES } from '../../core/bytes.js';
import { invalidArgument } from '../../core/errors.js';
import { compareKeys, keyAfter, prefixEnd } from '../../core/scans/key-range.js';
import { MAX_SCAN_LIMIT } from '../../core/limits.js';
import { keyBytes } from '../keys.js';
import type { ScanOptions } from '../options.js';
import { checkFlag, checkInteger } from '../requests/request-options.js';
import type { ScanRange } from './scan.js';

/**
 * Converts a caller's scan options into a range of stored keys, which begin with `namespacePrefix`.
 * The range excludes the stored key that equals that prefix, because the caller would see it as an
 * empty key. Throws INVALID_ARGUMENT if options are out of bounds or contradict each other.
 */
export function rangeOf(ownPrefix: Uint8Array, options: ScanOptions, countOnly = false): ScanRange {
  const { prefix, gte, lt, after, reverse = false, limit, keysOnly = false, pageSize } = options;
  if (prefix !== undefined && (gte !== undefined || lt !== undefined)) {
    throw invalidArgument('prefix', 'cannot be combined with gte or lt');
  }
  const field = prefix === undefined ? 'gte' : 'prefix';
  let from = keyBytes(ownPrefix, prefix ?? gte ?? NO_BYTES, field);
  let to =
    lt === undefined
      ? prefixEnd(prefix === undefined ? ownPrefix : from)
      : keyBytes(ownPrefix, lt, 'lt');
  const last = keyBytes(ownPrefix, after ?? NO_BYTES, 'after');
  // `after` resumes a scan, so it narrows the range at the end from which the scan starts.
  if (last.length > ownPrefix.length) {
    if (!reverse && compareKeys(last, from) >= 0) from = keyAfter(last);
    if (reverse && (to === undefined || compareKeys(last, to) < 0)) to = last;
  }
  return {
    gte: from.length === ownPrefix.length && from.length > 0 ? keyAfter(from) : from,
    // Nodes treat an empty bound as unbounded. An empty `lt` from the caller must match nothing, so
    // it becomes the lowest possible key.
    lt: to?.length === 0 ? keyAfter(to) : (to ?? NO_BYTES),
    reverse: checkFlag('reverse', reverse),
    limit:
      limit === undefined ? Infinity : checkInteger('limit', limit, 1, Number.MAX_SAFE_INTEGER),
    keysOnly: checkFlag('keysOnly', keysOnly),
    countOnly,
    pageSize:
      pageSize === undefined ? undefined : checkInteger('pageSize', pageSize, 1, MAX_SCAN_LIMIT),
  };
}
