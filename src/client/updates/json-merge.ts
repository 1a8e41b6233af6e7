import { KvError } from '../../core/errors.js';
import { jsonCodec } from '../codec.js';
import { formatPath, type JsonPath } from '../lossy-json.js';
import { childAt, childrenOf, isSameJson, normalizedText, type JsonNode } from './json-tree.js';
import { compareItems, matchItems } from './match-items.js';

const WITHOUT_SCHEMA = 'Make this update without the schema, through kv.withCodec(json()).';
const AS_TEXT =
  'Edit this value as text, through kv.withCodec(textCodec). Store large integers as strings.';

/** A value or a part of it, as the callback received it and as it is stored. */
export interface JsonOrigin {
  readonly read: JsonNode;
  /** Undefined if the codec produced this part, for example as a default. */
  readonly stored: JsonNode | undefined;
}

/** How much of the stored form a merge keeps. Every mode keeps the digits of large integers. */
export type Keep = 'all' | 'unknown fields' | 'digits';

/** Finds the stored form of objects and rounded integers, wherever a callback has moved them. */
export class OriginIndex {
  readonly objects = new Map<unknown, JsonOrigin>();
  /** The stored digits by their rounded text. Undefined if several integers round to that text. */
  readonly digits = new Map<string, string | undefined>();

  addObjects({ read, stored }: JsonOrigin): void {
    if (stored === undefined) return;
    if (read.value && (read.fields ?? read.items)) this.objects.set(read.value, { read, stored });
    if (read.items?.length !== stored.items?.length) return;
    for (const [step, child] of childrenOf(read))
      this.addObjects({ read: child, stored: childAt(stored, step) });
  }

  addDigits(stored: JsonNode): void {
    if (!/\d{16}/.test(stored.text)) return;
    for (const [, child] of childrenOf(stored)) this.addDigits(child);
    if (!/^-?\d+$/.test(stored.text) || Number.isSafeInteger(Number(stored.text))) return;
    const rounded = String(Number(stored.text));
    const isUnique = !this.digits.has(rounded) || this.digits.get(rounded) === stored.text;
    this.digits.set(rounded, isUnique ? stored.text : undefined);
  }
}

interface Located {
  readonly path: JsonPath;
  readonly node: JsonNode;
}

/**
 * A three-way merge of JSON values. It applies the difference between what a callback received and
 * what it returned to the stored text.
 */
export class JsonMerge {
  readonly text: string;
  /** The first stored part that the codec hides, and that `text` no longer contains. */
  dropped: JsonPath | undefined;
  /** The leaves that were encoded from objects or special values, which JSON may not represent. */
  readonly encoded: Located[] = [];
  /** Untouched parts whose stored form is a guess. They must read as they did before. */
  readonly #guessed: Located[] = [];
  /** The old values of changed parts that the codec produced. It may ignore the new ones. */
  readonly #produced: Located[] = [];

  constructor(
    next: JsonNode,
    origin: JsonOrigin | undefined,
    private readonly index: OriginIndex,
    private readonly keep: Keep,
  ) {
    this.text = this.#merge(next, origin, []);
  }

  /** Throws if `text`, which decodes to `result`, alters an untouched field or ignores a change. */
  verify(result: JsonNode): void {
    const readsAs = ({ path, node }: Located) =>
      isSameJson(path.reduce<JsonNode | undefined>(childAt, result), node);
    const altered = this.#guessed.find((part) => !readsAs(part));
    if (altered) throw cannotPreserve(altered.path, 'the schema converts it', WITHOUT_SCHEMA);
    const ignored = this.#produced.find(readsAs);
    if (ignored === undefined) return;
    throw invalidValue(
      ignored.path,
      'cannot be changed, because the schema computes it from other stored fields',
      WITHOUT_SCHEMA,
    );
  }

