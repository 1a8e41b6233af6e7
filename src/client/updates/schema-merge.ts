// Decides what JSON text a read-modify-write stores when the codec has a schema. A schema is an
// arbitrary function that may convert, rename, sort or hide fields when a value is read.
//
// The update callback receives `origin.read`, which was decoded from `origin.stored`, and returns
// `next`. There are two candidates for the new text:
//
// - The *merge* (json-merge.ts) applies the callback's changes to the stored text. It keeps hidden
//   fields, but can be wrong if the schema has renamed or reordered something.
// - A *plain write* simply encodes `next`. It loses the hidden fields.
//
// `mergeForSchema` tests the merge by decoding it. If the merge is wrong, `buildFromPlainWrite`
// starts from the plain write, and rescues as many stored fields as it can.

import type { JsonPath } from '../lossy-json.js';
import {
  cannotPreserveError,
  invalidValueError,
  JsonMerge,
  type LocatedNode,
} from './json-merge.js';
import {
  collectFieldTexts,
  findConvertedPath,
  findHiddenPath,
  type ExactDigits,
  type JsonOrigin,
  type OriginIndex,
} from './json-origins.js';
import {
  childAt,
  childrenOf,
  isSameJson,
  formatObject,
  parseJsonTree,
  type JsonNode,
} from './json-tree.js';

/** What a merge needs to know about the codec and the values that a callback has read with it. */
export interface MergeContext {
  /** Finds the stored form of an object that the callback has moved or copied. */
  readonly index: OriginIndex;
  /** The stored digits of the integers that `JSON.parse` has rounded. */
  readonly digits: ExactDigits;
  /** All the values that the callback has read with this codec, as decoded and as stored. */
  readonly origins: readonly JsonOrigin[];
  /** Throws if the schema rejects the text. */
  readonly decode: (text: string) => JsonNode;
}

/**
 * The text to store, and two things to warn about: the path of a hidden field that the text loses,
 * and the leaves that JSON may not be able to represent.
 */
export type MergeResult = Pick<JsonMerge, 'text' | 'dropped' | 'specialLeaves'>;

/**
 * Returns the text to store. That is the merge if the schema decodes it to the intended value, and
 * otherwise a plain write that keeps as many stored fields as possible. Throws INVALID_ARGUMENT if
 * the change cannot be stored without altering other data.
 */
export function mergeForSchema(
  next: JsonNode,
  origin: JsonOrigin | undefined,
  context: MergeContext,
): MergeResult {
  const { index, digits, origins, decode } = context;
  const merge = new JsonMerge(next, origin, digits, index);
  const decodedMerge = tryOrUndefined(() => decode(merge.text));
  if (isSameJson(decodedMerge, next)) return merge;

  // The merge does not decode to `next`, but it may still be right. The test depends on whether the
  // schema is idempotent, meaning that it decodes its own output unchanged.
  const isIdempotent = origins.every(({ read }) =>
    isSameJson(
      tryOrUndefined(() => decode(read.text)),
      read,
    ),
  );
  const encodePlain = () => new JsonMerge(next, undefined, digits);
  if (isIdempotent) {
    // Decoding a plain write shows what readers must get. The merge must give them the same.
    const plain = encodePlain();
    const expected = decode(plain.text);
    if (matchesExceptDefaults(decodedMerge, expected, next, parseJsonTree(merge.text)))
      return merge;
    return buildFromPlainWrite(
      { next, origin, merge, plain, expected, mayStoreDecodedForm: true },
      decode,
    );
  }

  // The schema is not idempotent, so a plain write would convert fields twice: 500 cents that were
  // read as 5 euros would be read back as 0.05. Instead, check the parts whose stored form the
  // merge guessed, and then the changes to fields that are not stored.
  const decoded = decodedMerge ?? decode(merge.text);
  const altered = merge.guessedParts.find((part) => !hasPart(decoded, part));
  if (altered) throw cannotPreserveError(altered.path, 'the schema converts it');
  // `unstoredChanges` lists the changed fields that have no stored counterpart, with their old
  // values. If the old value is still decoded, the schema has ignored the change, for example
  // because it computes the field.
  const ignoredChanges = merge.unstoredChanges.filter((part) => hasPart(decoded, part));
  if (ignoredChanges[0] === undefined) return merge;

  // If the schema would ignore a change in a plain write too, that is its intent. Otherwise the
  // merge has lost the change.
  const expected = tryOrUndefined(() => decode(encodePlain().text));
  const lostChanges = ignoredChanges.filter((part) => !expected || !hasPart(expected, part));
  if (lostChanges[0] === undefined) return merge;
  const plainWriteAppliesAll =
    expected !== undefined &&
    lostChanges.every(({ path }) => hasPart(expected, { path, node: nodeAt(next, path) }));
  if (!plainWriteAppliesAll)
    throw invalidValueError(
      lostChanges[0].path,
      'cannot be changed, because the schema reads it from other stored fields',
    );
  return buildFromPlainWrite(
    { next, origin, merge, plain: encodePlain(), expected, mayStoreDecodedForm: false },
    decode,
  );
}

