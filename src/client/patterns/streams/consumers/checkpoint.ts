// A consumer's progress in one stream. README.md explains how it is tied to one life of the stream.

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

export interface Checkpoint {
  /** The position of the next event to deliver. */
  readonly position: number;
  /** The life that the position belongs to. Absent if an older SDK wrote the checkpoint. */
  readonly life?: string | undefined;
  /** A random id, which tells it from a checkpoint that was deleted. */
  readonly id?: string | undefined;
  /** The activation that has last moved the position. */
  readonly activation?: string | undefined;
  readonly missed?: number | undefined;
  /** Set while the event at `position` is failing. */
  readonly failure?: Pick<ConsumerFailure, 'message' | 'sinceMs'> | undefined;
}

interface Move {
  readonly key: Uint8Array;
  readonly version: Version;
  readonly write: ItemWrite;
}

/** Unlike `cas`, a write from the key's queue does not lengthen its deduplication table. */
const MOVE_STRATEGY: GroupStrategy<Move, Version | undefined> = {
  createJoinPredicate: () => () => false,
  async run(group) {
    const { first } = group;
    const { key, version, write } = first.task;
    const result = await groupCompareAndSet(group, [first], key, version, write);
    if (result) first.done(result.swapped ? result.version : undefined);
  },
};

/** Stores `next` and returns its version, or returns undefined if `name` no longer has `version`. */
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
 * Whether `last` gives no reason to change or doubt `stored`. It then does not matter which of them
 * was read first.
 */
export function fitsCheckpoint(last: Commit | undefined, stored: Checkpoint): boolean {
  if (last === undefined || stored.life === undefined || isLaterLife(last, stored)) return false;
  return last.end > stored.position || (last.end === stored.position && !stored.failure);
}

/**
 * Whether `last` is stranded beyond the position. The consumer must not skip to it before an append
 * has trimmed the stream, because a restore may be about to bring the events between them.
 */
export function isOutOfReach(last: Commit, stored: Checkpoint | undefined): boolean {
  if (!last.isStranded) return false;
  if (stored === undefined || stored.position < last.start) return true;
  return stored.life !== undefined && isLaterLife(last, stored);
}

/**
 * Returns the checkpoint for the life of `last`, which is `stored` itself if that needs no change.
 * If there is a `stored`, `last` must fit it, or have been read after it. A new checkpoint skips the commits up to
 * `startsAfter`.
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
  const position = startsAfter ? await findFirstAfter(log, last, startsAfter, signal) : 0;
  return { position, life, id };
}

/** If an older SDK has dropped the id, the commits that still have it must not look like a new life. */
async function readFirstLife(
  log: CommitLog,
  last: Commit,
  signal: AbortSignal | undefined,
): Promise<string> {
  if (last.start === 0) return '';
  const { start } = await log.readTrimPoint({ signal });
  const first = await log.get(start, { signal });
  // A newer one belongs to the next life.
  return first && compareVersions(first.appended, last.appended) <= 0 ? first.life : '';
}

/** Returns 0 if no earlier commit is left, because the trimmed ones may be later too. */
async function findFirstAfter(
  log: CommitLog,
  last: Commit,
  version: Version,
  signal: AbortSignal | undefined,
): Promise<number> {
  const isEarlier = ({ appended }: Commit) => compareVersions(appended, version) <= 0;
  if (isEarlier(last)) return last.end;
  if (last.start === 0) return 0;
  for await (const commit of log.scanBackward(last.start, { signal }))
    if (isEarlier(commit)) return commit.end;
  return 0;
}
