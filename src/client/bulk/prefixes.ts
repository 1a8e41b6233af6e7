import { hexOf, NO_BYTES } from '../../core/bytes.js';
import { invalidArgument } from '../../core/errors.js';
import { keyAfter, prefixEnd } from '../../core/scans/key-range.js';
import { DEFAULT_PAGE_SIZE } from './scan.js';
import { keyBytes } from '../keys.js';
import type { Kv } from '../kv.js';
import type { BatchOptions, Key } from '../options.js';
import { checkFunction, checkInteger, checkObject } from '../requests/request-options.js';
import { partlyDone } from '../pattern-context.js';
import type { PrefixOptions, PrefixProgress } from '../patterns.js';

type BytesKv = Kv<Uint8Array>;

export function countPrefix(kv: BytesKv, prefix: Key, options: PrefixOptions): Promise<number> {
  return sumOverPages(kv, prefix, options, (keys) => keys.length);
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
  countOf: (keys: Uint8Array[], request: BatchOptions) => number | Promise<number>,
): Promise<number> {
  const { from, onProgress, consistency = 'QUORUM', pageSize, zone, timeoutMs, signal } = options;
  if (onProgress !== undefined) checkFunction('onProgress', onProgress);
  const request = { consistency, zone, timeoutMs, signal };
  const first = keyBytes(NO_BYTES, prefix, 'prefix');
  const range = { gte: from === undefined ? first : resume(from, first), lt: prefixEnd(first) };
  let count = from?.count ?? 0;
  const keys: Uint8Array[] = [];
  const endPage = async (): Promise<void> => {
    const last = keys.at(-1);
    if (last === undefined) return;
    count += await countOf(keys.splice(0), request);
    await onProgress?.({ count, after: hexOf(last) });
  };
  for await (const { key } of kv.scan({ ...request, ...range, pageSize, keysOnly: true })) {
    if (keys.push(key) === (pageSize ?? DEFAULT_PAGE_SIZE)) await endPage();
  }
  await endPage();
  return count;
}

/** The first key to go on with. Progress of another prefix would reach keys outside this one. */
function resume(from: PrefixProgress, prefix: Uint8Array): Uint8Array {
  checkObject('from', from);
  checkInteger('from.count', from.count, 0, Number.MAX_SAFE_INTEGER);
  const after = Buffer.from(typeof from.after === 'string' ? from.after : '', 'hex');
  if (after.length > 0 && after.subarray(0, prefix.length).equals(prefix)) return keyAfter(after);
  throw invalidArgument('from', 'must be a progress of a call with the same prefix');
}
