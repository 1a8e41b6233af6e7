// The request that commits a multi-key transaction, which all the SDK's transaction APIs send in
// the end. A transaction is a list of *items*, one per key. An item has a check, a write or both;
// with neither, it reads its key.

import { KvError } from '../../core/errors.js';
import { ANSWERED } from '../../core/paxos/dedup-table.js';
import { decodeRecord, type RecordFields } from '../../core/records/record.js';
import { readVersion, type Version } from '../../core/records/version.js';
import {
  asPut,
  checkParts,
  decodeFound,
  encodeTransaction,
  type Part,
} from '../../core/transactions/transaction.js';
import type { NodeAnswer } from '../../io/messages/link.js';
import { withLagLimit } from '../clocks/stamp-lag.js';
import { ClientOperation, type Outlet } from '../requests/operation.js';
import type { Plan } from '../requests/request-options.js';
import { PromisedResult } from '../requests/requests.js';
import type { Connection } from '../connection.js';
import type { RetryContext } from '../ordering/retry-context.js';
import type { TransactionOptions } from './transaction-types.js';

/**
 * A queue job or a stream append inside a transaction. Its keys depend on stored data, such as the
 * length of the stream, so its items are computed again for each attempt.
 */
export interface Insert {
  readonly connection: Connection;
  /**
   * Inserts with the same value here run one at a time, because they would fail each other's
   * checks.
   */
  readonly conflictsOn: string | undefined;
  /**
   * Whether the application requested its check. If so, a failure is reported instead of retried.
   */
  readonly isConditional: boolean;
  /**
   * Computes its items. `earlier` are the items before it, which may use the same queue or stream.
   */
  parts(earlier: readonly Part[], options: TransactionOptions): Promise<Part[]>;
}

interface Committed {
  readonly kind: 'committed';
  readonly requestId: string;
  readonly version: Version;
  /**
   * The record of each read-only item, in item order. The response to a retry contains no records.
   */
  readonly reads: readonly (RecordFields | undefined)[];
}

interface CheckFailed {
  readonly kind: 'check-failed';
  readonly requestId: string;
  /** The item whose check failed. */
  readonly part: Part;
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
export async function commitParts(
  retry: RetryContext,
  parts: readonly Part[],
): Promise<FinalOutcome> {
  for (;;) {
    const result = new PromisedResult<CommitOutcome>();
    retry.connection.start(new Commit(retry, parts, retry.next(), result));
    const outcome = await result.promise;
    if (outcome.kind !== 'aborted') return outcome;
    await retry.backOff();
  }
}

/** Sends a transaction under one id. As with any write, retries send the same bytes again. */
export class Commit extends ClientOperation<CommitOutcome> {
  /** The items in the order of the request, which is also the order of the response. */
  readonly #sent: readonly Part[];

  /** Throws INVALID_ARGUMENT if the items exceed the limits. */
  constructor(
    { connection, startedWallMs }: RetryContext,
    private readonly parts: readonly Part[],
    plan: Plan,
    outlet: Outlet<CommitOutcome>,
  ) {
    const bad = checkParts(parts, startedWallMs, connection.limits);
    if (bad !== undefined) throw bad;
    // Send written keys first, because `kv.outcome` requires write permission on the first key.
    const sent = parts.toSorted((a, b) => Number(!a.write) - Number(!b.write));
    const { key } = sent[0] as Part;
    const id = connection.stamp();
    super(connection, 'commit', key, plan, outlet);
    this.#sent = sent;
    this.version = id;
    const ttlMs = Math.min(...parts.map(({ write }) => asPut(write)?.ttlMs ?? Infinity));
    this.options = withLagLimit(plan, ttlMs);
    this.record = encodeTransaction(id, { startedWallMs, parts: sent });
  }

  protected override succeed(answer: NodeAnswer): void {
    this.done(this.#decodeOutcome(answer));
  }

  protected override fail(error: KvError): void {
    const needsUpgrade =
      error.outcome === 'none' && (error.code === 'NOT_SUPPORTED' || isUnknownCallKind(error));
    this.outlet.failed(0, needsUpgrade ? adviseUpgrade(error) : error);
  }

  /** Decodes the response, and advances the connection's clock past every version in it. */
  #decodeOutcome(answer: NodeAnswer): CommitOutcome {
    // The result `never` means that this id has not taken effect and never will.
    if (answer.result === ANSWERED.never) return { kind: 'aborted' };
    const { parts, requestId } = this;
    const version = answer.version && readVersion(answer.version, 0);
    const records = decodeFound(answer.record).map((record) => record && decodeRecord(record));
    if (version) this.connection.observe(version);
    for (const record of records) if (record) this.connection.observe(record.version);

    const byPart = parts.map((part) => records[this.#sent.indexOf(part)]);
    if (version) return { kind: 'committed', requestId, version, reads: byPart };
    // After a failed check, the node returns the record of that key only.
    const at = byPart.findIndex((record) => record !== undefined);
    return { kind: 'check-failed', requestId, part: parts[at] as Part, found: byPart[at] };
  }
}

/** Recognizes how release 0.1.0, which has no transactions, rejects a commit. */
function isUnknownCallKind(error: KvError): boolean {
  return error.message.startsWith('kind: ');
}

/** Builds the error for a node without transactions, or a cluster that has not finalized them. */
function adviseUpgrade(cause: KvError): KvError {
  const advice = 'Upgrade all nodes, then run kvctl cluster finalize.';
  const message = isUnknownCallKind(cause)
    ? `${cause.node} runs a release without transactions`
    : cause.message;
  return new KvError('NOT_SUPPORTED', message, { advice, cause });
}
