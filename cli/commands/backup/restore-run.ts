// The core of `kvctl restore`. It merges the keys of a backup with those in the cluster, in key
// order, and writes the differences. `checkRestore` makes a first, read-only pass, and
// `restoreKeys` then writes.

import { toLatin1 } from '../../../src/core/bytes.js';
import { KvError } from '../../../src/core/errors.js';
import { isReserved } from '../../../src/core/reserved-keys.js';
import { keyAfter, prefixEnd } from '../../../src/core/scans/key-range.js';
import { DELETE, type Kv } from '../../../src/index.js';
import { CommandFailure, EXIT, usageError } from '../../output/failure.js';
import { jsonToBytes } from '../../output/byte-text.js';
import { predictChanges, type KeyChange } from '../../output/preview.js';
import type { BackupFile } from './backup-file.js';
import { isSameOrigin } from './chain.js';
import { latin1ToKey, mergeKeys, quoteKey, type Keyed, type KeyedPair } from './key-merge.js';
import { RestoreConflicts, KeyCounter } from './restore-conflicts.js';
import { pauseOrThrow } from './retry.js';
import {
  findPrefixOf,
  readSelectedLines,
  toTargetKey,
  type RestoreSelection,
} from './selection.js';

/** The maximum number of keys and bytes from the cluster that are compared in one batch. */
const MAX_BATCH_KEYS = 256;
const MAX_BATCH_BYTES = 1024 * 1024;
const MAX_WRITE_BATCHES_IN_FLIGHT = 6;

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
  /** The connection's monotonic clock, wall clock and timer. */
  readonly time: { nowMs(): number; wallMs(): number; pause(ms: number): Promise<void> };
  /** How long to keep retrying a failing request. */
  readonly giveUpMs: number;
  /**
   * Is called after each batch with the number of backup keys processed so far. It may throw to
   * stop the restore.
   */
  readonly onKeys: (keys: number) => void;
}

/**
 * `unchanged`: the cluster already matches the backup. `kept`: the cluster's differing entry was
 * left in place. `expired`: the saved value has expired, and the cluster lacks the key.
 */
type KeyResult = 'written' | 'deleted' | 'unchanged' | 'kept' | 'expired';

/** Counts what a restore has done so far. The counts are accurate even after a failure. */
export class RestoreTally {
  readonly counts = { written: 0, deleted: 0, unchanged: 0, kept: 0, expired: 0 };
  /** Keys that were kept, although the backup has another value for them. */
  readonly notRestored = new KeyCounter();
  /** Whether a write that is not in `counts` may have taken effect. */
  hasUncountedWrites = false;
}

interface KeyEntry extends Keyed {
  readonly value: Uint8Array;
  readonly expiresAtMs: number | undefined;
}

/** A key in the backup (left) and in the cluster (right). */
type EntryPair = KeyedPair<KeyEntry, KeyEntry>;

/**
 * Reads all files without writing anything, and throws if the restore must not start. Returns the
 * number of keys to restore.
 */
export async function checkRestore(job: RestoreJob): Promise<number> {
  const { limits, name: cluster, identity } = job.kv.cluster();
  const conflicts = new RestoreConflicts();
  // The selected keys or prefixes that have no value to restore so far, with their expired keys.
  const unrestorable = new Map(
    [...(job.keys ?? job.prefixes)].map((selected) => [selected, new KeyCounter()]),
  );
  let keys = 0;
  for await (const pairs of mergeKeys(
    readBackupEntries(job),
    // Only `refuse` fails on conflicts, so the other modes need not read the cluster here.
    job.onConflict === 'refuse' ? readClusterEntries(job) : [],
  )) {
    for (const { latin1Key, left: saved, right: current } of pairs) {
      if (current !== undefined && !isEqual(saved, current))
        (saved === undefined ? conflicts.extra : conflicts.differing).add(latin1Key);
      if (saved === undefined) continue;
      keys++;
      const savedKey = job.from + latin1Key.slice(job.to.length);
      const selected = job.keys ? savedKey : (findPrefixOf(savedKey, job.prefixes) as string);
      if (valueToPut(job, saved) === undefined) unrestorable.get(selected)?.add(savedKey);
      else unrestorable.delete(selected);
      const problem = findEntryProblem(saved, limits);
      if (problem === undefined) continue;
      throw usageError(`the key ${quoteKey(latin1Key)} ${problem}`, 'Nothing was written.');
    }
    job.onKeys(keys);
  }
  if (job.onConflict === 'replace') await throwIfOnlyDeleting(job, unrestorable);
  if (conflicts.count === 0) return keys;
  if (job.from !== job.to) throw conflicts.toError('otherPrefix');
  const { header } = job.chain.at(-1) as BackupFile;
  // `isSameOrigin` compares cluster and prefix. Copying `header` makes the prefixes equal, so that
  // only the cluster is compared.
  const isSameCluster = isSameOrigin(header, { ...header, cluster, identity });
  throw conflicts.toError(isSameCluster ? 'writtenAfterBackup' : 'otherCluster');
}

