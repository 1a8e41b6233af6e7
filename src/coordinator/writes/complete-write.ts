import { NO_BYTES } from '../../core/bytes.js';
import { DEFAULT_TIMEOUT_MS } from '../../core/limits.js';
import { changedVersionOf, versionOf } from '../../core/records/record.js';
import { compareVersions } from '../../core/records/version.js';
import type { CoordinatorContext } from '../context.js';
import { readKey } from '../reads/read-operation.js';
import type { RequestTarget } from '../validation.js';

/**
 * Makes sure that a majority has an acknowledged write, or a newer change. Gives up on a failure.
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
  const { kind, key, record, options } = target.operation;
  // The caller's timeout may be too short for a majority, for example at a LOCAL level.
  const deadlineMs = context.clock.monotonicMs() + DEFAULT_TIMEOUT_MS;
  const quorum = { level: 'QUORUM', zone: '', traceparent: options.traceparent } as const;
  const { record: found } = await readKey(context, quorum, deadlineMs, key, NO_BYTES);
  if (found && compareVersions(changedVersionOf(found), versionOf(record)) >= 0) return;
  if (context.clock.monotonicMs() >= deadlineMs) return;
  await new Promise((onResponse) => {
    const operation = { kind, key, record, options, deadlineMs, fresh: false, onResponse };
    context.rounds.complete({ ...target, operation });
  });
}
