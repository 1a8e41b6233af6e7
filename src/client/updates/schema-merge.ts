import type { JsonPath } from '../lossy-json.js';
import { cannotPreserve, invalidValue, JsonMerge, type Located } from './json-merge.js';
import {
  fieldTextsIn,
  findConverted,
  findHidden,
  type Digits,
  type JsonOrigin,
  type OriginIndex,
} from './json-origins.js';
import {
  childAt,
  childrenOf,
  isSameJson,
  objectText,
  parseJsonTree,
  type JsonNode,
} from './json-tree.js';

/** What a merge needs to know about the codec and the values that a callback has read with it. */
export interface MergeContext {
  readonly index: OriginIndex;
  readonly digits: Digits;
  readonly origins: readonly JsonOrigin[];
  /** Throws if the schema rejects the text. */
  readonly decode: (text: string) => JsonNode;
}

export type MergeResult = Pick<JsonMerge, 'text' | 'dropped' | 'specialLeaves'>;

/**
 * Merges a callback's changes into the stored text, and checks what the schema reads from it. A schema
 * is an arbitrary function, so the merge can be wrong, for example if it sorts items or renames fields.
 */
export function mergeForSchema(
  next: JsonNode,
  origin: JsonOrigin | undefined,
  context: MergeContext,
): MergeResult {
  const { index, digits, origins, decode } = context;
  const merge = new JsonMerge(next, origin, digits, index);
  const result = attempt(() => decode(merge.text));
  if (isSameJson(result, next)) return merge;

  // If the schema leaves its own output unchanged, a plain write shows what readers must get.
  const isIdempotent = origins.every(({ read }) =>
    isSameJson(
      attempt(() => decode(read.text)),
      read,
    ),
  );
  const encodePlain = () => new JsonMerge(next, undefined, digits);
  if (isIdempotent) {
    const plain = encodePlain();
    const expected = decode(plain.text);
    if (matchesExceptDefaults(result, expected, next, parseJsonTree(merge.text))) return merge;
    return rewrite({ next, origin, merge, plain, expected, mayUpgrade: true }, decode);
  }

  // Otherwise, as with cents that are read as euros, a plain write would convert fields twice.
  const decoded = result ?? decode(merge.text);
  const altered = merge.uncertainParts.find((part) => !contains(decoded, part));
  if (altered) throw cannotPreserve(altered.path, 'the schema converts it');
  const ignored = merge.unstoredChanges.filter((part) => contains(decoded, part));
  if (ignored[0] === undefined) return merge;

  // These changes have had no effect. That is right only if a plain write would ignore them too.
  const expected = attempt(() => decode(encodePlain().text));
  const lost = ignored.filter((part) => !expected || !contains(expected, part));
  if (lost[0] === undefined) return merge;
  if (
    !expected ||
    !lost.every(({ path }) => contains(expected, { path, node: nodeAt(next, path) }))
  )
    throw invalidValue(
      lost[0].path,
      'cannot be changed, because the schema reads it from other stored fields',
    );
  return rewrite(
    { next, origin, merge, plain: encodePlain(), expected, mayUpgrade: false },
    decode,
  );
}

interface Rewrite {
  readonly next: JsonNode;
  readonly origin: JsonOrigin | undefined;
  readonly merge: JsonMerge;
  readonly plain: JsonMerge;
  /** What the schema reads from `plain`. */
  readonly expected: JsonNode;
  /** Whether untouched fields may be stored as they were read, if the schema needs that. */
  readonly mayUpgrade: boolean;
}

/**
 * Starts from the plain write, and copies in every top-level field of the merge that does not change
 * what the schema reads. This upgrades a record from an older layout, and keeps its other fields.
 */
function rewrite(given: Rewrite, decode: MergeContext['decode']): MergeResult {
  const { next, origin, merge, plain, expected, mayUpgrade } = given;
  let dropped = merge.dropped;
  const checkReplaced = (path: JsonPath, old: JsonOrigin, replacement: JsonNode | undefined) => {
    const isUpgrade = mayUpgrade && old.read.text === replacement?.text;
    const fieldTexts = new Set(replacement && !isUpgrade ? fieldTextsIn(replacement, path[0]) : []);
    const converted = findConverted(old, fieldTexts, path);
    if (converted) throw cannotPreserve(converted, 'the schema converts or reorders it');
    dropped ??= findHidden(old, path);
  };
  const merged = parseJsonTree(merge.text).fields;
  if (merged === undefined) {
    if (origin) checkReplaced([], origin, next);
    return { text: plain.text, specialLeaves: plain.specialLeaves, dropped };
  }

  let texts = new Map(
    Array.from(childrenOf(parseJsonTree(plain.text)), ([name, { text }]) => [String(name), text]),
  );
  // Bisects, because most fields can be copied and each try decodes the whole value.
  const copyFields = (fields: readonly [string, string][]): void => {
    const candidate = new Map([...texts, ...fields]);
    const result = attempt(() => decode(objectText(candidate)));
    if (isSameJson(result, expected)) return void (texts = candidate);
    if (fields.length > 1) {
      copyFields(fields.slice(0, fields.length >> 1));
      return copyFields(fields.slice(fields.length >> 1));
    }
    const [name] = fields[0] as [string, string];
    const read = childAt(origin?.read, name);
    if (read)
      checkReplaced([name], { read, stored: childAt(origin?.stored, name) }, childAt(next, name));
    // If a field changes what is read, the schema knows it, and the callback has left it out.
    else if (result === undefined) dropped ??= [name];
  };
  copyFields(Array.from(merged, ([name, { text }]) => [name, text]));
  return { text: objectText(texts), specialLeaves: plain.specialLeaves, dropped };
}

function contains(value: JsonNode, { path, node }: Located): boolean {
  return isSameJson(nodeAt(value, path), node);
}

function nodeAt(value: JsonNode, path: JsonPath): JsonNode | undefined {
  return path.reduce<JsonNode | undefined>(childAt, value);
}

/**
 * Compares what was read from `written` with what is expected. It skips the untouched fields of `next`
 * that are not stored, because a default such as a random ID differs on every read.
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
  return [...steps].every(
    (step) =>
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
export function attempt<T>(work: () => T): T | undefined {
  try {
    return work();
  } catch {
    return undefined;
  }
}
