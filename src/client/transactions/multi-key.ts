// Consistent reads (`kv.snapshot`) and read-modify-writes (`kv.atomic`) of several keys.

import { toLatin1, NO_BYTES } from '../../core/bytes.js';
import type { RecordFields } from '../../core/records/record.js';
import { formatVersion } from '../../core/records/version.js';
import {
  MAX_TRANSACTION_BYTES,
  MAX_TRANSACTION_KEYS,
  type TransactionItem,
} from '../../core/transactions/transaction.js';
import { MAX_REREADS } from '../../core/load/tuning.js';
import type { RequestPlan } from '../requests/request-plan.js';
import { ClientGet } from '../requests/get.js';
import { getRequestState } from '../requests/request-state.js';
import { PromisedResult } from '../requests/requests.js';
import type { Connection } from '../connection/connection.js';
import {
  Draft,
  type AppliedVersions,
  type VersionedValue,
  type QueuedUpdate,
} from './coalescing/draft.js';
import type { QueuedCall, CallGroup, GroupStrategy } from './coalescing/call-group.js';
import type { RetryContext } from './coalescing/retry-context.js';
import { enqueue } from './coalescing/key-queues.js';
import {
  sendCoalescedCommit,
  commitItems,
  type CommitListener,
  type CommitOutcome,
} from './commit.js';
import { expandInserts, listQueueNames, type PatternInsert } from './inserts.js';
import type { enqueueAndRecover } from './lost-response.js';
import { expectVersion } from '../requests/expect.js';

/** One record per key, in the order of the keys. An absent key has a tombstone or no record. */
type Records = readonly (RecordFields | undefined)[];

/**
 * Returns what several keys held at one point in time. If two consecutive reads of all keys find
 * the same versions, no key has changed between them (Afek et al. 1993, "Atomic Snapshots of Shared
 * Memory"). If the keys keep changing, it periodically tries a read-only transaction instead.
 */
export async function readSnapshot(
  retry: RetryContext,
  keys: readonly Uint8Array[],
): Promise<Records> {
  let previousFingerprint = '';
  for (let rereads = 0; ; rereads++) {
    const plan = retry.nextPlan();
    const records = await Promise.all(keys.map((key) => readRecord(retry.connection, key, plan)));
    const fingerprint = records.map(recordFingerprint).join();
    if (fingerprint === previousFingerprint || keys.length === 1) return records;
    previousFingerprint = fingerprint;
    const shouldTryTransaction = rereads > 0 && rereads % MAX_REREADS === 0;
    if (!shouldTryTransaction) continue;
    // An item with neither a check nor a write reads its key.
    const reads = keys.map((key) => ({ key, expect: NO_BYTES, write: undefined }));
    // This commit only reads, so its failure can be ignored. A persistent error will also fail the
    // next read.
    const read = await commitItems(retry, reads).catch(() => undefined);
    // The response to a retried commit has no records, and is of no use here.
    if (read?.kind === 'committed' && read.reads[0] !== undefined) return read.reads;
  }
}

interface UpdateExtras extends Pick<QueuedUpdate, 'needsOneVersion'> {
  /** Queue jobs and stream appends to commit as well, if the update writes anything. */
  readonly inserts?: readonly PatternInsert[];
  /** An additional check of a key that the update does not read, such as a saga's lease. */
  readonly guard?: {
    /** The check to add to the transaction. */
    readonly item: TransactionItem;
    /**
     * Reports the commit's request, so that a renewal of the lease can avoid conflicting with it.
     */
    readonly onRequest: CommitListener;
    /** Called if the check fails. */
    readonly onFailed: () => void;
  };
}

interface KeysUpdate extends QueuedUpdate, UpdateExtras {
  readonly keys: readonly Uint8Array[];
}

/**
 * Reads the keys, passes their values to `change`, and commits the writes that it returns. Starts
 * over if any of the keys has changed in the meantime. Pass `enqueueAndRecover` as `submit` to
 * query the outcome after a lost response.
 */
export function updateKeys(
  retry: RetryContext,
  keys: readonly Uint8Array[],
  change: QueuedUpdate['change'],
  extras: UpdateExtras = {},
  submit: typeof enqueueAndRecover = enqueue,
): Promise<AppliedVersions> {
  const names = keys.map(toLatin1);
  const queueNames = listQueueNames(retry.connection, names, extras.inserts ?? []);
  return submit(retry, queueNames, UPDATE_STRATEGY, { keys, names, change, ...extras });
}

