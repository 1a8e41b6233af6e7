// Implements `consumer.status` and `kvctl consumer status`.

import type { ConsumerFailure, ConsumerStatus } from '../../../api/types/streams.js';
import type { CommitLog } from '../commit-log.js';
import { mustWaitAtOrphan, resolveCheckpoint, type Checkpoint } from './checkpoint.js';
import { formatCheckpointVersion, type ConsumerKeys } from './consumer-keys.js';

interface StatusOptions {
  readonly onStream?: () => void;
  /**
   * The error if the caller may not write the consumer's own keys. Every stream then counts as
   * failing.
   */
  readonly denial?: Checkpoint['failure'];
}

export async function readStatus<V>(
  keys: ConsumerKeys<V>,
  { onStream, denial }: StatusOptions,
): Promise<ConsumerStatus> {
  const [startsAfter, denials] = denial
    ? []
    : await Promise.all([keys.readStart(), keys.readDenials()]);
  const failureOfAll = denial ?? denials?.get(keys.scopeDenialKey)?.failure;
  const read = async (log: CommitLog) => {
    const entry = await keys.checkpointsOf(log).getEntry(keys.checkpointKey);
    const last = await log.findLastValid();
    if (last === undefined || mustWaitAtOrphan(last, entry?.value)) return undefined;
    const checkpoint = await resolveCheckpoint(log, entry?.value, last, startsAfter);
    const denied = denials?.get(log.name);
    const isDenied = denied?.checkpointVersion === formatCheckpointVersion(entry?.version);
    const failure = failureOfAll ?? (isDenied ? denied : checkpoint).failure;
    return { ...checkpoint, failure, stream: log.name, length: last.end };
  };
  const status = { lag: 0, missed: 0, failing: 0 };
  let lastError: ConsumerFailure | undefined;
  for await (const progress of keys.scope.map(read)) {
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
