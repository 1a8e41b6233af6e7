// An *update* is a transaction whose keys are known in advance, and whose callback is synchronous:
// `kv.atomic` on several keys, a step of a saga, or `stream.saveSnapshot`. It needs no first run to
// find its keys, so it joins their queues at once, and shared-commit.ts runs it in its turn.

import { toLatin1 } from '../../../core/bytes.js';
import type { Version } from '../../../core/records/version.js';
import type { ItemWrite, ValueWithExpiry } from '../../../core/transactions/transaction.js';
import { rethrowWithCallerStack } from '../../requests/caller-stack.js';
import { enqueue } from '../coalescing/key-queues.js';
import type { RetryContext } from '../coalescing/retry-context.js';
import { listQueueNames } from '../inserts.js';
import type { enqueueAndRecover } from '../lost-response.js';
import type { CallbackEffects, PendingCommit, ReportedVersions } from './pending-commit.js';
import { SHARED_COMMITS, type QueuedTransaction, type Run } from './shared-commit.js';

/** The values of an update's keys, in their order. Undefined for an absent key. */
export type KeyValues = readonly (ValueWithExpiry | undefined)[];

/** `inserts` and `guard` are committed only if `change` writes something. */
interface Update extends Partial<Pick<CallbackEffects, 'inserts' | 'guard' | 'needsOneVersion'>> {
  readonly keys: readonly Uint8Array[];
  /**
   * Computes a write for each key, or undefined to leave the key unchanged. It may run many times,
   * and must not modify `values`.
   */
  readonly change: (values: KeyValues) => readonly (ItemWrite | undefined)[];
}

/**
 * Passes a snapshot of the keys to `change`, and commits the writes that it returns. Starts over if
 * any of the keys has changed in the meantime. Pass `enqueueAndRecover` as `submit` to query the
 * outcome after a lost response.
 */
export async function updateKeys(
  retry: RetryContext,
  { keys, change, inserts = [], guard, needsOneVersion }: Update,
  submit: typeof enqueueAndRecover = enqueue,
): Promise<ReportedVersions> {
  const names = keys.map(toLatin1);
  const createRun = (values: KeyValues, keyWrites: readonly (ItemWrite | undefined)[]): Run => {
    const reads = new Map<string, ValueWithExpiry | undefined>();
    const writes = new Map<string, ItemWrite>();
    names.forEach((name, index) => {
      reads.set(name, values[index]);
      if (keyWrites[index]) writes.set(name, keyWrites[index]);
    });
    const hasWrites = writes.size > 0;
    return {
      reads,
      writes,
      hasWrites,
      inserts: hasWrites ? inserts : [],
      guard,
      extraKeyCount: inserts.reduce((sum, { keyCount }) => sum + keyCount, 0),
      needsOneVersion,
      // `change` may depend on more than the values, for example on a guard that has failed.
      mustRerun: true,
    };
  };
  // Returns or throws the outcome of the latest run.
  let outcomeAt!: (committed: Version | undefined) => ReportedVersions;
  const startRun = (source: PendingCommit): Run => {
    const values = names.map((name) => source.valueAt(name));
    try {
      const run = createRun(values, change(values));
      outcomeAt = source.trackVersions(run);
      return run;
    } catch (error) {
      outcomeAt = () => rethrowWithCallerStack(error);
      return createRun(values, []);
    }
  };
  const queueNames = listQueueNames(retry.connection, names, inserts);
  // Until the first run, a run without values or writes names the keys.
  const task: QueuedTransaction = { isUpdate: true, run: createRun([], []), startRun };
  const { version } = await submit(retry, queueNames, SHARED_COMMITS, task);
  return outcomeAt(version);
}