/**
 * Throws if the cluster has keys where the backup has nothing to restore, because `--replace` would
 * only delete them. `unrestorable` maps such selected keys or prefixes to their expired keys.
 */
async function throwIfOnlyDeleting(
  job: RestoreJob,
  unrestorable: ReadonlyMap<string, KeyCounter>,
): Promise<void> {
  const causes: string[] = [];
  const targets: string[] = [];
  for (const [selected, expired] of unrestorable) {
    if (!(await hasClusterEntries(job, selected))) continue;
    const under = job.keys || selected === '' ? '' : ` under ${quoteKey(selected)}`;
    causes.push(
      expired.count === 0
        ? `the backup has no keys${under}`
        : `${expired.text}${under} expired after the backup`,
    );
    targets.push(toTargetKey(job, selected));
  }
  if (causes.length === 0) return;
  const others = [...(job.keys ?? job.prefixes)].filter((each) => !unrestorable.has(each));
  const names = targets.map(quoteKey).join(', ');
  const unwanted = job.keys ? names : targets[0] === '' ? 'them' : `the keys under ${names}`;
  const option = job.keys ? '--key' : '--prefix';
  const advice = [
    'Nothing was changed. Use --print to see what the backup contains.',
    others.length > 0 &&
      `To keep these keys and restore the rest, select only ${others.map(quoteKey).join(', ')} with ${option}${job.from === job.to ? '' : ', and adjust --to'}.`,
    `If they are not needed, delete ${unwanted} with kvctl del, and run this again.`,
  ];
  throw usageError(
    `${causes.join(', and ')}, so --replace would delete keys instead of restoring them`,
    advice.filter(Boolean).join(' '),
  );
}

async function hasClusterEntries(job: RestoreJob, selected: string): Promise<boolean> {
  for await (const { length } of readClusterEntries(job, [selected])) if (length > 0) return true;
  return false;
}

/** Yields the changes that {@link restoreKeys} would make now, for `--dry-run`. */
export async function* previewRestore(
  job: RestoreJob,
  tally: RestoreTally,
): AsyncGenerator<KeyChange[]> {
  for await (const pairs of findKeysToWrite(job, tally)) {
    yield pairs.flatMap(({ latin1Key, left: saved, right: current }) => {
      const type = valueToPut(job, saved) === undefined ? 'delete' : 'put';
      // Classifies the write as a create, overwrite or delete.
      return predictChanges(type, latin1ToKey(latin1Key), current !== undefined);
    });
  }
}

/** Writes the keys that differ, under new versions. {@link checkRestore} must have passed. */
export async function restoreKeys(job: RestoreJob, tally: RestoreTally): Promise<void> {
  const inFlight: Promise<PromiseSettledResult<number>[]>[] = [];
  const finishOldest = async (): Promise<void> => {
    for (const result of (await inFlight.shift()) ?? [])
      if (result.status === 'rejected') throw result.reason;
  };
  const write = (pair: EntryPair) =>
    writeUntilDone(job, pair, tally).then((result) => tally.counts[result]++);
  try {
    for await (const pairs of findKeysToWrite(job, tally)) {
      const writes = Promise.allSettled(pairs.map(write));
      inFlight.push(writes);
      if (inFlight.length === MAX_WRITE_BATCHES_IN_FLIGHT) await finishOldest();
    }
    while (inFlight.length > 0) await finishOldest();
  } finally {
    await Promise.all(inFlight);
  }
  // With `refuse`, `checkRestore` found no conflict, so any conflict now is from a concurrent
  // write.
  if (job.onConflict !== 'refuse' || tally.notRestored.count === 0) return;
  const problem = `an application wrote ${tally.notRestored.text} during the restore`;
  const advice =
    'All other keys were restored. Stop the application, and run this again to see your options.';
  throw new CommandFailure(EXIT.conflict, 'OTHER_DATA', problem, advice);
}

/** Yields the keys that need a put or a delete, and counts the others in `tally`. */
async function* findKeysToWrite(job: RestoreJob, tally: RestoreTally): AsyncGenerator<EntryPair[]> {
  let keys = 0;
  for await (const pairs of mergeKeys(readBackupEntries(job), readClusterEntries(job))) {
    const writes: EntryPair[] = [];
    for (const pair of pairs) {
      const { latin1Key, left: saved, right: current } = pair;
      if (saved !== undefined) keys++;
      if (current !== undefined && isEqual(saved, current)) tally.counts.unchanged++;
      else if (current === undefined || job.onConflict === 'replace') writes.push(pair);
      else countKept(tally, latin1Key, saved);
    }
    yield writes;
    job.onKeys(keys);
  }
}

