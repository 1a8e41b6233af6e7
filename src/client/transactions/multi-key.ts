// Implements `kv.snapshot`, and `kv.atomic` on several keys.

import { invalidArgument } from '../../core/errors.js';
import { checkKeyCount, type ItemWrite } from '../../core/transactions/transaction.js';
import { checkSynchronous } from '../api/codecs/codec.js';
import type { Entry, Key } from '../api/types/options.js';
import { checkArray, withErrorPath, checkFlag, checkFunction } from '../api/checks.js';
import { DEADLINE_OPTIONS } from '../keys/single-key.js';
import type { View } from '../keys/view.js';
import { decodeEntry } from './arguments.js';
import { updateKeys, type KeyValues } from './callback/update-keys.js';
import { runLinearizable } from './coalescing/retry-context.js';
import { applyUpdate, parseUpdateOptions } from './updates/apply-update.js';
import { enqueueAndRecover } from './lost-response.js';
import { readSnapshot } from './reads.js';
import type {
  AtomicTogetherOptions,
  KeyIn,
  TransactionOptions,
  UpdatedTogether,
} from '../api/types/transactions.js';
import { checkOptions, listOptions } from '../api/unknown-options.js';
import { toLatin1 } from '../../core/bytes.js';

const ATOMIC_TOGETHER_OPTIONS = listOptions<AtomicTogetherOptions>()([
  'timeoutMs',
  'signal',
  'ttlMs',
  'keepTtl',
  'shareCommit',
]);

export async function readTogether<V>(
  view: View<V>,
  keys: readonly Key[],
  options: TransactionOptions,
): Promise<(Entry<V> | undefined)[]> {
  const stored = toStoredKeys(keys, (key) => view.storedKey(key));
  checkOptions('snapshot', DEADLINE_OPTIONS, options);
  const records = await runLinearizable(view, options, (retry) => readSnapshot(retry, stored));
  return stored.map((key, index) => decodeEntry(view, key, records[index]));
}

export async function updateTogether<V>(
  view: View<V>,
  keys: readonly (Key | KeyIn<unknown>)[],
  update: (current: unknown[]) => readonly unknown[],
  options: AtomicTogetherOptions,
): Promise<UpdatedTogether<unknown>> {
  // The view of each key, whose namespace and codec apply to it.
  const owners: View<unknown>[] = [];
  const stored = toStoredKeys(keys, (keyOrPair) => {
    const [owner, key] = resolveKey(view, keyOrPair);
    owners.push(owner);
    return owner.storedKey(key);
  });
  const ownerAt = (index: number) => owners[index] as View<unknown>;
  checkFunction('update', update);
  checkOptions('atomic', ATOMIC_TOGETHER_OPTIONS, options);
  const { ttlMs, keepTtl, shareCommit = false } = options;
  checkFlag('shareCommit', shareCommit);
  const editOptions = parseUpdateOptions({ ttlMs, keepTtl });
  let values: unknown[] = [];
  // This may run several times. `values` ends up holding the result of the last run.
  const change = (current: KeyValues): (ItemWrite | undefined)[] => {
    const applied = applyUpdate(
      view.connection,
      stored.map((key, at) => ({ codec: ownerAt(at).codec, key, stored: current[at] })),
      (old) => checkUpdateResult(update(old), stored.length),
      editOptions,
    );
    values = applied.values;
    return applied.writes;
  };
  const { version, versions } = await runLinearizable(view, options, (retry) =>
    updateKeys(retry, { keys: stored, change, needsOneVersion: !shareCommit }, enqueueAndRecover),
  );
  return { values, version, versions, changed: version !== undefined };
}

/** Resolves a bare key or a `[kv, key]` pair to the key and the view that it belongs to. */
function resolveKey<V>(
  view: View<V>,
  keyOrPair: Key | KeyIn<unknown>,
): readonly [View<unknown>, Key] {
  if (!Array.isArray(keyOrPair)) return [view, keyOrPair as Key];
  if (keyOrPair.length !== 2)
    throw invalidArgument('key', 'must be a key, or a pair of a Kv and a key');
  const [kv, key] = keyOrPair as unknown as KeyIn<unknown>;
  return [view.sibling(kv), key];
}

/** Converts `keys` to stored keys. Throws if their number is invalid or there are duplicates. */
function toStoredKeys<K>(keys: readonly K[], toStored: (key: K) => Uint8Array): Uint8Array[] {
  checkArray('keys', keys);
  const problem = checkKeyCount(keys.length);
  if (problem !== undefined) throw problem;
  const stored = Array.from(keys, (key: K, index) =>
    withErrorPath(`keys[${index}]`, () => toStored(key)),
  );
  const names = stored.map((key) => toLatin1(key));
  const duplicateIndex = names.findIndex((name, index) => names.indexOf(name) < index);
  if (duplicateIndex < 0) return stored;
  throw invalidArgument(
    'keys',
    `must all be different, but keys[${duplicateIndex}] repeats an earlier one`,
  );
}

/** Checks that `update` returned one value per key. */
function checkUpdateResult<V>(values: readonly V[], count: number): V[] {
  checkSynchronous(values);
  if (Array.isArray(values) && values.length === count) return [...(values as V[])];
  throw invalidArgument('update', `must return an array of ${count} values, one for each key`);
}
