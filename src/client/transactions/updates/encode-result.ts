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
import { fieldOf, isJsonContainer, readBack, show, type JsonRead } from './json-read.js';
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
  /** The integers that any read of the callback has rounded, as JavaScript prints them. */
  readonly rounded: ReadonlySet<string>;
}

export function encodeResult(update: Update): Uint8Array {
  const { codec, key, result, read, isOriginal } = update;
  const intended = intend(update);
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
function intend({ codec, result, read, isOneWay }: Update): JsonNode | undefined {
  const isCustom = !jsonFormatOf(codec);
  if (isOneWay && !isCustom) return parseJsonTree(show(codec, result));
  const bytes = Buffer.from(encodeValue(codec, result));
  if (isCustom && !isJsonContainer(bytes)) return undefined;
  // Unlike a schema, a custom codec computes fields only when it decodes.
  const mayCompute = isCustom && !isOneWay && read?.isExact === false;
  return mayCompute ? readBack(codec, bytes.toString()) : parseJsonTree(bytes.toString());
}

function mergeFields(update: Update, read: JsonRead, intended: JsonNode): string {
  const { codec, key, result, isOneWay } = update;
  const { children: stored } = read.stored;
  const kept = new Map([...stored].filter(([, field]) => keepsText(update, read, field, intended)));
  for (const loss of read.lost) {
    const name = fieldOf(loss[0]);
    if (!kept.has(name) && stored.get(name)?.kind !== 'leaf')
      throw refuseLoss(key, loss, `changes ${formatPath([name])}`);
  }
  const written = [...intended.children.values()].filter(({ step }) => !kept.has(step));
  checkNotRounded(update, written);
  const join = (skipped: readonly JsonNode[]): string => {
    const fields = new Map([...intended.children, ...kept]);
    for (const { step } of skipped) fields.delete(step);
    // In this case, the codec has not checked the result.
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
  // Such a codec may derive a field that it does not accept. Store one only if it would change.
  const derived = written.filter(
    (field) =>
      !stored.has(field.step) && !findDifference(field, read.seen.children.get(field.step)),
  );
  return tryOrUndefined(() => join(derived)) ?? join([]);
}

function keepsText(update: Update, read: JsonRead, field: JsonNode, intended: JsonNode): boolean {
  const name = field.step;
  const seen = read.seen.children.get(name);
  if (findDifference(seen, intended.children.get(name))) return false;
  if (read.inexactFields.has(name))
    return update.isOriginal && read.hasSameObjects(update.result, name);
  // Keep its notation, such as `1.0`, unless the schema has filled in a default.
  return !update.isForeign && listUnread(seen as JsonNode, field).length === 0;
}

function checkReadsAs({ codec, key }: Update, text: string, intended: JsonNode): void {
  const misread = findDifference(intended, readBack(codec, text));
  if (misread) throw refuseMisread(key, misread);
}

function checkNotRounded({ key, rounded }: Update, written: readonly JsonNode[]): void {
  const node = rounded.size > 0 && written.flatMap(flatten).find(({ text }) => rounded.has(text));
  if (node) throw refuseRounded(key, node);
}
