// Counts or deletes all keys under a prefix, page by page. Both operations report progress after
// each page, and can be resumed from a reported position.

import { toHex, NO_BYTES } from '../../../core/bytes.js';
import { invalidArgument } from '../../../core/errors.js';
import { keyAfter, prefixEnd } from '../../../core/scans/key-range.js';
import { checkFunction, checkInteger, checkObject } from '../../api/checks.js';
import { bytesCodec } from '../../api/codecs/codec.js';
import { toPartialFailure } from '../../api/failures.js';
import { listOptions, REQUEST, checkOptions } from '../../api/unknown-options.js';
import { viewOf, type View } from '../view.js';
import { orderForDeletion } from './deletion-order.js';
import { scanView } from './scan-entries.js';
import { DEFAULT_PAGE_SIZE } from './scan.js';
import { prefixKey } from '../../api/stored-keys.js';
import type { Kv } from '../../api/types/kv.js';
import type { Key, ScanOptions } from '../../api/types/options.js';
import type { PrefixOptions, PrefixProgress } from '../../api/types/patterns.js';

const PREFIX_OPTIONS = listOptions<PrefixOptions>()([...REQUEST, 'pageSize', 'onProgress', 'from']);

export async function countPrefix<V>(
  view: View<V>,
  prefix: Key,
  options: PrefixOptions,
): Promise<number> {
  checkOptions('count', PREFIX_OPTIONS, options);
  return runSteps(view, (stepView) => scanAndCount(stepView, prefix, options));
}

export async function deletePrefix<V>(
  view: View<V>,
  prefix: Key,
  options: PrefixOptions,
): Promise<number> {
  checkOptions('deletePrefix', PREFIX_OPTIONS, options);
  if (prefixKey(view.prefix, prefix, 'prefix').length === 0) {
    throw invalidArgument('prefix', 'is empty, which would delete all keys in the cluster');
  }
  return runSteps(view, (stepView) =>
    scanAndDelete(stepView.withCodec(bytesCodec).toKv(), prefix, options),
  );
}

/**
 * Runs a call that needs several requests. `close` waits for it to finish. `isStep` marks its
 * requests as part of a running call, so that they are still accepted during that wait.
 */
function runSteps<V, T>(view: View<V>, steps: (view: View<V>) => Promise<T>): Promise<T> {
  return view.connection.call(
    () => steps(view.withPlan({ isStep: true })),
    view.profile.read.isStep,
  );
}

async function scanAndCount<V>(
  view: View<V>,
  prefix: Key,
  options: PrefixOptions,
): Promise<number> {
  const { from, onProgress } = options;
  const pages = scanView(view, planScan(prefix, options), 'count');
  let count = from?.count ?? 0;
  for await (const page of pages) {
    const last = page.records.at(-1);
    if (last === undefined) continue;
    // Nodes count most keys instead of sending them, so `count` can exceed `records.length`.
    count += page.count;
    await onProgress?.({ count, after: toHex(last.key.subarray(view.prefix.length)) });
  }
  return count;
}

/**
 * Deletes the keys under `prefix`, except those that match `shouldSkip`, and returns how many it
 * deleted. It is not atomic, so after a failure some keys may already be deleted.
 */
export async function scanAndDelete(
  kv: Kv<Uint8Array>,
  prefix: Key,
  options: PrefixOptions,
  shouldSkip: (key: Uint8Array) => boolean = () => false,
): Promise<number> {
  const { from, onProgress } = options;
  const scan = planScan(prefix, options);
  const { consistency, zone, timeoutMs, signal, pageSize } = scan;
  // A plain delete can lose to a concurrent LINEARIZABLE write, such as one that renews a session.
  const isLinearizable = (options.consistency ?? viewOf(kv).profile.write.level) === 'LINEARIZABLE';
  const level = isLinearizable ? 'LINEARIZABLE' : consistency;
  const request = { consistency: level, zone, timeoutMs, signal };
  let count = from?.count ?? 0;
  let mayHaveDeleted = false;
  const keys: Uint8Array[] = [];
  const flushPage = async (): Promise<void> => {
    const last = keys.at(-1);
    if (last === undefined) return;
    const toDelete = keys.splice(0).filter((key) => !shouldSkip(key));
    // The checkpoints of stream consumers are deleted after the page's other keys.
    for (const batch of orderForDeletion(toDelete, viewOf(kv).prefix)) {
      const results = await kv.batch(
        batch.map((key) => ({ type: 'delete', key })),
        request,
      );
      mayHaveDeleted ||= results.some((result) => result.ok || result.error.outcome === 'unknown');
      for (const result of results) {
        if (!result.ok) throw result.error;
        // `shadowedBy` means that a newer write superseded the delete, so the key still exists.
        if (result.type !== 'get' && result.written.shadowedBy === undefined) count += 1;
      }
    }
    await onProgress?.({ count, after: toHex(last) });
  };
  try {
    for await (const { key } of kv.scan(scan)) {
      keys.push(key);
      if (keys.length === (pageSize ?? DEFAULT_PAGE_SIZE)) await flushPage();
    }
    await flushPage();
    return count;
  } catch (error) {
    if (!mayHaveDeleted) throw error;
    throw toPartialFailure(
      error,
      'Some keys may have been deleted. Call it again to delete the rest.',
    );
  }
}

/** Validates the options, and returns the scan options for the keys that remain. */
function planScan(prefix: Key, options: PrefixOptions): ScanOptions {
  const { from, onProgress, consistency = 'QUORUM', pageSize, zone, timeoutMs, signal } = options;
  if (onProgress !== undefined) checkFunction('onProgress', onProgress);
  const prefixBytes = prefixKey(NO_BYTES, prefix, 'prefix');
  const range = {
    gte: from === undefined ? prefixBytes : parseResumeKey(from, prefixBytes),
    lt: prefixEnd(prefixBytes),
  };
  return { ...range, consistency, zone, timeoutMs, signal, pageSize, keysOnly: true };
}

/**
 * Returns the key at which to resume. Rejects progress from a different prefix, which would reach
 * keys outside this one.
 */
function parseResumeKey(from: PrefixProgress, prefix: Uint8Array): Uint8Array {
  checkObject('from', from);
  checkInteger('from.count', from.count, 0, Number.MAX_SAFE_INTEGER);
  const after = Buffer.from(typeof from.after === 'string' ? from.after : '', 'hex');
  if (after.length > 0 && after.subarray(0, prefix.length).equals(prefix)) return keyAfter(after);
  throw invalidArgument('from', 'must be the progress reported by a call with the same prefix');
}
