// Consistent reads (`kv.snapshot`) and read-modify-writes (`kv.atomic`) of several keys. Concurrent
// updates that share a key are queued and combined into one transaction. In the queues, keys are
// identified by *names*, which are their bytes as Latin-1 strings.

import { latin1Of, NO_BYTES } from '../../core/bytes.js';
import type { RecordFields } from '../../core/records/record.js';
import { formatVersion } from '../../core/records/version.js';
import {
  MAX_TRANSACTION_BYTES,
  MAX_TRANSACTION_KEYS,
  type Part,
} from '../../core/transactions/transaction.js';
import { MAX_REREADS } from '../../core/load/tuning.js';
import type { Plan } from '../requests/request-options.js';
import { Get } from '../requests/get.js';
import { PromisedResult } from '../requests/requests.js';
import type { Connection } from '../connection.js';
import { Draft, type Applied, type Read, type Update } from '../ordering/draft.js';
import type { Call, Group, BatchStrategy } from '../ordering/group.js';
import type { RetryContext } from '../ordering/retry-context.js';
import { exclusively, enqueue } from '../ordering/key-queues.js';
import { Commit, commitParts, type CommitOutcome, type Insert } from './commit.js';
import { expectVersion } from '../requests/expect.js';

/** One record per key, in the order of the keys. An absent key has a tombstone or no record. */
type Records = readonly (RecordFields | undefined)[];

/**
 * Returns what several keys held at one moment. If two consecutive reads of all keys find the same
 * versions, no key has changed between them (Afek et al. 1993, "Atomic Snapshots of Shared
 * Memory"). If the keys keep changing, it periodically tries a read-only transaction instead.
 */
export async function readSnapshot(
  retry: RetryContext,
  keys: readonly Uint8Array[],
): Promise<Records> {
  let before = '';
  for (let rereads = 0; ; rereads++) {
    const plan = retry.next();
    const records = await Promise.all(keys.map((key) => readRecord(retry.connection, key, plan)));
    const now = records.map(stateOf).join();
    if (now === before || keys.length === 1) return records;
    before = now;
    if (rereads === 0 || rereads % MAX_REREADS > 0) continue;
    const reads = keys.map((key) => ({ key, expect: NO_BYTES, write: undefined }));
    // This commit only reads, so its failure can be ignored. A persistent error will also fail the
    // next read.
    const read = await commitParts(retry, reads).catch(() => undefined);
    if (read?.kind === 'committed' && read.reads[0] !== undefined) return read.reads;
  }
}

interface Extras extends Pick<Update, 'needsOneVersion'> {
  /** Queue jobs and stream appends to commit as well, if the update writes anything. */
  readonly inserts?: readonly Insert[];
  /**
   * An additional check of a key that the update does not read. The commit holds the queue `name`
   * exclusively while it is in flight. `onFailed` is called if the check fails.
   */
  readonly guard?: { readonly part: Part; readonly name: string; readonly onFailed: () => void };
}

interface KeysUpdate extends Update, Extras {
  readonly keys: readonly Uint8Array[];
}

/**
 * Reads the keys, passes their values to `change`, and commits the writes that it returns. Starts
 * over if any of the keys has changed in the meantime.
 */
export function updateKeys(
  retry: RetryContext,
  keys: readonly Uint8Array[],
  change: Update['change'],
  extras: Extras = {},
): Promise<Applied> {
  const names = keys.map(latin1Of);
  const streams = extras.inserts?.flatMap(({ conflictsOn }) => conflictsOn ?? []) ?? [];
  return enqueue(retry, [...names, ...streams], COMMITS, { keys, names, change, ...extras });
}

/**
 * Combines updates that share a key into one transaction, as far as its limits allow. The group
 * takes one snapshot, applies its updates in order, and commits if the versions are unchanged.
 */