function countKept(tally: RestoreTally, latin1Key: string, saved: KeyEntry | undefined): void {
  tally.counts.kept++;
  if (saved !== undefined) tally.notRestored.add(latin1Key);
}

/** Returns undefined if the backup lacks the key, or if its value has expired since the backup. */
function valueToPut({ time }: RestoreJob, saved: KeyEntry | undefined): Uint8Array | undefined {
  return (saved?.expiresAtMs ?? Infinity) > time.wallMs() ? saved?.value : undefined;
}

/** Puts or deletes one key, and retries until that succeeds or `giveUpMs` has passed. */
async function writeUntilDone(
  job: RestoreJob,
  { latin1Key, left: saved, right: current }: EntryPair,
  tally: RestoreTally,
): Promise<KeyResult> {
  const { kv, time } = job;
  const key = latin1ToKey(latin1Key);
  const startedAtMs = time.nowMs();
  const expiresAtMs = saved?.expiresAtMs;
  let value = valueToPut(job, saved);
  for (;;) {
    try {
      if (value === undefined && current === undefined) return 'expired';
      // With `--missing`, write only if the key is still absent.
      if (job.onConflict === 'keep') {
        const { swapped } = await kv.cas(key, { expect: 'absent', expiresAtMs }, value ?? DELETE);
        return swapped ? 'written' : 'kept';
      }
      const { shadowedBy } = await (value === undefined
        ? kv.delete(key)
        : kv.put(key, value, { expiresAtMs }));
      if (shadowedBy === undefined) return value === undefined ? 'deleted' : 'written';
      // The write is shadowed by a newer version, such as a delete from a clock that is slightly
      // ahead. The retry gets a higher version.
      throw new KvError(
        'UNAVAILABLE',
        `newer writes keep superseding the restored value of ${quoteKey(latin1Key)}`,
        {
          outcome: 'unknown',
        },
      );
    } catch (error) {
      // The outcome `none` guarantees that the failed write had no effect.
      if (!(error instanceof KvError) || error.outcome !== 'none') tally.hasUncountedWrites = true;
      // A value that has just expired is handled as absent from the backup in the next attempt.
      // Otherwise wait and retry, unless the error is permanent or `giveUpMs` has passed.
      if (value !== undefined && wasRejectedAsExpired(job, error, expiresAtMs)) value = undefined;
      else await pauseOrThrow(job, error, startedAtMs);
    }
  }
}

/**
 * Returns whether a put was rejected because its value is about to expire. A version's timestamp
 * may be slightly ahead of the clock, and a put that expires before that timestamp is rejected.
 * "About to" means within three times the cluster's maximum clock drift.
 */
function wasRejectedAsExpired(
  { kv, time }: RestoreJob,
  error: unknown,
  expiresAtMs = Infinity,
): boolean {
  const isRefused = error instanceof KvError && error.code === 'INVALID_ARGUMENT';
  return isRefused && expiresAtMs <= time.wallMs() + 3 * kv.cluster().maxDriftMs;
}

async function* readBackupEntries(selection: RestoreSelection): AsyncGenerator<KeyEntry[]> {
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
async function* readClusterEntries(
  job: RestoreJob,
  selected: Iterable<string> = job.keys ?? job.prefixes,
): AsyncGenerator<KeyEntry[]> {
  for (const latin1Key of selected) {
    const key = latin1ToKey(toTargetKey(job, latin1Key));
    yield* scanRange(job, key, job.keys ? keyAfter(key) : prefixEnd(key));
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

function isEqual(a: KeyEntry | undefined, b: KeyEntry): boolean {
  return (
    a !== undefined && a.expiresAtMs === b.expiresAtMs && Buffer.compare(a.value, b.value) === 0
  );
}

/** Returns the reason why the cluster cannot store an entry, or undefined if it can. */
function findEntryProblem(
  { latin1Key, value }: KeyEntry,
  { maxKeyBytes, maxValueBytes }: { maxKeyBytes: number; maxValueBytes: number },
): string | undefined {
  if (latin1Key.length === 0 || latin1Key.length > maxKeyBytes)
    return `must have 1 to ${maxKeyBytes} bytes`;
  if (isReserved(latin1ToKey(latin1Key))) return 'is reserved for internal use';
  if (value.length <= maxValueBytes) return undefined;
  return `has a value of ${value.length} bytes, but the nodes' --max-value-bytes is ${maxValueBytes}`;
}
