// A cursor names an event by its position and by the life of its stream, so that a later call can
// continue after that event. Unlike a position, it is refused even after a purge of the stream.

import { invalidArgument } from '../../../core/errors.js';
import { formatVersion } from '../../../core/records/version.js';
import { StreamReplacedError, StreamTrimmedError } from '../../api/types/streams.js';
import type { CommitLog } from './commit-log.js';
import type { Commit } from './commit.js';
import type { EventBatch } from './read.js';

export interface Cursor {
  readonly position: number;
  /** The life of the event's commit, or the commit's version if it has no life. */
  readonly identity: string;
}

/** Returns the function that makes the cursors of a commit's events. */
export function createCursorFormatter(commit: Commit): (position: number) => string {
  const suffix = `-${identify(commit)}`;
  return (position) => position + suffix;
}

export function parseCursor(text: string): Cursor {
  // The format is POSITION-IDENTITY.
  const match = typeof text === 'string' ? /^(\d{1,15})-([\da-f-]{16,64})$/.exec(text) : null;
  if (match === null) throw invalidArgument('cursor', "must be the cursor of a stream's event");
  return { position: Number(match[1]), identity: match[2] as string };
}

/** The commits of older SDKs have no life. Their version then stands in for it. */
function identify(commit: Commit): string {
  return commit.life || formatVersion(commit.appended);
}

/**
 * Yields `batches`, which begin next to `cursor`, and throws unless they belong to the cursor's
 * life. Only the first batch needs a check, because a read itself never continues into another
 * life.
 */
export async function* continueAt(
  log: CommitLog,
  cursor: Cursor,
  batches: AsyncIterable<EventBatch>,
  { reverse, signal }: { readonly reverse?: boolean; readonly signal: AbortSignal | undefined },
): AsyncGenerator<EventBatch> {
  const check = async (commit: Commit | undefined): Promise<void> => {
    // Forward, the stream must still hold the cursor's event. In reverse, the event before it is
    // enough.
    const isLongEnough = commit && commit.end >= cursor.position + (reverse ? 0 : 1);
    if (isLongEnough && (await isOfLife(log, commit, cursor, signal))) return;
    throw new StreamReplacedError(
      'cursor',
      `the stream ${JSON.stringify(log.name)} no longer has this event. The stream was deleted or restored since, or the cursor is from another stream`,
      'Discard the state that you derived from its events, and read it again without the cursor.',
    );
  };
  let isChecked = false;
  try {
    for await (const batch of batches) {
      if (!isChecked) await check(batch.commit);
      isChecked = true;
      yield batch;
    }
  } catch (error) {
    // If a later life was trimmed, report the wrong life. Otherwise the caller would continue at
    // `error.oldest`.
    if (error instanceof StreamTrimmedError) await check(await log.findLast({ signal }));
    throw error;
  }
  if (!isChecked) await check(await log.findLast({ signal }));
}

/**
 * Whether `commit` belongs to the cursor's life. If a life is missing on either side, this compares
 * the cursor with the commit that holds its event.
 */
async function isOfLife(
  log: CommitLog,
  commit: Commit,
  { position, identity }: Cursor,
  signal: AbortSignal | undefined,
): Promise<boolean> {
  if (commit.life !== '' && (commit.life === identity || commit.end > position))
    return commit.life === identity;
  const holdsEvent = commit.start <= position && position < commit.end;
  const holder = holdsEvent ? commit : await log.findAt(position, { signal });
  // If the event is trimmed, and an older SDK has omitted the life, nothing is left to compare.
  return holder ? holder.end > position && identify(holder) === identity : commit.life === '';
}
