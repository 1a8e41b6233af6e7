// Runs the synchronous callback of `kv.atomic` or of a saga's `tx.update`.

import { KvError } from '../../../core/errors.js';
import type { ItemWrite } from '../../../core/transactions/transaction.js';
import { checkFlag, isObject } from '../../api/checks.js';
import { jsonFormatOf, tryOrUndefined } from '../../api/codecs/codec.js';
import { isDelete } from '../../api/delete.js';
import { formatKey } from '../../api/entry.js';
import type { UpdateResult } from '../../api/types/linearizable.js';
import type { Lifetime } from '../../api/types/transactions.js';
import { parseLifetime } from '../../requests/request-plan.js';
import type { EditorSettings, Encoded, StoredValue } from './value-editor.js';
import { decodeCopy, ValueEditor } from './value-editor.js';
import { runUpdate } from '../../api/running-callback.js';

/** The lifetime applies unless `keepTtl` is set and the key has an expiry. */
export interface UpdateOptions extends Lifetime {
  readonly keepTtl: boolean;
}

/** Validates the application's options. An update keeps the expiry unless it asks for another. */
export function parseUpdateOptions(
  options: Lifetime & { readonly keepTtl?: boolean | undefined },
): UpdateOptions {
  const { ttlMs, expiresAtMs } = parseLifetime(options);
  const { keepTtl = !isExpiring(options) } = options;
  return { ttlMs, expiresAtMs, keepTtl: checkFlag('keepTtl', keepTtl) };
}

export interface AppliedUpdate<V> {
  readonly values: (V | undefined)[];
  /** Undefined for a key that needs no write. */
  readonly writes: (ItemWrite | undefined)[];
}

/** `update` returns one value for each of `current`. */
export function applyUpdate<V>(
  connection: EditorSettings,
  current: readonly StoredValue<V>[],
  update: (values: (V | undefined)[]) => readonly UpdateResult<V>[],
  options: UpdateOptions,
): AppliedUpdate<V> {
  const editor = new ValueEditor(connection);
  try {
    const originals = current.map((one) => editor.read(one));
    const results = runUpdate(
      update,
      originals.map(({ value }) => value),
    );
    const values = originals.map((original, index) => toNewValue(original, results[index]));
    const encoded = originals.map((original, index) => {
      const next = values[index];
      if (next !== undefined) return editor.put(original.codec, original.key, next, [original]);
      editor.delete(original.key);
      return undefined;
    });
    // A delete is sent even if the key is absent, to replace any write that the read has missed.
    const writes = originals.map((one, at) =>
      isDelete(results[at]) ? ({ kind: 'delete' } as const) : toWrite(one, encoded[at], options),
    );
    if (isExpiring(options)) checkNoBystanderExpires(originals, encoded);
    editor.checkMoves();
    const returned = editor.removeTrackers(values);
    return { values: originals.map((one, at) => toResult(one, returned[at], encoded[at])), writes };
  } catch (error) {
    throw editor.removeTrackers(error);
  }
}

/** Returns the value to store, or undefined if the key is to be absent. */
function toNewValue<V>({ key, stored }: StoredValue<V>, next: UpdateResult<V>): V | undefined {
  if (isDelete(next)) return undefined;
  if (next !== undefined || stored === undefined) return next;
  const problem = `returned undefined for the key ${formatKey(key)}, which exists; nothing was written`;
  throw new KvError('INVALID_ARGUMENT', `update: ${problem}`, {
    advice:
      "Return the value on every path. To delete the key, return DELETE, which 'quorate' exports.",
  });
}

/**
 * An update's lifetime applies to all its keys. Throws if that would end the life of a permanent
 * key that the callback has only read, while it changed others.
 */
function checkNoBystanderExpires(
  originals: readonly StoredValue[],
  encoded: readonly (Encoded | undefined)[],
): void {
  const unchanged = originals.filter(({ stored }, at) => {
    const next = encoded[at];
    return next ? next.isUntouched === true : stored === undefined;
  });
  const permanent = unchanged.find(({ stored }) => stored && !isExpiring(stored));
  if (permanent === undefined || unchanged.length === originals.length) return;
  const problem = `would also make the key ${formatKey(permanent.key)} expire, which the update only reads; nothing was written`;
  throw new KvError('INVALID_ARGUMENT', `ttlMs: ${problem}`, {
    advice: 'Use kv.transaction, in which each tx.put has its own ttlMs.',
  });
}

function isStored({ bytes }: Encoded, stored: StoredValue['stored']): boolean {
  return stored !== undefined && Buffer.compare(bytes, stored.value) === 0;
}

/**
 * Returns the value that a get will read after the write. Only a schema or a custom codec can make
 * that differ from `next`, so only then are the bytes decoded again.
 */
function toResult<V>(
  { codec, key }: StoredValue<V>,
  next: V | undefined,
  encoded?: Encoded,
): V | undefined {
  const format = jsonFormatOf(codec);
  // `format` is the schema of a JSON codec, true if it has no schema, or undefined for a custom
  // codec.
  const converts = format ? format !== true : isObject(next) && !ArrayBuffer.isView(next);
  if (!encoded || !converts) return next;
  // A custom codec may be unable to decode its own output, which is no error for a `put`, and so is
  // none here. The array distinguishes a decoded undefined from a failure.
  return (tryOrUndefined(() => [decodeCopy(codec, encoded.bytes, key)]) ?? [next])[0];
}

/**
 * Returns the write that stores `encoded`, or undefined if neither the value nor its expiry
 * changes.
 */
function toWrite(
  { stored }: StoredValue,
  encoded: Encoded | undefined,
  options: UpdateOptions,
): ItemWrite | undefined {
  if (encoded === undefined) return undefined;
  const keepsExpiry = isExpiring(stored) ? options.keepTtl : !isExpiring(options);
  if (keepsExpiry && isStored(encoded, stored)) return undefined;
  const { ttlMs, expiresAtMs } = keepsExpiry && stored ? stored : options;
  return { kind: 'put', value: encoded.bytes, ttlMs, expiresAtMs };
}

/** Whether an update reports a change. It does not for the delete of an absent key. */
export function changesKey(write: ItemWrite | undefined, before: object | undefined): boolean {
  return write !== undefined && (write.kind === 'put' || before !== undefined);
}

/** Whether `lifetime` has an expiry, in either form. */
export function isExpiring(lifetime: Lifetime | undefined): boolean {
  return (lifetime?.expiresAtMs ?? lifetime?.ttlMs) !== undefined;
}