  #merge(next: JsonNode, given: JsonOrigin | undefined, path: JsonPath): string {
    const isInPlace = given !== undefined && given.read.value === next.value;
    const origin = (isInPlace ? undefined : this.index.objects.get(next.value)) ?? given;
    const { read, stored } = origin ?? {};
    const isUntouched = next.text === read?.text;
    if (isUntouched && stored && (this.keep === 'all' || normalizedText(stored) === next.text)) {
      // Array items are paired by position, which is wrong if the schema sorts them.
      if (path.some((step) => typeof step === 'number')) this.#guessed.push({ path, node: next });
      return stored.text;
    }
    if (read && isUntouched) this.#guessed.push({ path, node: next });
    else if (read && !stored) this.#produced.push({ path, node: read });
    if (next.fields) return this.#mergeObject(next.fields, origin, path);
    if (next.items) return this.#mergeArray(next, origin, path);
    return this.#encodeLeaf(next, path);
  }

  #mergeObject(
    fields: ReadonlyMap<string, JsonNode>,
    origin: JsonOrigin | undefined,
    path: JsonPath,
  ): string {
    const readFields = origin?.read.fields;
    const storedFields = readFields && origin?.stored?.fields;
    const members: string[] = [];
    for (const [name, field] of fields) {
      const [read, stored] = [readFields?.get(name), storedFields?.get(name)];
      const isDefault = storedFields && !stored && isSameJson(read, field);
      if (isDefault && this.keep === 'all') continue;
      const isEdit =
        read && (read.value === field.value || compareItems(read, field) !== 'different');
      const text = this.#merge(field, isEdit ? { read, stored } : undefined, [...path, name]);
      members.push(`${JSON.stringify(name)}:${text}`);
    }
    for (const [name, { text }] of storedFields ?? []) {
      if (readFields?.has(name) || fields.has(name)) continue;
      if (this.keep === 'digits') this.dropped ??= [...path, name];
      else members.push(`${JSON.stringify(name)}:${text}`);
    }
    return `{${members.join()}}`;
  }

  #mergeArray(next: JsonNode, origin: JsonOrigin | undefined, path: JsonPath): string {
    const origins = origin?.read.items ? this.#traceItems(next, origin, path) : [];
    const items = next.items?.map((item, at) => this.#merge(item, origins[at], [...path, at]));
    return `[${items?.join()}]`;
  }

  #traceItems(next: JsonNode, origin: JsonOrigin, path: JsonPath): (JsonOrigin | undefined)[] {
    const [read = [], stored] = [origin.read.items, origin.stored?.items];
    const originAt = (at: number): JsonOrigin => ({
      read: read[at] as JsonNode,
      stored: stored?.[at],
    });
    if (stored && (stored.length !== read.length || this.keep !== 'all')) {
      this.dropped ??= findHidden(origin, path);
      this.#guessed.push({ path, node: next });
      return [];
    }
    const { origins, uncertain } = matchItems(read, stored ?? read, next.items ?? []);
    const untraced = next.items?.filter((_, at) => origins[at] === undefined) ?? [];
    const untracedParts = new Set(uncertain.length > 0 ? untraced.flatMap(textsOfParts) : []);
    for (const at of uncertain) {
      const itemPath = [...path, at];
      const converted = findConverted(originAt(at), untracedParts, itemPath);
      if (converted)
        throw cannotPreserve(
          converted,
          'its array item cannot be identified',
          `${WITHOUT_SCHEMA} Or modify the item in place.`,
        );
      this.dropped ??= findHidden(originAt(at), itemPath);
    }
    return origins.map((at) => (at === undefined ? undefined : originAt(at)));
  }

  #encodeLeaf(node: JsonNode, path: JsonPath): string {
    const { text, value } = node;
    if (this.index.digits.has(text)) {
      const digits = this.index.digits.get(text);
      if (digits === undefined)
        throw cannotPreserve(path, `several integers round to ${text}`, AS_TEXT);
      return digits;
    }
    if (!('value' in node) || typeof value === 'string' || Number.isFinite(value)) return text;
    if (typeof value === 'bigint')
      throw invalidValue(path, 'is a BigInt, which JSON cannot hold', 'Store it as a string.');
    this.encoded.push({ path, node });
    return JSON.stringify(value) === undefined
      ? 'null'
      : Buffer.from(jsonCodec.encode(value)).toString();
  }
}

/** Finds a stored field or array item that the codec hides from the callback. */
function findHidden({ read, stored }: JsonOrigin, path: JsonPath): JsonPath | undefined {
  if (!(read.fields && stored?.fields) && !(read.items && stored?.items)) return undefined;
  const readItems = new Set(read.items?.map(({ text }) => text));
  for (const [step, child] of childrenOf(stored)) {
    if (stored.items && readItems.has(normalizedText(child))) continue;
    const readChild = read.items?.length === stored.items?.length && childAt(read, step);
    if (!readChild) return [...path, step];
    const found = findHidden({ read: readChild, stored: child }, [...path, step]);
    if (found) return found;
  }
  return undefined;
}

/** Finds a part that the codec has converted to one of `texts`. */
function findConverted(
  { read, stored }: JsonOrigin,
  texts: ReadonlySet<string>,
  path: JsonPath,
): JsonPath | undefined {
  if (stored === undefined) return undefined;
  if (!(read.fields && stored.fields) && !(read.items && stored.items))
    return texts.has(read.text) && normalizedText(stored) !== read.text ? path : undefined;
  for (const [step, child] of childrenOf(read)) {
    const origin = { read: child, stored: childAt(stored, step) };
    const found = findConverted(origin, texts, [...path, step]);
    if (found) return found;
  }
  return undefined;
}

/** Returns the texts of a node and of all its parts. */
function textsOfParts(node: JsonNode): string[] {
  return [node.text, ...Array.from(childrenOf(node), ([, child]) => textsOfParts(child)).flat()];
}

function cannotPreserve(path: JsonPath, reason: string, advice: string): KvError {
  const problem = `was not changed, but cannot keep its stored value, because ${reason}`;
  return invalidValue(path, problem, advice);
}

function invalidValue(path: JsonPath, problem: string, advice: string): KvError {
  const message = `value: ${formatPath(path)} ${problem}; nothing was written`;
  return new KvError('INVALID_ARGUMENT', message, { advice });
}