const COMMITS: BatchStrategy<KeysUpdate, Applied> = {
  isCommit: true,
  startBatch(first) {
    const all = new Set<string>();
    let others = 0;
    let isOfOneVersion = false;
    const fits = ({ names, inserts = [], guard, needsOneVersion = false }: KeysUpdate): boolean => {
      isOfOneVersion ||= needsOneVersion;
      // If any update needs a single version, later ones may use only the first update's keys.
      if (isOfOneVersion && !names.every((name) => first.names.includes(name))) return false;
      for (const name of names) all.add(name);
      // Assume the worst case for inserts: a job with an id takes two keys.
      others += 2 * inserts.length + (guard ? 1 : 0);
      return all.size + others <= MAX_TRANSACTION_KEYS;
    };
    fits(first);
    return fits;
  },
  async run(group) {
    const keys = new Map<string, Uint8Array>();
    for (const { task } of group.calls) for (const key of task.keys) keys.set(latin1Of(key), key);
    const records = await readSnapshot(group.retry, [...keys.values()]);
    const read = new Map(
      [...keys.keys()].map((name, at) => [name, readOf(presentIn(records[at]))]),
    );
    const draft = await Draft.inTime(
      group.retry.connection,
      () => new Draft(group, group.calls, read, MAX_TRANSACTION_BYTES),
    );
    if (draft.writers.length === 0) return;
    const parts = Array.from(draft.names, (name) => ({
      key: keys.get(name) as Uint8Array,
      expect: expectVersion(read.get(name)?.version),
      write: draft.writeOf(name),
    }));
    const outcome = await commitWithExtras(group, draft.writers, parts);
    if (outcome?.kind === 'committed') draft.stored(outcome.version);
    else await group.backOff();
  },
};

/** Commits `keyItems` together with the writers' guards and inserts. */
async function commitWithExtras(
  group: Group<KeysUpdate, Applied>,
  writers: readonly Call<KeysUpdate, Applied>[],
  own: readonly Part[],
): Promise<CommitOutcome | undefined> {
  const { retry } = group;
  const guards = writers.flatMap(({ task }) => task.guard ?? []);
  const parts = [...own, ...guards.map(({ part }) => part)];
  for (const insert of writers.flatMap(({ task }) => task.inserts ?? [])) {
    const { timeoutMs, signal } = retry.next();
    parts.push(...(await insert.parts(parts, { timeoutMs, signal })));
  }
  const outcome = await exclusively(
    retry,
    guards.map(({ name }) => name),
    () =>
      group.write<CommitOutcome>(writers, (plan, outlet) => new Commit(retry, parts, plan, outlet)),
  );
  if (outcome?.kind === 'check-failed')
    guards.find(({ part }) => part === outcome.part)?.onFailed();
  return outcome;
}

/** Returns a record's value and expiry, with the version at which the value last changed. */
export function readOf(fields: RecordFields | undefined): Read | undefined {
  if (fields === undefined) return undefined;
  const { value, changed, version, expiresAtMs } = fields;
  return { value, version: changed ?? version, ...(expiresAtMs !== undefined && { expiresAtMs }) };
}

export function presentIn(fields: RecordFields | undefined): RecordFields | undefined {
  return fields?.tombstone === true ? undefined : fields;
}

/**
 * Reads a key's record, even if it is a tombstone. Callers compare tombstones too, because a key
 * that is absent in two reads may have been written and deleted in between.
 */
export async function readRecord(
  connection: Connection,
  key: Uint8Array,
  plan: Plan,
): Promise<RecordFields | undefined> {
  let found: RecordFields | undefined;
  const result = new PromisedResult<undefined>();
  const reader = { read: () => undefined, saw: (fields: RecordFields) => void (found = fields) };
  connection.backlog.startBefore(key);
  connection.start(new Get(connection, key, plan, reader, result, 0));
  await result.promise;
  return found;
}

/**
 * Returns a string that differs whenever the key has changed. It includes the tombstone flag,
 * because a value that expires keeps its version.
 */
export function stateOf(fields: RecordFields | undefined): string {
  if (fields === undefined) return 'absent';
  return `${formatVersion(fields.changed ?? fields.version)} ${fields.tombstone}`;
}
