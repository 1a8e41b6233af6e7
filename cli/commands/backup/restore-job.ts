// What the passes of `kvctl restore` share: their input, their counts, and the reading of keys from
// the backup and from the cluster.

import { toLatin1 } from '../../../src/core/bytes.js';
import { keyAfter, prefixEnd } from '../../../src/core/scans/key-range.js';
import type { Kv } from '../../../src/index.js';
import { jsonToBytes } from '../../output/byte-text.js';
import type { BackupFile } from './backup-file.js';
import { isSameOrigin } from './chain.js';
import { latin1ToKey, mergeKeys, type Keyed, type KeyedPair } from './key-merge.js';
import { KeyCounter } from './restore-conflicts.js';
import { pauseOrThrow } from './retry.js';
import { readSelectedLines, toTargetKey, type RestoreSelection } from './selection.js';

/** The maximum number of keys and bytes from the cluster that are compared in one batch. */
const MAX_BATCH_KEYS = 256;
const MAX_BATCH_BYTES = 1024 * 1024;

/**
 * What to restore, into which cluster, and how. The selection supplies the backup files (`chain`),
 * and the keys to take from them.
 */
export interface RestoreJob extends RestoreSelection {
  readonly kv: Kv<Uint8Array>;
  /**
   * How to treat keys in the target range that the backup lacks, or has with another value: fail
   * (the default), `--replace` or `--missing`.
   */
  readonly onConflict: 'refuse' | 'replace' | 'keep';
  /**
   * By name, what to do with a consumer that has got restored events since the backup: deliver
   * them again (`--rewind`), or not (`--keep-position`).
   */
  readonly consumers?: ReadonlyMap<string, 'rewind' | 'keep'>;
  /** The connection's monotonic clock, wall clock and timer. */
  readonly time: { nowMs(): number; wallMs(): number; pause(ms: number): Promise<void> };
  /** How long to keep retrying a failing request. */
  readonly giveUpMs: number;
  /**
   * Is called after each batch with the number of backup keys processed so far, or without one in
   * the passes for consumers. It may throw to stop the restore.
   */
  readonly onKeys: (keys?: number) => void;
}

/**
 * `unchanged`: the cluster already matches the backup. `kept`: the cluster's differing entry was
 * left in place. `expired`: the saved value has expired, and the cluster lacks the key.
 */
export type KeyResult = 'written' | 'deleted' | 'unchanged' | 'kept' | 'expired';

/** Counts what a restore has done so far. The counts are accurate even after a failure. */
export class RestoreTally {
  readonly counts = { written: 0, deleted: 0, unchanged: 0, kept: 0, expired: 0 };
  /** Keys that were kept, although the backup has another value for them. */
  readonly notRestored = new KeyCounter();
  /** Whether a write that is not in `counts` may have taken effect. */
  hasUncountedWrites = false;

  countKept(latin1Key: string, saved: KeyEntry | undefined): void {
    this.counts.kept++;
    if (saved !== undefined) this.notRestored.add(latin1Key);
  }
}

export interface KeyEntry extends Keyed {
  readonly value: Uint8Array;
  readonly expiresAtMs: number | undefined;
}

/** A key in the backup (left) and in the cluster (right). */
export type EntryPair = KeyedPair<KeyEntry, KeyEntry>;

/** The keys from `gte` up to but excluding `lt`, as Latin-1 text. */
export interface KeySpan {
  readonly gte: string;
  readonly lt: string;
}

/** Whether the restore takes every key of the cluster back to the time of the backup. */
export function isWholeCluster({ keys, prefixes, to }: RestoreJob): boolean {
  return keys === undefined && prefixes[0] === '' && to === '';
}

/** Whether the keys return to the cluster and the names from which they were saved. */
export function isInPlace({ kv, chain, from, to }: RestoreJob): boolean {
  const { name: cluster, identity } = kv.cluster();
  const { header } = chain.at(-1) as BackupFile;
  // `isSameOrigin` compares cluster and prefix. Copying `header` makes the prefixes equal, so that
  // only the cluster is compared.
  return from === to && isSameOrigin(header, { ...header, cluster, identity });
}

/** Yields the selected keys of the backup and the cluster, or only those within `span`. */
export async function* readPairs(job: RestoreJob, span?: KeySpan): AsyncGenerator<EntryPair[]> {
  const current = readClusterEntries(job, job.keys ?? job.prefixes, span);
  for await (const pairs of mergeKeys(readBackupEntries(job), current)) {
    if (span === undefined) yield pairs;
    else if ((pairs[0]?.latin1Key ?? '') >= span.lt) return;
    else yield pairs.filter(({ latin1Key }) => span.gte <= latin1Key && latin1Key < span.lt);
  }
}

export async function hasClusterEntries(job: RestoreJob, selected: string): Promise<boolean> {
  for await (const { length } of readClusterEntries(job, [selected])) if (length > 0) return true;
  return false;
}

export async function* readBackupEntries(selection: RestoreSelection): AsyncGenerator<KeyEntry[]> {
  for await (const lines of readSelectedLines(selection)) {
    yield lines.map(({ latin1Key, value, expiresAt }) => ({
      latin1Key,
      value: typeof value === 'string' ? Buffer.from(value) : (jsonToBytes(value) as Uint8Array),
      expiresAtMs: expiresAt === undefined ? undefined : Date.parse(expiresAt),
    }));
  }
}

/**
 * Yields the selected keys that exist in the cluster. Each key is read before the restore writes
 * it.
 */
export async function* readClusterEntries(
  job: RestoreJob,
  selected: Iterable<string> = job.keys ?? job.prefixes,
  span?: KeySpan,
): AsyncGenerator<KeyEntry[]> {
  for (const latin1Key of selected) {
    const key = latin1ToKey(toTargetKey(job, latin1Key));
    let [gte, lt] = [key, job.keys ? keyAfter(key) : prefixEnd(key)];
    if (span && toLatin1(gte) < span.gte) gte = latin1ToKey(span.gte);
    if (span && (lt === undefined || toLatin1(lt) > span.lt)) lt = latin1ToKey(span.lt);
    if (lt === undefined || Buffer.compare(gte, lt) < 0) yield* scanRange(job, gte, lt);
  }
}

/**
 * Scans from `first` up to but excluding `lt`. After a retryable failure, it resumes behind the
 * last key read.
 */
async function* scanRange(
  job: RestoreJob,
  first: Uint8Array,
  lt: Uint8Array | undefined,
): AsyncGenerator<KeyEntry[]> {
  let lastKey: Uint8Array | undefined;
  let batch: KeyEntry[] = [];
  let bytes = 0;
  for (let failingSinceMs: number | undefined; ;) {
    try {
      const range = { gte: first, lt, after: lastKey };
      for await (const { key, value, expiresAtMs } of job.kv.scan(range)) {
        lastKey = key;
        failingSinceMs = undefined;
        bytes += value.length;
        batch.push({ latin1Key: toLatin1(key), value, expiresAtMs });
        if (batch.length < MAX_BATCH_KEYS && bytes < MAX_BATCH_BYTES) continue;
        yield batch;
        [batch, bytes] = [[], 0];
      }
      yield batch;
      return;
    } catch (error) {
      failingSinceMs ??= job.time.nowMs();
      await pauseOrThrow(job, error, failingSinceMs);
    }
  }
}

export function isEqual(a: KeyEntry | undefined, b: KeyEntry): boolean {
  return (
    a !== undefined && a.expiresAtMs === b.expiresAtMs && Buffer.compare(a.value, b.value) === 0
  );
}
