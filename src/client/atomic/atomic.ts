// Implements `kv.atomic` on a single key, and `counter.add`: a read-modify-write by
// compare-and-set. A connection queues its calls per key and runs them in groups. The callbacks of
// a group are applied in order to an in-memory draft, and the result is stored with one write.

import { latin1Of } from '../../core/bytes.js';
import { KvError } from '../../core/errors.js';
import {
  asPut,
  type PartWrite,
  type ValueWithExpiry,
} from '../../core/transactions/transaction.js';
import { checkSynchronous } from '../codec.js';
import type { AtomicOptions, Updated } from '../linearizable.js';
import type { KeyspaceParts } from '../sessions/session-kv.js';
import { checkFlag, checkFunction, type Plan } from '../requests/request-options.js';
import type { Connection } from '../connection.js';
import { presentIn, readOf, readRecord } from '../transactions/multi-key.js';
import { Draft, type Applied, type Held, type Read, type Update } from '../ordering/draft.js';
import type { Group, BatchStrategy } from '../ordering/group.js';
import { RetryContext } from '../ordering/retry-context.js';
import { enqueue } from '../ordering/key-queues.js';
import { ValueEditor } from '../updates/value-editor.js';
import { addOnNode, type Addition } from './addition.js';
import { swap } from './swap.js';

interface KeyUpdate extends Update {
  readonly key: Uint8Array;
  readonly keepTtl: boolean;
  /**
   * Set if the update is a counter addition, which a node can perform without a compare-and-set.
   */
  readonly addition: Addition | undefined;
}

/**
 * Queues `update` for the key, and resolves once its result is stored. `update` runs again after a
 * conflict.
 */
export async function updateAtomically<V>(
  { connection, codec }: KeyspaceParts<V>,
  key: Uint8Array,
  update: (current: V | undefined) => V | undefined,
  { keepTtl = false }: AtomicOptions,
  plan: Plan,
  addition?: Addition,
): Promise<Updated<V>> {
  checkFunction('update', update);
  checkFlag('keepTtl', keepTtl);
  const options = { ttlMs: plan.ttlMs, keepTtl, copyRemovesExpiry: true };
  let value: V | undefined;
  const change = ([held]: Held): (PartWrite | undefined)[] => {
    const editor = new ValueEditor(connection);
    const original = editor.read(codec, key, held);
    value = checkSynchronous(update(original.value));
    return [editor.write(original, value, options)];
  };
  const names = [latin1Of(key)];
  const task = { key, names, keepTtl, change, addition };
  const retry = new RetryContext(connection, plan);
  const { version, versions } = await enqueue(retry, names, SWAPS, task);
  return { value, version: versions[0], changed: version !== undefined };
}

/**
 * Runs a group of calls: reads the key, applies their updates, and sends a compare-and-set. After a
 * conflict, it retries immediately with the value in the response. The client that won must read
 * before its next update, so the retry gets ahead of it and no client starves. A group that
 * contains only additions needs no read and cannot conflict.
 */
const SWAPS: BatchStrategy<KeyUpdate, Applied> = {
  startBatch: () => () => true,
  async run(group) {
    const { connection } = group.retry;
    const { key, names } = group.first.task;
    const name = names[0] as string;
    if (await addOnNode(group, key)) return;
    let held = readOf(presentIn(await readRecord(connection, key, group.retry.next())));
    while (group.open > 0) {
      const { found, draft } = await Draft.inTime(connection, () => draftOn(group, held));
      const write = draft.writeOf(name);
      if (write === undefined) return;
      const result = await swap(group, draft.writers, key, found?.version, write).catch(
        (error: unknown) => {
          // The node rejects a write whose expiry has passed since the draft was built. Retry, as
          // after a conflict.
          const isRefused =
            error instanceof KvError &&
            error.code === 'INVALID_ARGUMENT' &&
            error.outcome === 'none';
          if (isRefused && hasExpired(asPut(write), connection)) return group.lost();
          throw error;
        },
      );
      if (result?.swapped) return draft.stored(result.version);
      if (result) held = result.found;
    }
  },
};

/** Applies the group's updates to `current`. Also returns the record that they were applied to. */
function draftOn(group: Group<KeyUpdate, Applied>, held: Read | undefined) {
  // A value that has expired since it was read has no TTL to keep, so a call with `keepTtl` treats
  // it as absent. Other calls use the value as it was read. Only the first call runs in this case.
  const isExpired = hasExpired(held, group.retry.connection);
  const calls = isExpired ? group.calls.slice(0, 1) : group.calls;
  const found = isExpired && calls[0]?.task.keepTtl ? undefined : held;
  const name = group.first.names[0] as string;
  return { found, draft: new Draft(group, calls, new Map([[name, found]])) };
}

function hasExpired(held: ValueWithExpiry | undefined, connection: Connection): boolean {
  return held?.expiresAtMs !== undefined && held.expiresAtMs <= connection.stamp().wallMs;
}
