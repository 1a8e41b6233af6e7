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
  /** Set if a node can make the change instead. */
  readonly addition: Addition | undefined;
}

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
 * Read, update, compare-and-set. If that loses, the next attempt starts at once from the value in
 * the answer. The winner has to read before its next change, so the loser comes first, and no client
 * waits for long. A group of nothing but additions needs no read, and cannot lose.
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
          // An expiry that has passed since the look above is refused.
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

function draftOn(group: Group<KeyUpdate, Applied>, held: Read | undefined) {
  // A value that has expired since it was read has no expiry to keep. Other calls go by the read.
  const isExpired = hasExpired(held, group.retry.connection);
  const calls = isExpired ? group.calls.slice(0, 1) : group.calls;
  const found = isExpired && calls[0]?.task.keepTtl ? undefined : held;
  const name = group.first.names[0] as string;
  return { found, draft: new Draft(group, calls, new Map([[name, found]])) };
}

function hasExpired(held: ValueWithExpiry | undefined, connection: Connection): boolean {
  return held?.expiresAtMs !== undefined && held.expiresAtMs <= connection.stamp().wallMs;
}
