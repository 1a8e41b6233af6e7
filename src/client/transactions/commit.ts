// Sends the request that commits a multi-key transaction. All the SDK's transaction APIs use it.
//
// A transaction is a list of *items*, one per key. An item has a check, a write or both. An item
// with neither reads its key.

import { KvError } from '../../core/errors.js';
import { RESULT_CODES } from '../../core/paxos/dedup-table.js';
import { decodeRecord, type RecordFields } from '../../core/records/record.js';
import { readVersion, type Version } from '../../core/records/version.js';
import {
  asPut,
  checkItems,
  decodeFound,
  encodeTransaction,
  type TransactionItem,
} from '../../core/transactions/transaction.js';
import type { NodeResponse } from '../../io/messages/link.js';
import { withLagLimit } from '../connection/clocks/stamp-lag.js';
import { ClientOperation, type ResultSink } from '../requests/operation.js';
import type { RequestPlan } from '../requests/request-plan.js';
import { PromisedResult } from '../requests/requests.js';
import type { CallGroup, QueuedCall } from './coalescing/call-group.js';
import type { RetryContext } from './coalescing/retry-context.js';
import type { Expansion } from './inserts.js';

interface Committed {
  readonly kind: 'committed';
  readonly requestId: string;
  readonly version: Version;
  /**
   * One entry per item, which is set only for the items that were read. The response to a retry
   * contains no records.
   */
  readonly reads: readonly (RecordFields | undefined)[];
}

interface CheckFailed {
  readonly kind: 'check-failed';
  readonly requestId: string;
  /** The item whose check failed. */
  readonly item: TransactionItem;
  /** The record that the item's key actually held. */
  readonly found: RecordFields | undefined;
}

/** A result that is reported to the application. */
export type FinalOutcome = Committed | CheckFailed;

/**
 * The result under one transaction id. An aborted transaction had no effect, and can run again
 * under a new id.
 */
export type CommitOutcome = FinalOutcome | { readonly kind: 'aborted' };

/**
 * Commits the items, and starts over whenever the transaction is aborted. Each new id keeps the
 * original start time, so the transaction eventually becomes the oldest and wins its conflicts.
 */
export async function commitItems(
  retry: RetryContext,
  items: readonly TransactionItem[],
): Promise<FinalOutcome> {
  for (;;) {
    const result = new PromisedResult<CommitOutcome>();
    new ClientCommit(retry, items, retry.nextPlan(), result).submit();
    const outcome = await result.promise;
    if (outcome.kind !== 'aborted') return outcome;
    await retry.backOff();
  }
}

/** Receives a commit's request just before it is submitted, and the promise of its response. */
export type CommitListener = (request: ClientOperation, response: Promise<unknown>) => void;

/**
 * Sends one commit on behalf of the calls `writers`. The commit consists of `items`, plus the items
 * of queue jobs and stream appends in `expansion`. Returns undefined if a writer has timed out or
 * been canceled, or if the commit failed after the latest timestamp that `expansion` allows.
 */
export async function sendCoalescedCommit<T, R>(
  group: CallGroup<T, R>,
  writers: readonly QueuedCall<T, R>[],
  items: readonly TransactionItem[],
  expansion: Expansion,
  onRequest?: CommitListener,
): Promise<CommitOutcome | undefined> {
  const outcome = await group.writeUnlessAbandoned<CommitOutcome>(
    writers,
    (plan, result) => {
      const request = new ClientCommit(group.retry, [...items, ...expansion.items], plan, result);
      onRequest?.(request, result.promise);
      return request;
    },
    expansion.latestWallMs,
  );
  if (outcome?.kind === 'committed') await expansion.confirm?.(outcome);
  return outcome;
}

/** Sends a transaction under one id, and passes the outcome to `sink`. */
class ClientCommit extends ClientOperation<CommitOutcome> {
  /** The items in the order of the request, which is also the order of the response. */
  readonly #sentItems: readonly TransactionItem[];

  /** Throws INVALID_ARGUMENT if the items exceed the limits. */
  constructor(
    { connection, startedWallMs }: RetryContext,
    private readonly items: readonly TransactionItem[],
    plan: RequestPlan,
    sink: ResultSink<CommitOutcome>,
  ) {
    const problem = checkItems(items, startedWallMs, connection.limits);
    if (problem !== undefined) throw problem;
    // Put the items that write first. To query the outcome later (`kv.outcome`), the caller needs
    // write permission on the first key.
    const sentItems = [
      ...items.filter(({ write }) => write),
      ...items.filter(({ write }) => !write),
    ];
    const { key } = sentItems[0] as TransactionItem;
    const id = connection.stamp();
    super(connection, 'commit', key, plan, sink);
    this.#sentItems = sentItems;
    // A commit is sent like a put: its id is the version, and its items are the record's value.
    this.version = id;
    const ttlMs = Math.min(...items.map(({ write }) => asPut(write)?.ttlMs ?? Infinity));
    // Expiry is counted from the id's timestamp, so an old id would make values expire early.
    // `withLagLimit` tells the nodes to reject such an id.
    this.options = withLagLimit(plan, ttlMs);
    this.record = encodeTransaction(id, { startedWallMs, items: sentItems });
  }

  protected override succeed(response: NodeResponse): void {
    this.done(this.#decodeOutcome(response));
  }

  protected override fail(error: KvError): void {
    const isUnfinalized = error.outcome === 'none' && error.code === 'NOT_SUPPORTED';
    // The 0 is the index within a batch. A commit is always a single request.
    this.sink.onFailure(0, isUnfinalized ? adviseFinalizing(error) : error);
  }

  /** Decodes the response, and advances the connection's clock past every record in it. */
  #decodeOutcome(response: NodeResponse): CommitOutcome {
    // The result `never` means that this id has not taken effect and never will.
    if (response.result === RESULT_CODES.never) return { kind: 'aborted' };
    const { items, requestId } = this;
    // The response has a version only if the transaction committed. Its `record` packs a list of
    // records, one for each sent item.
    const version = response.version && readVersion(response.version, 0);
    const records = decodeFound(response.record).map((record) => record && decodeRecord(record));
    for (const record of records) if (record) this.connection.observe(record.version);

    const recordsByItem = items.map((item) => records[this.#sentItems.indexOf(item)]);
    if (version) return { kind: 'committed', requestId, version, reads: recordsByItem };
    // After a failed check, the node returns the record of that key only. An absent key has a
    // tombstone as its record, so exactly one entry is set.
    const failedIndex = recordsByItem.findIndex((record) => record !== undefined);
    return {
      kind: 'check-failed',
      requestId,
      item: items[failedIndex] as TransactionItem,
      found: recordsByItem[failedIndex],
    };
  }
}

function adviseFinalizing(cause: KvError): KvError {
  const advice = 'Upgrade all nodes, then run kvctl cluster finalize.';
  return new KvError('NOT_SUPPORTED', cause.message, { advice, cause });
}
