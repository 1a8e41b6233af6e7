// Connects queues and streams to transactions. `tx.add(queue, …)` and `tx.append(stream, …)` become
// *inserts*, which the queue or stream expands into checks and writes of its own keys at commit
// time.

import { invalidArgument, type KvError } from '../../core/errors.js';
import type { Version } from '../../core/records/version.js';
import type { TransactionItem } from '../../core/transactions/transaction.js';
import { typeOf } from '../api/codecs/codec.js';
import type { TransactionOptions } from '../api/types/transactions.js';
import type { Connection } from '../connection/connection.js';
import type { View } from '../keys/view.js';
import type { RetryContext } from './coalescing/retry-context.js';

/**
 * A queue job or a stream append inside a transaction. Its keys depend on stored data, such as the
 * length of the stream, so its items are computed again for each attempt.
 */
export interface PatternInsert {
  readonly connection: Connection;
  /**
   * Identifies what this insert competes for, such as a stream. The transaction also waits in the
   * key queue of this name.
   */
  readonly conflictsOn: string | undefined;
  /** The most keys that it adds to a commit. */
  readonly keyCount: number;
  /** The length that the application expects the stream to have. */
  readonly expected?: number | undefined;
  /**
   * Computes the checks and writes for `inserts`, which are this insert and all later inserts of
   * the commit that have the same `conflictsOn`.
   */
  expand(inserts: readonly this[], options: TransactionOptions): Promise<Expansion>;
}

/**
 * The checks and writes that inserts add to one attempt at a commit. If one of these checks fails,
 * the inserts must be expanded again.
 */
export interface Expansion {
  readonly items: readonly TransactionItem[];
  /** Set if the commit must not be sent, because a stream does not have the expected length. */
  readonly conflict?: LengthConflict | undefined;
  /**
   * Set together with `conflict`. Tests an insert of another waiting transaction against the stream
   * length that was just read, so that it can fail without a read of its own.
   */
  readonly rejectIfStale?: ((insert: PatternInsert) => LengthConflict | undefined) | undefined;
  /** The latest timestamp that the commit may have. */
  readonly latestWallMs?: number | undefined;
  /** Called after the commit. If it rejects, the commit must not be acknowledged. */
  confirm?(written: { readonly version: Version; readonly requestId: string }): Promise<unknown>;
}

export interface LengthConflict {
  readonly insert: PatternInsert;
  /** The key at which the stream ends. */
  readonly key: Uint8Array;
  readonly error: KvError;
}

/** The key of the method with which a queue or a stream creates a {@link PatternInsert}. */
export const INSERT = Symbol.for('quorate.insert');

interface Insertable {
  [INSERT](content: never, options: never): PatternInsert;
}

/**
 * Creates an insert of `content` (job data or events) into `target`. Throws unless `target` is a
 * queue or stream, as `kind` says, on the same connection as `view`.
 */
export function createInsert<V>(
  view: View<V>,
  kind: 'queue' | 'stream',
  target: object,
  content: unknown,
  options: object,
): PatternInsert {
  // Both have the `INSERT` method, but only a queue has `add` and only a stream has `append`.
  if (!(INSERT in Object(target) && (kind === 'queue' ? 'add' : 'append') in target))
    throw invalidArgument(kind, `must be what kv.${kind}(name) returns, got ${typeOf(target)}`);
  const insert = (target as Insertable)[INSERT](content as never, options as never);
  if (insert.connection === view.connection) return insert;
  throw invalidArgument(kind, 'belongs to another connection');
}

/** Returns the names of the key queues in which a transaction waits. */
export function listQueueNames(
  connection: Connection,
  keyNames: readonly string[],
  inserts: readonly PatternInsert[],
): string[] {
  const names = [...keyNames];
  for (const { conflictsOn } of inserts) if (conflictsOn !== undefined) names.push(conflictsOn);
  // Every call needs a queue, so one without keys gets a private one.
  if (names.length === 0) names.push(connection.randomId());
  return names;
}

/** Expands the inserts of one commit. Their reads run in parallel. */
export async function expandInserts(
  retry: RetryContext,
  inserts: readonly PatternInsert[],
): Promise<Expansion> {
  if (inserts.length === 0) return { items: [] };
  // By `conflictsOn`. An insert without one gets a group of its own, under a unique number.
  const groups = new Map<unknown, [PatternInsert, ...PatternInsert[]]>();
  for (const insert of inserts) {
    const group = groups.get(insert.conflictsOn);
    if (group) group.push(insert);
    else groups.set(insert.conflictsOn ?? groups.size, [insert]);
  }
  const { timeoutMs, signal } = retry.nextPlan();
  const parts = await Promise.all(
    Array.from(groups.values(), (group) => group[0].expand(group, { timeoutMs, signal })),
  );
  const conflicting = parts.find(({ conflict }) => conflict);
  if (conflicting) return conflicting;
  const limits = parts.flatMap(({ latestWallMs }) => latestWallMs ?? []);
  return {
    items: parts.flatMap(({ items }) => items),
    latestWallMs: limits.length === 0 ? undefined : Math.min(...limits),
    confirm: (written) => Promise.all(parts.map(async (part) => part.confirm?.(written))),
  };
}
