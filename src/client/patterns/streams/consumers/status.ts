// Implements `consumer.status` and `kvctl consumer status`.
//
// A consumer reads one stream, or all streams with a prefix: its *scope*. In each stream, a
// *checkpoint* stores its position, and the error of an event that keeps failing. A FORBIDDEN error
// (a *denial*) cannot be stored there, because the consumer lacks permission to write the
// checkpoint. Denials are therefore read from separate keys.

import { KvError } from '../../../../core/errors.js';
import type { ConsumerFailure, ConsumerStatus } from '../../../api/types/streams.js';
import type { CommitLog } from '../commit-log.js';
import type { Commit } from '../commit.js';
import { resolveCheckpoint, skipTo, type Checkpoint } from './checkpoint.js';
import { formatCheckpointVersion, type ConsumerKeys } from './consumer-keys.js';

interface StatusOptions {
  /** Called after each stream has been read, for a progress display. */
  readonly onStream?: () => void;
  /**
   * Set if the caller may not even write the keys under `consumer/`, so that no denial can be
   * stored. Every stream then counts as failing with this error.
   */
  readonly denial?: Checkpoint['failure'];
}

export async function readStatus<V>(
  keys: ConsumerKeys<V>,
  { onStream, denial: unstoredDenial }: StatusOptions,
): Promise<ConsumerStatus> {
  // `startsAfter` is set for a consumer with `from: 'now'`, which skips events up to that version.
  const [startsAfter, storedDenials] = unstoredDenial
    ? []
    : await Promise.all([keys.readStart(), keys.readDenials()]);
  const failureOfAllStreams = unstoredDenial ?? storedDenials?.get(keys.scopeDenialKey)?.failure;
  const readProgress = async (log: CommitLog) => {
    const entry = await keys.checkpointsOf(log).getEntry(keys.checkpointKey);
    let checkpoint: Checkpoint = entry?.value ?? { position: 0 };
    let last: Commit | undefined;
    try {
      last = await (checkpoint.restoring ? log.findLast() : log.findEnd());
      if (last === undefined && !checkpoint.restoring) return undefined;
    } catch (error) {
      if (!(error instanceof KvError) || error.code !== 'INVALID_ARGUMENT') throw error;
      // The stream is damaged, so the consumer may have no checkpoint in which to record that.
      const { failure, restoring } = checkpoint;
      const { sinceMs } = failure ?? { sinceMs: log.connection.stamp().wallMs };
      const message = `${error.message} ${error.advice}`;
      if (!restoring) checkpoint = { ...checkpoint, failure: { message, sinceMs } };
    }
    if (last && !checkpoint.restoring) {
      // The stored checkpoint may be missing, or be from an earlier life of the stream.
      checkpoint = await resolveCheckpoint(log, entry?.value, last, startsAfter);
      // Deleted events and marks are no lag.
      const trimPoint = checkpoint.position < last.oldest && (await log.readTrimPoint());
      if (trimPoint) checkpoint = skipTo(trimPoint.first, checkpoint, trimPoint);
    }
    const streamDenial = storedDenials?.get(log.name);
    // A stream's denial is outdated once its checkpoint has been written again.
    const isCurrent = streamDenial?.checkpointVersion === formatCheckpointVersion(entry?.version);
    const failure = failureOfAllStreams ?? (isCurrent ? streamDenial : checkpoint).failure;
    return { ...checkpoint, failure, stream: log.name, length: last?.end ?? 0 };
  };
  // `lag` counts the events not yet delivered, `missed` those that were removed before their
  // delivery, and `failing` the streams with an error.
  const status = { lag: 0, missed: 0, failing: 0 };
  let lastError: ConsumerFailure | undefined;
  for await (const progress of keys.scope.map(readProgress)) {
    onStream?.();
    if (progress === undefined) continue;
    const { stream, position, length, missed = 0, failure } = progress;
    status.lag += Math.max(length - position, 0);
    status.missed += missed;
    if (failure === undefined) continue;
    status.failing++;
    if (failure.sinceMs >= (lastError?.sinceMs ?? 0)) lastError = { stream, position, ...failure };
  }
  return { ...status, lastError };
}
