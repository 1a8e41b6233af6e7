// The core of `kvctl restore`. It merges the keys of a backup with those in the cluster, in key
// order, and writes the differences. `checkRestore` makes a first, read-only pass, and
// `restoreKeys` then writes. Throughout, `name` is a key as latin1 text, `left` is its entry in the
// backup and `right` is its entry in the cluster.

import { latin1Of } from '../../../src/core/bytes.js';
import { KvError } from '../../../src/core/errors.js';
import { isReserved } from '../../../src/core/reserved-keys.js';
import { keyAfter, prefixEnd } from '../../../src/core/scans/key-range.js';
import type { Kv } from '../../../src/index.js';
import { CommandFailure, EXIT, usageError } from '../../output/failure.js';
import { jsonToBytes } from '../../output/byte-text.js';
import { changesBy, type KeyChange } from '../../output/preview.js';
import type { BackupFile } from './backup-file.js';
import { isSameOrigin } from './chain.js';
import { keyOf, mergeKeys, shown, type Keyed, type Pair } from './key-merge.js';
import { OtherData, SomeKeys } from './other-data.js';
import { pauseOrThrow } from './retry.js';
import { selectedLines, targetOf, type Selection } from './selection.js';

/** The maximum number of keys and bytes from the cluster that are compared in one batch. */
const BATCH_KEYS = 256;
const BATCH_BYTES = 1024 * 1024;
const BATCHES_AT_ONCE = 6;

