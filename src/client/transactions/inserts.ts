// Connects queues and streams to transactions. `tx.add(queue, …)` and `tx.append(stream, …)` become
// *inserts*, which the queue or stream expands into checks and writes of its own keys at commit
// time.

import { invalidArgument } from '../../core/errors.js';
import type { TransactionItem } from '../../core/transactions/transaction.js';
import { typeOf } from '../api/codecs/codec.js';
import type { Connection } from '../connection/connection.js';
import type { View } from '../keys/view.js';
import type { PatternInsert } from './commit.js';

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

export function findItem(
  key: Uint8Array,
  items: readonly TransactionItem[],
): TransactionItem | undefined {
  return items.find((item) => Buffer.compare(item.key, key) === 0);
}
