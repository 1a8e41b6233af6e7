// The core of `kvctl restore`. It merges the keys of a backup with those in the cluster, in key
// order, and writes the differences. `checkRestore` makes a first, read-only pass, and
// `restoreKeys` then writes. restore-consumers.ts takes care of the positions of consumers.

import { KvError } from '../../../src/core/errors.js';
import { isReserved } from '../../../src/core/reserved-keys.js';
import { DELETE } from '../../../src/index.js';
import { CommandFailure, EXIT, usageError } from '../../output/failure.js';
import { predictChanges, type KeyChange } from '../../output/preview.js';
import { latin1ToKey, mergeKeys, quoteKey } from './key-merge.js';
import { RestoreConflicts, KeyCounter } from './restore-conflicts.js';
import {
  checkConsumers,
  isCheckpoint,
  isResumable,
  keepsCheckpoint,
  pauseConsumers,
  resumeConsumers,
  spanStreams,
} from './restore-consumers.js';
import {
  hasClusterEntries,
  isEqual,
  isInPlace,
  isWholeCluster,
  readBackupEntries,
  readClusterEntries,
  readPairs,
  type EntryPair,
  type KeyEntry,
  type KeyResult,
  type KeySpan,
  type RestoreJob,
  type RestoreTally,
} from './restore-job.js';
import { pauseOrThrow } from './retry.js';
import { findPrefixOf, toTargetKey } from './selection.js';

const MAX_WRITE_BATCHES_IN_FLIGHT = 6;

/** What {@link checkRestore} has found in the backup. */
export interface RestorePlan {
  readonly keys: number;
  /** Covers the keys of all streams, if there are any. */
  readonly streams?: KeySpan | undefined;
}

/** Reads all files without writing anything, and throws if the restore must not start. */
export async function checkRestore(job: RestoreJob): Promise<RestorePlan> {
  const { limits } = job.kv.cluster();
  const conflicts = new RestoreConflicts();
  // The selected keys or prefixes that have no value to restore so far, with their expired keys.
  const unrestorable = new Map(
    [...(job.keys ?? job.prefixes)].map((selected) => [selected, new KeyCounter()]),
  );
  let keys = 0;
  let streams: KeySpan | undefined;
  for await (const pairs of mergeKeys(
    readBackupEntries(job),
    // Only `refuse` fails on conflicts, so the other modes need not read the cluster here.
    job.onConflict === 'refuse' ? readClusterEntries(job) : [],
  )) {
    for (const pair of pairs) {
      const { latin1Key, left: saved, right: current } = pair;
      if (current !== undefined && !isEqual(saved, current) && !isResumable(pair))
        (saved === undefined ? conflicts.extra : conflicts.differing).add(latin1Key);
      if (saved === undefined) continue;
      keys++;
      streams = spanStreams(streams, latin1Key);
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
  if (conflicts.count > 0) {
    if (job.from !== job.to) throw conflicts.toError('otherPrefix', !!streams);
    throw conflicts.toError(isInPlace(job) ? 'writtenAfterBackup' : 'otherCluster', !!streams);
  }
  await checkConsumers(job, streams);
  return { keys, streams };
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

/** Yields the changes that {@link restoreKeys} would make now, for `--dry-run`. */
export async function* previewRestore(
  job: RestoreJob,
  tally: RestoreTally,
): AsyncGenerator<KeyChange[]> {
  for await (const pairs of findKeysToWrite(job, tally)) {
    yield pairs.flatMap(({ latin1Key, left: saved, right: current }) => {
      const isPut = valueToPut(job, saved) !== undefined || keepsCheckpoint(job, latin1Key);
      const type = isPut ? 'put' : 'delete';
      // Classifies the write as a create, overwrite or delete.
      return predictChanges(type, latin1ToKey(latin1Key), current !== undefined);
    });
  }
}

/** Writes the keys that differ, under new versions. {@link checkRestore} must have passed. */
export async function restoreKeys(
  job: RestoreJob,
  tally: RestoreTally,
  { streams }: Partial<RestorePlan> = {},
): Promise<void> {
  // A running consumer has keys, so an empty cluster has none to pause.
  if (streams && isWholeCluster(job) && !(await hasClusterEntries(job, ''))) {
    await writeKeys(job, tally, () => false);
  } else {
    if (streams) await pauseConsumers(job, streams, tally);
    let checkpoints: KeySpan | undefined;
    await writeKeys(job, tally, (pair) => {
      if (!isCheckpoint(pair)) return false;
      checkpoints = spanStreams(checkpoints, pair.latin1Key);
      return true;
    });
    if (checkpoints) await resumeConsumers(job, checkpoints, tally);
  }
  // With `refuse`, `checkRestore` found no conflict, so any conflict now is from a concurrent
  // write.
  if (job.onConflict !== 'refuse' || tally.notRestored.count === 0) return;
  const problem = `an application wrote ${tally.notRestored.text} during the restore`;
  const advice =
    'All other keys were restored. Stop the application, and run this again to see your options.';
  throw new CommandFailure(EXIT.conflict, 'OTHER_DATA', problem, advice);
}

async function writeKeys(
  job: RestoreJob,
  tally: RestoreTally,
  isLeftForLater: (pair: EntryPair) => boolean,
): Promise<void> {
  const inFlight: Promise<PromiseSettledResult<number>[]>[] = [];
  const finishOldest = async (): Promise<void> => {
    for (const result of (await inFlight.shift()) ?? [])
      if (result.status === 'rejected') throw result.reason;
  };
  const write = (pair: EntryPair) =>
    writeUntilDone(job, pair, tally).then((result) => tally.counts[result]++);
  try {
    for await (const pairs of findKeysToWrite(job, tally, isLeftForLater)) {
      const writes = Promise.allSettled(pairs.map(write));
      inFlight.push(writes);
      if (inFlight.length === MAX_WRITE_BATCHES_IN_FLIGHT) await finishOldest();
    }
    while (inFlight.length > 0) await finishOldest();
  } finally {
    await Promise.all(inFlight);
  }
}

/** Yields the keys that need a put or a delete, and counts the others in `tally`. */
async function* findKeysToWrite(
  job: RestoreJob,
  tally: RestoreTally,
  isLeftForLater?: (pair: EntryPair) => boolean,
): AsyncGenerator<EntryPair[]> {
  let keys = 0;
  for await (const pairs of readPairs(job)) {
    const writes: EntryPair[] = [];
    for (const pair of pairs) {
      const { latin1Key, left: saved, right: current } = pair;
      if (saved !== undefined) keys++;
      if (isLeftForLater?.(pair)) continue;
      if (current !== undefined && isEqual(saved, current)) tally.counts.unchanged++;
      else if (current === undefined || job.onConflict === 'replace') writes.push(pair);
      else tally.countKept(latin1Key, saved);
    }
    yield writes;
    job.onKeys(keys);
  }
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