export interface RestoreJob extends Selection {
  readonly kv: Kv<Uint8Array>;
  /**
   * How to treat keys in the target range that the backup lacks, or has with another value: fail
   * (the default), `--replace` or `--missing`.
   */
  readonly others: 'refuse' | 'replace' | 'keep';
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

type Result = 'written' | 'deleted' | 'unchanged' | 'kept' | 'expired';

/** Counts what a restore has done so far. The counts are accurate even after a failure. */
export class Tally {
  readonly counts = { written: 0, deleted: 0, unchanged: 0, kept: 0, expired: 0 };
  /** Keys that were kept, although the backup has another value for them. */
  readonly notRestored = new SomeKeys();
  /** Whether a write that is not in `counts` may have taken effect. */
  hasUncountedWrites = false;
}

interface Stored extends Keyed {
  readonly value: Uint8Array;
  readonly expiresAtMs: number | undefined;
}

/** A key in the backup (left) and in the cluster (right). */
type Compared = Pair<Stored, Stored>;

/**
 * Reads all files without writing anything, and throws if the restore must not start. Returns the
 * number of keys to restore.
 */
export async function checkRestore(job: RestoreJob): Promise<number> {
  const { limits, name: cluster, identity } = job.kv.cluster();
  const others = new OtherData();
  const expired = new SomeKeys();
  let keys = 0;
  for await (const pairs of mergeKeys(backedUp(job), job.others === 'refuse' ? present(job) : [])) {
    for (const { name, left, right } of pairs) {
      if (right !== undefined && !isEqual(left, right))
        (left === undefined ? others.extra : others.differing).add(name);
      if (left === undefined) continue;
      keys++;
      if (valueToPut(job, left) === undefined) expired.add(name);
      const problem = whyUnfit(left, limits);
      if (problem === undefined) continue;
      throw usageError(`the key ${shown(name)} ${problem}`, 'Nothing was written.');
    }
    job.onKeys(keys);
  }
  // Whether there is nothing to restore: all selected keys have expired, or one of those named by
  // --key has.
  const isInVain = job.keys === undefined ? expired.count === keys : expired.count > 0;
  if (isInVain && job.others === 'replace') await refuseToDelete(job, expired);
  if (others.count === 0) return keys;
  if (job.from !== job.to) throw others.refusal('otherPlace');
  const { header } = job.chain.at(-1) as BackupFile;
  const isSameCluster = isSameOrigin(header, { ...header, cluster, identity });
  throw others.refusal(isSameCluster ? 'later' : 'otherCluster');
}

/**
 * Throws if the cluster has any selected key, because `--replace` would delete it without restoring
 * anything in its place.
 */
async function refuseToDelete(job: RestoreJob, expired: SomeKeys): Promise<void> {
  for await (const { length } of present(job)) {
    if (length === 0) continue;
    const cause =
      expired.count === 0 ? 'the backup has no key' : `${expired.text} expired after the backup`;
    throw usageError(
      `${cause}, so --replace would delete and not set back`,
      'Nothing was changed. --print shows what the backup has, and kvctl del deletes.',
    );
  }
}

/** Yields the changes that {@link restoreKeys} would make now, for `--dry-run`. */
export async function* changesOf(job: RestoreJob, tally: Tally): AsyncGenerator<KeyChange[]> {
  for await (const pairs of toWrite(job, tally)) {
    yield pairs.flatMap(({ name, left, right }) => {
      const type = valueToPut(job, left) === undefined ? 'delete' : 'put';
      return changesBy(type, keyOf(name), right !== undefined);
    });
  }
}

/** Writes the keys that differ, under new versions. {@link checkRestore} must have passed. */
export async function restore(job: RestoreJob, tally: Tally): Promise<void> {
  const underWay: Promise<PromiseSettledResult<number>[]>[] = [];
  const finishOldest = async (): Promise<void> => {
    for (const result of (await underWay.shift()) ?? [])
      if (result.status === 'rejected') throw result.reason;
  };
  const write = (pair: Compared) =>
    writeUntilDone(job, pair, tally).then((result) => tally.counts[result]++);
  try {
    for await (const pairs of toWrite(job, tally)) {
      const writes = Promise.allSettled(pairs.map(write));
      if (underWay.push(writes) === BATCHES_AT_ONCE) await finishOldest();
    }
    while (underWay.length > 0) await finishOldest();
  } finally {
    await Promise.all(underWay);
  }
  if (job.others !== 'refuse' || tally.notRestored.count === 0) return;
  const problem = `an application has written ${tally.notRestored.text} during the restore`;
  const advice =
    'Only those were not restored. Stop the application, and run this again to see your options.';
  throw new CommandFailure(EXIT.conflict, 'OTHER_DATA', problem, advice);
}

/** Yields the keys that need a put or a delete, and counts the others in `tally`. */
async function* toWrite(job: RestoreJob, tally: Tally): AsyncGenerator<Compared[]> {
  let keys = 0;
  for await (const pairs of mergeKeys(backedUp(job), present(job))) {
    const writes: Compared[] = [];
    for (const pair of pairs) {
      const { name, left, right } = pair;
      if (left !== undefined) keys++;
      if (right !== undefined && isEqual(left, right)) tally.counts.unchanged++;
      else if (right === undefined || job.others === 'replace') writes.push(pair);
      else keep(tally, name, left);
    }
    yield writes;
    job.onKeys(keys);
  }
}

function keep(tally: Tally, name: string, saved: Stored | undefined): void {
  tally.counts.kept++;
  if (saved !== undefined) tally.notRestored.add(name);
}

/** Returns undefined if the backup lacks the key, or if its value has expired since the backup. */
function valueToPut({ time }: RestoreJob, saved: Stored | undefined): Uint8Array | undefined {
  return (saved?.expiresAtMs ?? Infinity) > time.wallMs() ? saved?.value : undefined;
}

/** Puts or deletes one key, and retries until that succeeds or `giveUpMs` has passed. */
async function writeUntilDone(
  job: RestoreJob,
  { name, left, right }: Compared,
  tally: Tally,
): Promise<Result> {
  const { kv, time } = job;
  const key = keyOf(name);
  const beganMs = time.nowMs();
  const expiresAtMs = left?.expiresAtMs;
  let value = valueToPut(job, left);
  for (;;) {
    try {
      if (value === undefined && right === undefined) return 'expired';
      if (job.others === 'keep') {
        const { swapped } = await kv.cas(key, { expect: 'absent', expiresAtMs }, value);
        return swapped ? 'written' : 'kept';
      }
      const { shadowedBy } = await (value === undefined
        ? kv.delete(key)
        : kv.put(key, value, { expiresAtMs }));
      if (shadowedBy === undefined) return value === undefined ? 'deleted' : 'written';
      // The write lost to a newer version, such as a delete from a clock that is slightly ahead.
      // The retry gets a higher version.
      throw new KvError('UNAVAILABLE', `newer writes keep hiding the key ${shown(name)}`, {
        outcome: 'unknown',
      });
    } catch (error) {
      if (!(error instanceof KvError) || error.outcome !== 'none') tally.hasUncountedWrites = true;
      if (value !== undefined && isJustExpired(job, error, expiresAtMs)) value = undefined;
      else await pauseOrThrow(job, error, beganMs);
    }
  }
}

/**
 * Returns whether a put was rejected because its value is about to expire. A version's timestamp
 * may be slightly ahead of the clock, and a put that expires before that timestamp is rejected.
 */
function isJustExpired({ kv, time }: RestoreJob, error: unknown, expiresAtMs = Infinity): boolean {
  const isRefused = error instanceof KvError && error.code === 'INVALID_ARGUMENT';
  return isRefused && expiresAtMs <= time.wallMs() + 3 * kv.cluster().maxDriftMs;
}

async function* backedUp(selection: Selection): AsyncGenerator<Stored[]> {
  for await (const lines of selectedLines(selection)) {
    yield lines.map(({ name, value, expiresAt }) => ({
      name,
      value: typeof value === 'string' ? Buffer.from(value) : (jsonToBytes(value) as Uint8Array),
      expiresAtMs: expiresAt === undefined ? undefined : Date.parse(expiresAt),
    }));
  }
}

/**
 * Yields the selected keys that exist in the cluster. Each key is read before the restore writes
 * it.
 */
async function* present(job: RestoreJob): AsyncGenerator<Stored[]> {
  if (job.keys === undefined) return yield* presentIn(job, keyOf(job.to), prefixEnd(keyOf(job.to)));
  for (const name of job.keys) {
    const key = keyOf(targetOf(job, name));
    yield* presentIn(job, key, keyAfter(key));
  }
}

/**
 * Scans from `first` up to but excluding `lt`. After a retryable failure, it resumes behind the
 * last key read.
 */
async function* presentIn(
  job: RestoreJob,
  first: Uint8Array,
  lt: Uint8Array | undefined,
): AsyncGenerator<Stored[]> {
  let last: Uint8Array | undefined;
  let batch: Stored[] = [];
  let bytes = 0;
  for (let failingSinceMs: number | undefined; ;) {
    try {
      const range = { gte: last === undefined ? first : keyAfter(last), lt };
      for await (const { key, value, expiresAtMs } of job.kv.scan(range)) {
        last = key;
        failingSinceMs = undefined;
        bytes += value.length;
        batch.push({ name: latin1Of(key), value, expiresAtMs });
        if (batch.length < BATCH_KEYS && bytes < BATCH_BYTES) continue;
        yield batch;
        [batch, bytes] = [[], 0];
      }
      yield batch;
      return;
    } catch (error) {
      await pauseOrThrow(job, error, (failingSinceMs ??= job.time.nowMs()));
    }
  }
}

function isEqual(a: Stored | undefined, b: Stored): boolean {
  return (
    a !== undefined && a.expiresAtMs === b.expiresAtMs && Buffer.compare(a.value, b.value) === 0
  );
}

/** Returns the reason why the cluster cannot store an entry, or undefined if it can. */
function whyUnfit(
  { name, value }: Stored,
  { maxKeyBytes, maxValueBytes }: { maxKeyBytes: number; maxValueBytes: number },
): string | undefined {
  if (name.length === 0 || name.length > maxKeyBytes) return `must have 1 to ${maxKeyBytes} bytes`;
  if (isReserved(keyOf(name))) return 'belongs to the store itself';
  if (value.length <= maxValueBytes) return undefined;
  return `has a value of ${value.length} bytes, and --max-value-bytes of the nodes is ${maxValueBytes}`;
}
