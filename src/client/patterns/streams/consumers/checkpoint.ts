// A *checkpoint* is the stored position of one consumer in one stream. After a purge, a stream
// starts at 0 again, so a checkpoint names the life that its position belongs to. ../README.md
// explains the rules. In this file, `last` is the stream's last commit.

import { toLatin1 } from '../../../../core/bytes.js';
import { compareVersions, type Version } from '../../../../core/records/version.js';
import type { ItemWrite } from '../../../../core/transactions/transaction.js';
import { jsonCodec } from '../../../api/codecs/codec.js';
import type { ConsumerFailure } from '../../../api/types/streams.js';
import { viewOf } from '../../../keys/view.js';
import { groupCompareAndSet } from '../../../transactions/atomic/group-compare-and-set.js';
import type { GroupStrategy } from '../../../transactions/coalescing/call-group.js';
import { enqueue } from '../../../transactions/coalescing/key-queues.js';
import { runLinearizable } from '../../../transactions/coalescing/retry-context.js';
import type { CommitLog } from '../commit-log.js';
import { isLaterLife, type Commit } from '../commit.js';
import { findTrimPointOf } from '../errors.js';
import type { TrimPoint } from '../trim-point.js';

export interface Checkpoint {
  /** The position of the next event to deliver. */
  readonly position: number;
  /** The life that the position belongs to. Absent if an older SDK wrote the checkpoint. */
  readonly life?: string | undefined;
  /** A random id, which distinguishes this checkpoint from an earlier one that was deleted. */
  readonly id?: string | undefined;
  /** A random id of the acquisition of the consumer's lock under which the position last moved. */
  readonly activation?: string | undefined;
  /** How many events were trimmed or deleted before they could be delivered. */
  readonly missed?: number | undefined;
  /** How many marks of deletions lie before the position. */
  readonly deletions?: number | undefined;
  /**
   * Set while `kvctl restore` is writing the stream's keys, or only the missing ones. Nothing is
   * delivered meanwhile.
   */
  readonly restoring?: 'all' | 'missing' | undefined;
  /** Set while the event at `position` is failing. */
  readonly failure?: Pick<ConsumerFailure, 'message' | 'sinceMs'> | undefined;
}

/** A write of a checkpoint, on the condition that its key still has `version`. */
interface Move {
  readonly key: Uint8Array;
  readonly version: Version;
  readonly write: ItemWrite;
}

/**
 * A compare-and-set that goes through the connection's queue for the key. That makes it a serial
 * request, which, unlike `kv.cas`, does not lengthen the key's deduplication table.
 */
const MOVE_STRATEGY: GroupStrategy<Move, Version | undefined> = {
  // No other queued call may share the write.
  createJoinPredicate: () => () => false,
  async run(group) {
    const { first } = group;
    const { key, version, write } = first.task;
    const result = await groupCompareAndSet(group, [first], key, version, write);
    if (result) first.done(result.swapped ? result.version : undefined);
  },
};

/**
 * Stores `next` and returns its version, or returns undefined if the key `name` no longer has
 * `version`.
 */
export function moveCheckpoint(
  log: CommitLog,
  name: string,
  version: Version,
  next: Checkpoint,
): Promise<Version | undefined> {
  const view = viewOf(log.keys);
  const key = view.storedKey(name);
  const move: Move = { key, version, write: { kind: 'put', value: jsonCodec.encode(next) } };
  return runLinearizable(view, {}, (retry) => enqueue(retry, [toLatin1(key)], MOVE_STRATEGY, move));
}

/**
 * Whether `stored` can be used as it is: it has the life of `last`, is not beyond the end, and has
 * no failure at the end, where no event can be failing. It then does not matter whether `stored` or
 * `last` was read first.
 */
export function fitsCheckpoint(last: Commit | undefined, stored: Checkpoint): boolean {
  if (last === undefined || stored.life === undefined || isLaterLife(last, stored)) return false;
  return last.end > stored.position || (last.end === stored.position && !stored.failure);
}

/** Moves a checkpoint up to `position`. It counts the events between as missed, but not the marks. */
export function skipTo(position: number, checkpoint: Checkpoint, trimPoint: TrimPoint): Checkpoint {
  if (position <= checkpoint.position) return checkpoint;
  const { first, deletions } = trimPoint;
  const marks =
    checkpoint.position < first ? Math.max(deletions - (checkpoint.deletions ?? 0), 1) : 0;
  const count = Math.max(position - checkpoint.position - marks, 0);
  const missed = (checkpoint.missed ?? 0) + count || undefined;
  return { ...checkpoint, position, missed, deletions: deletions || undefined, failure: undefined };
}

/**
 * Returns the checkpoint for the life of `last`, which is `stored` itself if that needs no change.
 * A new checkpoint skips the deleted events, and the commits up to the version `startsAfter`.
 *
 * If `stored` exists, `last` must satisfy {@link fitsCheckpoint} or have been read after `stored`.
 */
export async function resolveCheckpoint(
  log: CommitLog,
  stored: Checkpoint | undefined,
  last: Commit,
  startsAfter: Version | undefined,
  signal?: AbortSignal,
): Promise<Checkpoint> {
  if (stored?.life !== undefined && !isLaterLife(last, stored)) return stored;
  const life = last.life || (await readFirstLife(log, last, signal));
  const id = log.connection.randomId();
  if (stored && stored.life === undefined) return { ...stored, life, id };
  const start = startsAfter ? await findFirstAfter(log, last, startsAfter, signal) : 0;
  if (last.start === 0) return { position: start, life, id };
  const { first, deletions } = await log.readTrimPoint({ signal, consistency: 'LINEARIZABLE' });
  return { position: Math.max(start, first), life, id, deletions: deletions || undefined };
}

/**
 * Returns the life of the stream's first commit, for use if `last` has none. An older SDK omits the
 * life when it appends, and the earlier commits that have one must not look like a new life.
 */
async function readFirstLife(
  log: CommitLog,
  last: Commit,
  signal: AbortSignal | undefined,
): Promise<string> {
  if (last.start === 0) return '';
  const { start } = await log.readTrimPoint({ signal });
  const first = await log.get(start, { signal });
  // A first commit that is newer than `last` belongs to the next life.
  return first && compareVersions(first.appended, last.appended) <= 0 ? first.life : '';
}

/**
 * Returns the position of the first event that was appended after `version`. If all remaining
 * commits are later, it returns 0, because the trimmed commits may have been later too.
 */
async function findFirstAfter(
  log: CommitLog,
  last: Commit,
  version: Version,
  signal: AbortSignal | undefined,
): Promise<number> {
  // No event before a mark is left.
  const isEarlier = ({ appended, isMark }: Commit) =>
    isMark || compareVersions(appended, version) <= 0;
  if (isEarlier(last)) return last.end;
  if (last.start === 0) return 0;
  try {
    for await (const commit of log.scanBackward(last.start, { signal }))
      if (isEarlier(commit)) return commit.end;
  } catch (error) {
    // A trim or a deletion has overtaken the scan.
    if (!findTrimPointOf(error)) throw error;
  }
  return 0;
}
