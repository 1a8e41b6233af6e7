import { hexOf, NO_BYTES } from '../../core/bytes.js';
import { invalidArgument } from '../../core/errors.js';
import { keyAfter, prefixEnd } from '../../core/scans/key-range.js';
import { DEFAULT_PAGE_SIZE, type ScannedPage } from './scan.js';
import { keyBytes } from '../keys.js';
import type { Kv } from '../kv.js';
import type { BatchOptions, Key, ScanOptions } from '../options.js';
import { checkFunction, checkInteger, checkObject } from '../requests/request-options.js';
import { partlyDone } from '../pattern-context.js';
import type { PrefixOptions, PrefixProgress } from '../patterns.js';

type BytesKv = Kv<Uint8Array>;

/** `scan` reads a range of the namespace, and returns keys that begin with `namespace`. */
export async function countPrefix(
  scan: (options: ScanOptions) => AsyncIterable<ScannedPage>,
  namespace: Uint8Array,
  prefix: Key,
  options: PrefixOptions,
): Promise<number> {
  const { from, onProgress } = options;
  const pages = scan(planScan(prefix, options));
  let count = from?.count ?? 0;
  for await (const page of pages) {
    const last = page.records.at(-1);
    if (last === undefined) continue;
    count += page.count;
    await onProgress?.({ count, after: hexOf(last.key.subarray(namespace.length)) });
  }
  return count;
}

export async function deletePrefix(
  kv: BytesKv,
  prefix: Key,
  options: PrefixOptions,
  isSpared: (key: Uint8Array) => boolean = () => false,
): Promise<number> {
  let mayHaveDeleted = false;
  try {
    return await sumOverPages(kv, prefix, options, async (keys, request) => {
      const results = await kv.batch(
        keys.filter((key) => !isSpared(key)).map((key) => ({ type: 'delete', key })),
        request,
      );
      mayHaveDeleted ||= results.some((result) => result.ok || result.error.outcome === 'unknown');
      let deleted = 0;
      for (const result of results) {
        if (!result.ok) throw result.error;
        // A newer write has come since the scan, and stays.
        if (result.type !== 'get' && result.written.shadowedBy === undefined) deleted += 1;
      }
      return deleted;
    });
  } catch (error) {
    throw mayHaveDeleted
      ? partlyDone(error, 'Some keys may be deleted. Call it again for the rest.')
      : error;
  }
}

async function sumOverPages(
  kv: BytesKv,
  prefix: Key,
  options: PrefixOptions,
  countOf: (keys: Uint8Array[], request: BatchOptions) => Promise<number>,
): Promise<number> {
  const { from, onProgress } = options;
  const scan = planScan(prefix, options);
  const { consistency, zone, timeoutMs, signal, pageSize } = scan;
  const request = { consistency, zone, timeoutMs, signal };
  let count = from?.count ?? 0;
  const keys: Uint8Array[] = [];
  const endPage = async (): Promise<void> => {
    const last = keys.at(-1);
    if (last === undefined) return;
    count += await countOf(keys.splice(0), request);
    await onProgress?.({ count, after: hexOf(last) });
  };
  for await (const { key } of kv.scan(scan)) {
    if (keys.push(key) === (pageSize ?? DEFAULT_PAGE_SIZE)) await endPage();
  }
  await endPage();
  return count;
}

/** Checks the options, and returns those for a scan of the keys that are left. */
function planScan(prefix: Key, options: PrefixOptions): ScanOptions {
  const { from, onProgress, consistency = 'QUORUM', pageSize, zone, timeoutMs, signal } = options;
  if (onProgress !== undefined) checkFunction('onProgress', onProgress);
  const first = keyBytes(NO_BYTES, prefix, 'prefix');
  const range = { gte: from === undefined ? first : resume(from, first), lt: prefixEnd(first) };
  return { ...range, consistency, zone, timeoutMs, signal, pageSize, keysOnly: true };
}

/** The first key to go on with. Progress of another prefix would reach keys outside this one. */
function resume(from: PrefixProgress, prefix: Uint8Array): Uint8Array {
  checkObject('from', from);
  checkInteger('from.count', from.count, 0, Number.MAX_SAFE_INTEGER);
  const after = Buffer.from(typeof from.after === 'string' ? from.after : '', 'hex');
  if (after.length > 0 && after.subarray(0, prefix.length).equals(prefix)) return keyAfter(after);
  throw invalidArgument('from', 'must be a progress of a call with the same prefix');
}