interface RewriteInput {
  readonly next: JsonNode;
  readonly origin: JsonOrigin | undefined;
  readonly merge: JsonMerge;
  readonly plain: JsonMerge;
  /** What the schema decodes from `plain`. */
  readonly expected: JsonNode;
  /** Whether untouched fields may be stored in their decoded form, if the schema requires that. */
  readonly mayStoreDecodedForm: boolean;
}

/**
 * Starts from the plain write, and copies in every top-level field of the merge that does not
 * change the decoded result. This upgrades a record from an older layout while keeping its other
 * fields.
 */
function buildFromPlainWrite(input: RewriteInput, decode: MergeContext['decode']): MergeResult {
  const { next, origin, merge, plain, expected, mayStoreDecodedForm } = input;
  let dropped = merge.dropped;
  // Called for a part that will be stored as `replacement` instead of in its old stored form.
  // Throws if that would alter a converted value: a stored "5" that was read as 5 must not be
  // written as 5. Also records any hidden field that is dropped.
  const giveUpStoredForm = (path: JsonPath, old: JsonOrigin, replacement: JsonNode | undefined) => {
    // An untouched field that is rewritten in its decoded form is exempt, if that is allowed.
    const isUpgrade = mayStoreDecodedForm && old.read.text === replacement?.text;
    const fieldTexts = new Set(
      replacement && !isUpgrade ? collectFieldTexts(replacement, path[0]) : [],
    );
    const converted = findConvertedPath(old, fieldTexts, path);
    if (converted) throw cannotPreserveError(converted, 'the schema converts or reorders it');
    dropped ??= findHiddenPath(old, path);
  };
  const merged = parseJsonTree(merge.text).fields;
  if (merged === undefined) {
    // The value is not an object, so it has no fields to copy, and the plain write replaces it.
    if (origin) giveUpStoredForm([], origin, next);
    return { text: plain.text, specialLeaves: plain.specialLeaves, dropped };
  }

  let texts = new Map(
    Array.from(childrenOf(parseJsonTree(plain.text)), ([name, { text }]) => [String(name), text]),
  );
  // Copies the fields into `texts` if the result still decodes to `expected`. Otherwise it bisects
  // to find the fields that cannot be copied. Testing each field alone would be slow, because every
  // test decodes the whole value.
  const copyFields = (fields: readonly [string, string][]): void => {
    const candidate = new Map([...texts, ...fields]);
    const result = tryOrUndefined(() => decode(formatObject(candidate)));
    if (isSameJson(result, expected)) {
      texts = candidate;
      return;
    }
    if (fields.length > 1) {
      copyFields(fields.slice(0, fields.length >> 1));
      return copyFields(fields.slice(fields.length >> 1));
    }
    // This single field cannot be copied.
    const [name] = fields[0] as [string, string];
    const read = childAt(origin?.read, name);
    if (read) {
      const old = { read, stored: childAt(origin?.stored, name) };
      giveUpStoredForm([name], old, childAt(next, name));
    } else if (result === undefined) {
      // The callback never saw the field, and the schema rejects it, so it is reported as dropped.
      // A field that only changes the decoded result is not reported: the schema knows that field,
      // and the callback has removed it.
      dropped ??= [name];
    }
  };
  copyFields(Array.from(merged, ([name, { text }]) => [name, text]));
  return { text: formatObject(texts), specialLeaves: plain.specialLeaves, dropped };
}

/** Whether `value` has a part equal to `node` at `path`. */
function hasPart(value: JsonNode, { path, node }: LocatedNode): boolean {
  return isSameJson(nodeAt(value, path), node);
}

function nodeAt(value: JsonNode, path: JsonPath): JsonNode | undefined {
  return path.reduce<JsonNode | undefined>(childAt, value);
}

/**
 * Compares `result`, which was decoded from `written`, with `expected`. Skips the fields of `next`
 * that `written` omits as untouched defaults, because a default such as a random ID differs on
 * every read.
 */
function matchesExceptDefaults(
  result?: JsonNode,
  expected?: JsonNode,
  next?: JsonNode,
  written?: JsonNode,
): boolean {
  if (result?.text === expected?.text) return true;
  const hasSameShape = result?.fields ? expected?.fields : result?.items && expected?.items;
  if (!result || !expected || !hasSameShape) return false;
  const steps = new Set([...childrenOf(result), ...childrenOf(expected)].map(([step]) => step));
  // A `step` is a field name or an array index.
  return [...steps].every(
    (step) =>
      // Skip a field that the callback's result has, but that was not written.
      (written?.fields && !childAt(written, step) && childAt(next, step)) ||
      matchesExceptDefaults(
        childAt(result, step),
        childAt(expected, step),
        childAt(next, step),
        childAt(written, step),
      ),
  );
}

/** Returns undefined if `work` throws. */
export function tryOrUndefined<T>(work: () => T): T | undefined {
  try {
    return work();
  } catch {
    return undefined;
  }
}
