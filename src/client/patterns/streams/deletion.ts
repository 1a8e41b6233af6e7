// Implements `stream.delete`. A stream can have more keys than fit in a transaction. So the
// deletion first trims the stream and deletes the commits between the first and the last, in steps.
// One transaction then deletes the remaining keys, which ends the stream's life.
//
// Every write depends on a condition, so that a slow deletion cannot damage a new stream of the
// same name.

import { NO_BYTES } from '../../../core/bytes.js';
import { KvError } from '../../../core/errors.js';
import {
  MAX_TRANSACTION_KEYS,
  type ItemWrite,
  type TransactionItem,
} from '../../../core/transactions/transaction.js';
import { jsonCodec } from '../../api/codecs/codec.js';
import { toPartialFailure } from '../../api/failures.js';
import type { Kv } from '../../api/types/kv.js';
import type { Key, ScanOptions } from '../../api/types/options.js';
import type { TransactionOptions } from '../../api/types/transactions.js';
import { viewOf } from '../../keys/view.js';
import { ABSENT, expectVersion } from '../../requests/expect.js';
import { isQueued, runExclusively } from '../../transactions/coalescing/key-queues.js';
import { runLinearizable, type RetryContext } from '../../transactions/coalescing/retry-context.js';
import { formatSortable } from '../pattern-context.js';
import { TRIM_POINT_KEY, SNAPSHOT_KEY, type CommitLog, type TrimPoint } from './commit-log.js';
import { isLaterLife, PLACEHOLDER, type Commit } from './commit.js';
import { DeletionPermit } from './deletion-permit.js';
import { DELETE } from '../../api/delete.js';

/** How many commits one step deletes. Replicas exchange their values, which can be large. */
const STEP_COMMITS = 64;
/**
 * How many checkpoints (stored positions of consumers) the final transaction deletes. Its five
 * other keys are the first commit, the last commit, the absent key after it, the trim point and the
 * snapshot.
 */
const STEP_CHECKPOINTS = MAX_TRANSACTION_KEYS - 5;
const DELETE_WRITE: ItemWrite = { kind: 'delete' };

export class Deletion {
  /**
   * The last commit as of the first step, which identifies the life to delete. Undefined before
   * that step. Once that life has ended, `last` is undefined, and only leftover checkpoints are
   * deleted.
   */
  #target: { readonly last: Commit | undefined } | undefined;
  /** The commits up to this key are deleted, except for the first. */
  #cleared: Key = formatSortable(0);
  #hasWritten = false;

  constructor(private readonly log: CommitLog) {}

