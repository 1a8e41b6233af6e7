import { KvError } from '../../core/errors.js';
import { ANSWERED } from '../../core/paxos/dedup-table.js';
import { decodeRecord, type RecordFields } from '../../core/records/record.js';
import { readVersion, type Version } from '../../core/records/version.js';
import {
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
import type { RetryContext } from '../key-queues/retry-context.js';
import type { TransactionOptions } from './transaction-types.js';

/**
 * A job or an append in a transaction. Its keys depend on what the store holds, such as the length
 * of a stream. So they are worked out anew for each attempt to commit.
 */
export interface Insert {
  readonly connection: Connection;
  /** Inserts with the same name would make each other fail, so they run one after the other. */
  readonly conflictsOn: string | undefined;
  /** The user has asked for its check. If that fails, the transaction does, and is not retried. */
  readonly isConditional: boolean;
  /** `earlier` is the rest of the transaction, which may use the same queue or stream. */
  parts(earlier: readonly Part[], options: TransactionOptions): Promise<Part[]>;
}

export interface Committed {
  /** Undefined if a check has failed. */
  readonly version: Version | undefined;
  readonly requestId: string;
  /** By part: what has failed its check, or what was read. Reads are not answered to a retry. */
  readonly found: readonly (RecordFields | undefined)[];
  /** A part whose check has failed, and the record of its key. */
  readonly failed: { readonly part: Part; readonly found: RecordFields | undefined } | undefined;
}

/** Commits. If another transaction aborts this one, it begins anew, with another id and the same age. */
export async function commitParts(retry: RetryContext, parts: readonly Part[]): Promise<Committed> {
  for (;;) {
    const result = new PromisedResult<Committed | undefined>();
    retry.connection.start(new Commit(retry, parts, retry.next(), result));
    const committed = await result.promise;
    if (committed !== undefined) return committed;
    await retry.backOff();
  }
}

/** A transaction under one id. It is retried as a write is. The result is undefined if it was aborted. */
export class Commit extends ClientOperation<Committed | undefined> {
  readonly #sent: readonly Part[];

  /** Throws INVALID_ARGUMENT if the parts are beyond the limits. */
  constructor(
    { connection, sinceMs }: RetryContext,
    private readonly parts: readonly Part[],
    plan: Plan,
    outlet: Outlet<Committed | undefined>,
  ) {
    const bad = checkParts(parts, sinceMs, connection.limits);
    if (bad !== undefined) throw bad;
    // Asking for the outcome takes the right to write the first key, so a written one goes first.
    const sent = parts.toSorted((a, b) => Number(!a.write) - Number(!b.write));
    const { key } = sent[0] as Part;
    const id = connection.stamp();
    super(connection, 'commit', key, plan, outlet);
    this.#sent = sent;
    this.version = id;
    const ttlMs = Math.min(...parts.map(({ write }) => write?.ttlMs ?? Infinity));
    this.options = withLagLimit(plan, ttlMs);
    this.record = encodeTransaction(id, { sinceMs, parts: sent });
  }

  protected override succeed(answer: NodeAnswer): void {
    this.done(answer.result === ANSWERED.never ? undefined : this.#committed(answer));
  }

  #committed(answer: NodeAnswer): Committed {
    const parts = this.parts;
    const version = answer.version && readVersion(answer.version, 0);
    const records = decodeFound(answer.record).map((record) => record && decodeRecord(record));
    for (const seen of [version, ...records.map((fields) => fields?.version)])
      if (seen) this.connection.observe(seen);
    const found = parts.map((part) => records[this.#sent.indexOf(part)]);
    const at = found.findIndex((fields) => fields !== undefined);
    const failed = version ? undefined : { part: parts[at] as Part, found: found[at] };
    return { version, requestId: this.requestId, found, failed };
  }

  protected override fail(error: KvError): void {
    const isTooOld =
      error.outcome === 'none' &&
      (error.code === 'NOT_SUPPORTED' || error.message.startsWith('kind: '));
    this.outlet.failed(0, isTooOld ? tooOld(error) : error);
  }
}

/** Release 0.1.0 and a cluster that is not finalized refuse with one code. Only the text differs. */
function tooOld(cause: KvError): KvError {
  const advice = 'Upgrade all nodes, then run kvctl cluster finalize.';
  const message = cause.message.startsWith('kind: ')
    ? `${cause.node} runs a release without transactions`
    : cause.message;
  return new KvError('NOT_SUPPORTED', message, { advice, cause });
}
