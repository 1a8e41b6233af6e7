// Runs the synchronous callback of `kv.atomic` or of a saga's `tx.update`.
//
// A `ValueEditor` decodes and encodes the values, and keeps what decoding would lose, such as
// hidden fields. For that, it marks objects with *trackers*, which the application must not get.

import type { ItemWrite } from '../../../core/transactions/transaction.js';
import { isObject } from '../../api/checks.js';
import { jsonFormatOf } from '../../api/codecs/codec.js';
import type { Lifetime } from '../../api/types/transactions.js';
import { decodeCopy } from './custom-codec.js';
import { tryOrUndefined } from './json-tree.js';
import type { EditorSettings, Encoded, OriginalValue, StoredValue } from './value-editor.js';
import { ValueEditor } from './value-editor.js';

export interface UpdateOptions extends Lifetime {
  readonly keepTtl?: boolean | undefined;
  /** Whether returning an equal copy of the value removes the expiry, as a changed value does. */
  readonly copyRemovesExpiry?: boolean;
}

export interface AppliedUpdate<V> {
  readonly values: (V | undefined)[];
  /** Undefined for a key that needs no write. */
  readonly writes: (ItemWrite | undefined)[];
}

/** `update` returns one value for each of `current`, or undefined to delete that key. */
export function applyUpdate<V>(
  connection: EditorSettings,
  current: readonly StoredValue<V>[],
  update: (values: (V | undefined)[]) => (V | undefined)[],
  options: UpdateOptions,
): AppliedUpdate<V> {
  const editor = new ValueEditor(connection);
  try {
    const originals = current.map((one) => editor.read(one));
    const values = update(originals.map(({ value }) => value));
    const puts = originals.map((original, index) => {
      const next = values[index];
      if (next !== undefined) return editor.put(original, next);
      editor.delete(original.key);
      return undefined;
    });
    const encoded = puts.map((encode) => encode?.());
    const writes = originals.map((one, at) => toWrite(one, values[at], encoded[at], options));
    editor.checkHiddenFields();
    const returned = editor.removeTrackers(values);
    return { values: originals.map((one, at) => toResult(one, returned[at], encoded[at])), writes };
  } catch (error) {
    throw editor.removeTrackers(error);
  }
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
function toWrite<V>(
  { stored, value }: OriginalValue<V>,
  next: V | undefined,
  encoded: Encoded | undefined,
  options: UpdateOptions,
): ItemWrite | undefined {
  if (encoded === undefined) return stored && { kind: 'delete' };
  const isSame = stored !== undefined && Buffer.compare(encoded.bytes, stored.value) === 0;
  const removesExpiry = options.copyRemovesExpiry && !Object.is(next, value) && isExpiring(stored);
  const isUntouched = (isSame || encoded.isUntouched) && !removesExpiry && !isExpiring(options);
  // The expiry stays if the callback changed nothing and asked for no other, or with `keepTtl`.
  const keepsExpiry = isUntouched || (options.keepTtl && isExpiring(stored));
  if (isSame && keepsExpiry) return undefined;
  const { ttlMs, expiresAtMs } = keepsExpiry && stored ? stored : options;
  return { kind: 'put', value: encoded.bytes, ttlMs, expiresAtMs };
}

/** Whether `lifetime` has an expiry, in either form. */
export function isExpiring(lifetime: Lifetime | undefined): boolean {
  return (lifetime?.expiresAtMs ?? lifetime?.ttlMs) !== undefined;
}
