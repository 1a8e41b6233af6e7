import { NO_BYTES } from '../../core/bytes.js';
import { changedVersionOf, versionOf } from '../../core/records/record.js';
import { compareVersions } from '../../core/records/version.js';
import type { CoordinatorContext } from '../context.js';
import { readKey } from '../reads/read-operation.js';
import type { RequestTarget } from '../validation.js';

/**
 * Makes sure that a majority has an acknowledged write, or a newer change.
 *
 * A level such as ONE is met before a majority has the write. A Paxos round on the other replicas
 * may miss it, and store the old value again in a newer record, which would replace the write
 * everywhere. Only another round can put the write above that record.
 *
 * A read comes first, because a round would block further writes. On a busy key, each of those would
 * then need a round of its own.
 */
export async function completeWrite(
  context: CoordinatorContext,
  target: RequestTarget,
): Promise<void> {
  const { key, record, options, deadlineMs } = target.operation;
  const quorum = { level: 'QUORUM', zone: '', traceparent: options.traceparent } as const;
  const { record: found } = await readKey(context, quorum, deadlineMs, key, NO_BYTES);
  if (found && compareVersions(changedVersionOf(found), versionOf(record)) >= 0) return;
  if (context.clock.monotonicMs() < deadlineMs) context.rounds.complete(target);
}
