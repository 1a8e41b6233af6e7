// Encodes the result of an update whose reads differ from the stored JSON. It keeps the stored text
// of untouched top-level fields, and refuses whatever else would lose or distort stored data.

import { jsonFormatOf, tryOrUndefined, type Codec } from '../../api/codecs/codec.js';
import {
  findDifference,
  flatten,
  listUnread,
  parseJsonTree,
  type JsonNode,
} from '../../api/codecs/json-tree.js';
import { checkLossless, formatPath } from '../../api/codecs/lossy-json.js';
import { encodeValue } from '../../api/entry.js';
import { fieldOf, isJsonContainer, readBack, toComparable, type JsonRead } from './json-read.js';
import { refuseLoss, refuseMisread, refuseRounded } from './refusals.js';

export interface Update {
  readonly codec: Codec<unknown>;
  readonly key: Uint8Array;
  readonly result: unknown;
  /** Undefined if the key's value is absent, unread or not JSON. */
  readonly read: JsonRead | undefined;
  /** Whether `result` is the object that was read, or a spread copy of it. */
  readonly isOriginal: boolean;
  /** Whether `result` is known to come from another read. */
  readonly isForeign: boolean;
  /**
   * Whether the codec would convert again any value that the callback has read. It cannot tell
   * such a value from new input, so the result must then read back without any conversion.
   */
  readonly isOneWay: boolean;
  /** The numbers that any read of the callback has rounded, as JavaScript prints them. */
  readonly rounded: ReadonlySet<string>;
}

export function encodeResult(update: Update): Uint8Array {
  const { codec, key, result, read, isOriginal } = update;
  const intended = parseIntended(update);
  const canMerge = [read?.stored, read?.seen, intended].every((one) => one?.kind === 'object');
  // A new value in place of a string or a number leaves nothing behind.
  const loss = read?.stored.kind === 'leaf' ? undefined : read?.lost[0];
  if (loss && !(isOriginal && canMerge))
    throw refuseLoss(key, loss, isOriginal ? 'changes value' : 'replaces the object that it read');
  if (intended && read && canMerge) return Buffer.from(mergeFields(update, read, intended));
  const bytes = Buffer.from(encodeValue(codec, result));
  if (intended) checkNotRounded(update, [intended]);
  if (intended && update.isOneWay) checkReadsAs(update, bytes.toString(), intended);
  return bytes;
}

/** Returns what a get must read after the update, or undefined if the codec does not write JSON. */
function parseIntended({ codec, result, read, isOneWay }: Update): JsonNode | undefined {
  const isCustom = !jsonFormatOf(codec);
  if (isOneWay && !isCustom) return parseJsonTree(toComparable(codec, result));
  const bytes = Buffer.from(encodeValue(codec, result));
  if (isCustom && !isJsonContainer(bytes)) return undefined;
  // Unlike a schema, a custom codec computes fields only when it decodes.
  const mayCompute = isCustom && !isOneWay && read?.isExact === false;
  return mayCompute ? readBack(codec, bytes.toString()) : parseJsonTree(bytes.toString());
}

/** Returns the JSON of `intended`, with the stored text of the untouched top-level fields. */
function mergeFields(update: Update, read: JsonRead, intended: JsonNode): string {
  const { codec, key, result, isOneWay } = update;
  const { children: stored } = read.stored;
  const kept = new Map([...stored].filter(([, field]) => keepsText(update, read, field, intended)));
  for (const loss of read.lost) {
    const name = fieldOf(loss[0]);
    if (!kept.has(name) && stored.get(name)?.kind !== 'leaf')
      throw refuseLoss(key, loss, `changes ${formatPath([name])}`);
  }
  if (read.lost.length > 0 && jsonFormatOf(codec)) checkNotUndone(update, read, intended);
  const written = [...intended.children.values()].filter(({ step }) => !kept.has(step));
  checkNotRounded(update, written);
  const join = (skipped: readonly JsonNode[]): string => {
    const fields = new Map([...intended.children, ...kept]);
    for (const { step } of skipped) fields.delete(step);
    // `intended` has then bypassed `encode`, which refuses what JSON cannot hold.
    if (isOneWay && jsonFormatOf(codec))
      for (const [name, field] of Object.entries(result as object))
        if (!kept.has(name) && !skipped.some(({ step }) => step === name))
          checkLossless(field, [name]);
    const texts = Array.from(fields, ([name, { text }]) => `${JSON.stringify(name)}:${text}`);
    const text = `{${texts.join()}}`;
    if (isOneWay || !read.isExact) checkReadsAs(update, text, intended);
    return text;
  };
  if (!isOneWay) return join([]);
  // A one-way codec may return fields that it does not accept, such as renamed ones. Leave those
  // out, unless the next read would then differ, as with a generated default.
  const derived = written.filter(
    (field) =>
      !stored.has(field.step) && !findDifference(field, read.seen.children.get(field.step)),
  );
  return tryOrUndefined(() => join(derived)) ?? join([]);
}

/** Whether a stored top-level field is untouched, and so keeps its text. */
function keepsText(update: Update, read: JsonRead, field: JsonNode, intended: JsonNode): boolean {
  const name = field.step;
  const seen = read.seen.children.get(name);
  if (findDifference(seen, intended.children.get(name))) return false;
  if (read.inexactFields.has(name))
    return update.isOriginal && read.hasSameObjects(update.result, name);
  // Keep its notation, such as `1.0`, unless the schema has filled in a default.
  return !update.isForeign && listUnread(seen as JsonNode, field).length === 0;
}

/**
 * Throws if the schema undoes a change to a field that it has converted or filled in. A one-way
 * schema escapes `isOneWay` if the stored value happens to be its fallback or default.
 */
function checkNotUndone({ codec, key, result }: Update, read: JsonRead, intended: JsonNode): void {
  for (const [name, given] of parseJsonTree(toComparable(codec, result)).children) {
    const [stored, seen] = [read.stored, read.seen].map(({ children }) => children.get(name));
    if (seen?.kind !== 'leaf' || !findDifference(stored, seen)) continue;
    const isChanged = findDifference(given, seen) && findDifference(given, stored);
    if (isChanged && !findDifference(seen, intended.children.get(name)))
      throw refuseMisread(key, given);
  }
}

function checkReadsAs({ codec, key }: Update, text: string, intended: JsonNode): void {
  const misread = findDifference(intended, readBack(codec, text));
  if (misread) throw refuseMisread(key, misread);
}

function checkNotRounded({ key, rounded }: Update, written: readonly JsonNode[]): void {
  if (rounded.size === 0) return;
  // `String(id)` has lost the same digits.
  const node = written.flatMap(flatten).find(({ text }) => rounded.has(text.replaceAll('"', '')));
  if (node) throw refuseRounded(key, node);
}