const UPDATE_STRATEGY: GroupStrategy<KeysUpdate, AppliedVersions> = {
  isCommit: true,
  // The returned function counts an update's keys, and returns whether the update may join the
  // group. The total must stay within the limit for one commit.
  createJoinPredicate(first) {
    const keyNames = new Set<string>();
    let extraKeyCount = 0;
    let anyNeedsOneVersion = false;
    const fits = ({ names, inserts = [], guard, needsOneVersion = false }: KeysUpdate): boolean => {
      anyNeedsOneVersion ||= needsOneVersion;
      // `needsOneVersion` means that all keys that an update changes must get the same version.
      // Once the group has such an update, a joining update may use only keys of the first update.
      if (anyNeedsOneVersion && !names.every((name) => first.names.includes(name))) return false;
      for (const name of names) keyNames.add(name);
      // Assume the worst case for inserts: a job with an id takes two keys. A guard takes one.
      extraKeyCount += 2 * inserts.length + (guard ? 1 : 0);
      return keyNames.size + extraKeyCount <= MAX_TRANSACTION_KEYS;
    };
    // The first update always joins, so the result is ignored.
    fits(first);
    return fits;
  },
  async run(group) {
    const keys = new Map<string, Uint8Array>();
    for (const { task } of group.calls) for (const key of task.keys) keys.set(toLatin1(key), key);
    const records = await readSnapshot(group.retry, [...keys.values()]);
    const valuesByName = new Map(
      [...keys.keys()].map((name, index) => [name, toVersionedValue(records[index])]),
    );
    // The draft runs the callbacks in memory, each on the result of the previous one. Its `writers`
    // are the calls that changed something. Calls before the first writer complete at once. So if
    // there is no writer, all calls are already complete.
    const draft = await Draft.runInTimeSlice(
      group.retry.connection,
      () => new Draft(group.retry.connection, group.calls, valuesByName, MAX_TRANSACTION_BYTES),
    );
    if (draft.writers.length === 0) return;
    const items = Array.from(draft.namesToCheck, (name) => ({
      key: keys.get(name) as Uint8Array,
      expect: expectVersion(valuesByName.get(name)?.version),
      write: draft.writeOf(name),
    }));
    const outcome = await commitWithExtras(group, draft.writers, items);
    if (outcome?.kind === 'committed') draft.completeCalls(outcome.version);
    else await group.backOff();
  },
};

/**
 * Commits `keyItems` together with the writers' guards and inserts. Returns undefined, without
 * sending anything, if one of the writers has timed out or been canceled.
 */
async function commitWithExtras(
  group: CallGroup<KeysUpdate, AppliedVersions>,
  writers: readonly QueuedCall<KeysUpdate, AppliedVersions>[],
  keyItems: readonly TransactionItem[],
): Promise<CommitOutcome | undefined> {
  const { retry } = group;
  const guards = writers.flatMap(({ task }) => task.guard ?? []);
  const items = [...keyItems, ...guards.map(({ item }) => item)];
  const inserts = writers.flatMap(({ task }) => task.inserts ?? []);
  const expansion = await expandInserts(retry, inserts);
  const outcome = await sendCoalescedCommit(
    group,
    writers,
    items,
    expansion,
    (request, response) => {
      for (const guard of guards) guard.onRequest(request, response);
    },
  );
  if (outcome?.kind === 'check-failed')
    guards.find(({ item }) => item === outcome.item)?.onFailed();
  return outcome;
}

/** Returns a live record's value and expiry, with the version at which the value last changed. */
export function toVersionedValue(fields: RecordFields | undefined): VersionedValue | undefined {
  if (fields === undefined || fields.tombstone) return undefined;
  const { value, changed, version, expiresAtMs } = fields;
  return { value, version: changed ?? version, ...(expiresAtMs !== undefined && { expiresAtMs }) };
}

/**
 * Reads a key's record, even if it is a tombstone. Callers compare tombstones too, because a key
 * that is absent in two reads may have been written and deleted in between.
 */
export async function readRecord(
  connection: Connection,
  key: Uint8Array,
  plan: RequestPlan,
): Promise<RecordFields | undefined> {
  let found: RecordFields | undefined;
  const result = new PromisedResult<undefined>();
  const reader = {
    read: () => undefined,
    onRecord: (fields: RecordFields) => void (found = fields),
  };
  // Earlier batches may still have unsent operations on this key. Start those first.
  getRequestState(connection).backlog.startBefore(key);
  new ClientGet(connection, key, plan, reader, result, /* index */ 0).submit();
  await result.promise;
  return found;
}

/**
 * Returns a string that differs whenever the key has changed. It includes the tombstone flag,
 * because a value that expires keeps its version.
 */
export function recordFingerprint(fields: RecordFields | undefined): string {
  if (fields === undefined) return 'absent';
  return `${formatVersion(fields.changed ?? fields.version)} ${fields.tombstone}`;
}