  async run(signal: AbortSignal | undefined): Promise<void> {
    const { keys, id, connection } = this.log;
    let permit: DeletionPermit | undefined;
    const step = (waiting: RetryContext) => {
      // The first step enters the connection's queue for this stream before it waits for a permit,
      // so that no later append overtakes the deletion. A later step must not wait in that queue:
      // another deletion may hold the queue while it waits for this deletion's permit.
      const names = permit !== undefined && isQueued(connection, [id]) ? [] : [id];
      return runExclusively(waiting, names, async () =>
        this.#step((permit ??= await DeletionPermit.acquire(waiting))),
      );
    };
    try {
      for (let isDone = false; !isDone;)
        isDone = await runLinearizable(viewOf(keys), { signal }, step);
      permit?.onFinished();
    } catch (error) {
      if (!this.#hasWritten) throw error;
      throw toPartialFailure(error, 'The stream may be trimmed or deleted. Delete it again.');
    } finally {
      permit?.release();
    }
  }

  /** Returns whether the deletion is complete. */
  async #step(permit: DeletionPermit): Promise<boolean> {
    const { log } = this;
    const last = await permit.request((retry) => log.findLast(optionsOf(retry)));
    this.#target ??= { last };
    // The life to delete has already ended, and a new one has begun.
    if (last && !this.#isTarget(last)) return true;
    if (last && last.end !== this.#target.last?.end) throw this.#createInUseError();
    if (last && last.start > 0 && !(await this.#deleteInnerCommits(permit, last))) return false;
    const range = { prefix: 'consumer/', limit: STEP_CHECKPOINTS };
    const checkpoints = await listKeys(permit, log.keys, range);
    const others = [TRIM_POINT_KEY, SNAPSHOT_KEY, ...checkpoints.map(({ key }) => key)];
    const items = others.map((key) => blindWrite(log.keys, key, DELETE_WRITE));
    if (last && last.start > 0)
      items.push(blindWrite(log.commits, formatSortable(0), DELETE_WRITE));
    if (!(await this.#commitIfLast(permit, last, DELETE_WRITE, items))) return true;
    this.#target = { last: undefined };
    // There may be more checkpoints, or a consumer may have created one since the scan.
    return (await listKeys(permit, log.keys, range)).length === 0;
  }

  /**
   * Trims the stream, and deletes the next commits between the first and `last`. Returns whether
   * all of those commits are now deleted.
   */
  async #deleteInnerCommits(permit: DeletionPermit, last: Commit): Promise<boolean> {
    const { keys, commits } = this.log;
    const range = { after: this.#cleared, lt: formatSortable(last.start), limit: STEP_COMMITS };
    const entries = await listKeys(permit, commits, range);
    // Trim even if there are no entries. A concurrent scan may see the last commit deleted before
    // the first, and would take an untrimmed first commit for the stream's end. This transaction
    // also proves that the entries belong to the life of `last`.
    const trimPoint: TrimPoint = { oldest: last.end, start: last.start, cleared: 0 };
    const trim = [
      blindWrite(keys, TRIM_POINT_KEY, { kind: 'put', value: jsonCodec.encode(trimPoint) }),
      blindWrite(commits, formatSortable(0), { kind: 'put', value: PLACEHOLDER }),
    ];
    if (!(await this.#commitIfLast(permit, last, undefined, trim))) return false;
    for (const left = [...entries]; left.length > 0;) {
      const results = await permit.request((retry) => {
        const options = optionsOf(retry);
        const next = left.splice(0, permit.maxRequests);
        return Promise.all(
          next.map(({ key, version }) =>
            commits.cas(key, { ...options, expect: { version } }, DELETE),
          ),
        );
      });
      // A commit has been rewritten since it was listed, so the next step lists it again.
      if (results.some((result) => !result.swapped && result.found)) return false;
    }
    this.#cleared = entries.at(-1)?.key ?? this.#cleared;
    return entries.length < STEP_COMMITS;
  }

  /**
   * Commits `items` if the stream still ends with `last`, and applies `write` to the key of `last`
   * in the same transaction. Returns false if another call has deleted the stream. Throws if the
   * stream has changed in any other way.
   */
  async #commitIfLast(
    permit: DeletionPermit,
    last: Commit | undefined,
    write: ItemWrite | undefined,
    items: readonly TransactionItem[],
  ): Promise<boolean> {
    const { log } = this;
    const checks: TransactionItem[] = [
      { key: log.storedKeyAt(last?.end ?? 0), expect: ABSENT, write: undefined },
    ];
    if (last)
      checks.push({ key: log.storedKeyAt(last.start), expect: expectVersion(last.version), write });
    const { kind } = await permit.commit([...checks, ...items]);
    this.#hasWritten ||= kind === 'committed';
    if (kind === 'committed') return true;
    const current = await permit.request((retry) => log.findLast(optionsOf(retry)));
    if (current === undefined || !this.#isTarget(current)) return false;
    throw this.#createInUseError();
  }

  #createInUseError(): KvError {
    const message = `The stream ${JSON.stringify(this.log.name)} has changed during its deletion. Its writers must stop first.`;
    return new KvError('REFUSED', message, { advice: 'Nothing was deleted. Delete it again.' });
  }

  #isTarget(commit: Commit): boolean {
    const target = this.#target?.last;
    return target !== undefined && !isLaterLife(commit, target);
  }
}

function optionsOf(retry: RetryContext): TransactionOptions {
  return { timeoutMs: Math.ceil(retry.nextTimeoutMs()), signal: retry.signal };
}

/** Returns a transaction's write that has no condition. */
function blindWrite<V>(kv: Kv<V>, key: Key, write: ItemWrite): TransactionItem {
  return { key: viewOf(kv).storedKey(key), expect: NO_BYTES, write };
}

function listKeys<V>(permit: DeletionPermit, kv: Kv<V>, range: ScanOptions) {
  return permit.request(async (retry) => {
    const entries = [];
    for await (const entry of kv.scan({ ...range, ...optionsOf(retry), keysOnly: true }))
      entries.push(entry);
    return entries;
  });
}
