// Compares a decoded value with the JSON that it was decoded from.

import { types } from 'node:util';
import { isObject } from '../../api/checks.js';
import {
  decodeText,
  jsonCodec,
  jsonFormatOf,
  tryOrUndefined,
  type Codec,
} from '../../api/codecs/codec.js';
import {
  findDifference,
  flatten,
  isRounded,
  listUnread,
  parseJsonTree,
  pathOf,
  type JsonNode,
  type Mismatch,
} from '../../api/codecs/json-tree.js';
import { findHiddenContent, findLoss } from '../../api/codecs/lossy-json.js';
import { decodeValue, encodeValue } from '../../api/entry.js';

export class JsonRead {
  readonly stored: JsonNode;
  /** The decoded value, before the callback could change it. */
  readonly seen: JsonNode;
  /** The parts of `stored` that the codec omitted or converted. */
  readonly lost: Mismatch[];
  /** The numbers that lost digits, as JavaScript prints them. */
  readonly rounded: string[];
  /** The names of the top-level fields with a lost or rounded part. */
  readonly inexactFields = new Set<JsonNode['step']>();
  /** The objects within each of those fields, in order. */
  readonly #objects = new Map<JsonNode['step'], unknown[]>();
  readonly #isEncodable: boolean;
  #isOneWay: boolean | undefined;

  /** Returns undefined if the bytes are not JSON, or are just what `value` encodes as. */
  static of<V>(codec: Codec<V>, bytes: Uint8Array, value: V): JsonRead | undefined {
    const format = jsonFormatOf(codec);
    if (!format && !(isObject(value) && isJsonContainer(bytes))) return undefined;
    const text = decodeText(bytes) as string;
    // A schema may have turned `{}` into an empty Map, whose JSON would not show later additions.
    const isPlain = (): boolean =>
      JSON.stringify(value) === text && (format === true || !findLoss(value));
    if (format && tryOrUndefined(isPlain)) return undefined;
    const seen = tryOrUndefined(() => toComparable(codec, value)) ?? (format && 'null');
    if (seen === undefined || seen === text) return undefined;
    if (!format && !isJsonContainer(Buffer.from(seen))) return undefined;
    return new JsonRead(codec, text, seen, value);
  }

  /** Describes bytes for which {@link JsonRead.of} has returned undefined, given a JSON codec. */
  static ofPlain(codec: Codec<unknown>, bytes: Uint8Array): JsonRead {
    const text = decodeText(bytes) as string;
    return new JsonRead(codec, text, text, /* value */ undefined);
  }

  private constructor(
    private readonly codec: Codec<unknown>,
    stored: string,
    seen: string,
    value: unknown,
  ) {
    this.stored = parseJsonTree(stored);
    this.seen = parseJsonTree(seen);
    this.#isEncodable = this.#fitsCodec(value);
    const mismatches = listUnread(this.stored, this.seen);
    const unread = jsonFormatOf(codec) ? mismatches : omitEncoded(mismatches, this.seen, value);
    this.lost = unread.filter(
      ([node, other]) => !isRounded(node.text) || Number(node.text) !== Number(other?.text),
    );
    this.rounded = unread
      .flatMap(([node]) => flatten(node).filter(({ text }) => isRounded(text)))
      .map(({ text }) => String(Number(text)));
    for (const [node] of unread) this.inexactFields.add(fieldOf(node));
    for (const name of this.inexactFields)
      if ((this.seen.children.get(name)?.kind ?? 'leaf') !== 'leaf')
        this.#objects.set(name, listObjects(value, name));
  }

  get isExact(): boolean {
    return this.inexactFields.size === 0;
  }

  /** Whether the decoded value cannot be stored, because the next read would convert it again. */
  get isOneWay(): boolean {
    if (this.isExact) return false;
    return (this.#isOneWay ??= !this.#isEncodable || !this.readsAsSeen(this.seen.text));
  }

  /** `isOriginal` says whether `result` is the value that was read, or a spread copy of it. */
  isUnchanged(result: unknown, isOriginal: boolean): boolean {
    const isOwn = (name: JsonNode['step']): boolean =>
      isOriginal && this.hasSameObjects(result, name);
    if (![...this.inexactFields].every(isOwn)) return false;
    return !!tryOrUndefined(
      () =>
        !findDifference(this.seen, parseJsonTree(toComparable(this.codec, result))) &&
        this.#fitsCodec(result) === this.#isEncodable,
    );
  }

  /** Whether decoding `text` gives the value that the callback received. */
  readsAsSeen(text: string): boolean {
    return !!tryOrUndefined(() => !findDifference(this.seen, readBack(this.codec, text)));
  }

  /**
   * Whether a field of `result` holds the very objects that were read, in their places. An object
   * that merely looks the same must not get another's unread parts.
   */
  hasSameObjects(result: unknown, name: JsonNode['step']): boolean {
    const before = this.#objects.get(name);
    const now = before && listObjects(result, name);
    return !before || (before.length === now?.length && before.every((one, at) => one === now[at]));
  }

  #fitsCodec(value: unknown): boolean {
    return !jsonFormatOf(this.codec) || !tryOrUndefined(() => findLoss(value));
  }
}

/**
 * Leaves out the mismatches that a custom codec causes when it encodes, because they lose no data.
 * Either the value holds the part as it is stored, as with a revision that `encode` increments. Or
 * the codec has fields of its own, and writes what the value does not hold, such as a nonce.
 */
function omitEncoded(mismatches: Mismatch[], encoded: JsonNode, value: unknown): Mismatch[] {
  const plain = parseJsonTree(tryOrUndefined(() => toComparable(jsonCodec, value)) ?? 'null');
  const held = new Set(flatten(plain).map(identify));
  const hasOwnFields = [...encoded.children.keys()].some((name) => !plain.children.has(name));
  return mismatches.filter(([node, other]) => {
    if (!other || isRounded(node.text)) return true;
    const inValue = pathOf(node).reduce<JsonNode | undefined>(
      (parent, step) => parent?.children.get(step),
      plain,
    );
    return findDifference(node, inValue) && (!hasOwnFields || held.has(identify(other)));
  });
}

/** A string is recognized under any name. A number is not, as it may equal a version by chance. */
function identify({ step, text }: JsonNode): string {
  return text.startsWith('"') ? text : `${step}:${text}`;
}

/** Returns the name of the top-level field that is or contains `node`. */
export function fieldOf(node: JsonNode): JsonNode['step'] {
  return node.parent?.parent ? fieldOf(node.parent) : node.step;
}

/** Returns the JSON of a value as it is, without applying a schema. It is for comparisons. */
export function toComparable<V>(codec: Codec<V>, value: V): string {
  if (!jsonFormatOf(codec)) return Buffer.from(encodeValue(codec, value)).toString();
  return JSON.stringify(value, toComparablePart) ?? 'null';
}

/** Returns what a get would read from `text`. */
export function readBack<V>(codec: Codec<V>, text: string): JsonNode {
  return parseJsonTree(toComparable(codec, decodeValue(codec, Buffer.from(text))));
}

/** Whether the bytes are a JSON object or array. */
export function isJsonContainer(bytes: Uint8Array): boolean {
  const start = Buffer.from(bytes.subarray(0, 16)).toString('latin1');
  return /^\s*[[{]/.test(start) && !!tryOrUndefined(() => jsonCodec.decode(bytes));
}

let opaqueCount = 0;

/** Shows the content of what a schema may return but JSON cannot hold, so that changes are seen. */
function toComparablePart(_name: string, part: unknown): unknown {
  if (typeof part === 'bigint' || (typeof part === 'number' && !Number.isFinite(part)))
    return `\0${part}`;
  if (types.isSet(part) || types.isMap(part)) return ['\0', ...part];
  const isOpaque = isObject(part) && !ArrayBuffer.isView(part) && findHiddenContent(part);
  // A change of such an object cannot be seen, so it never counts as unchanged.
  return isOpaque ? `\0#${++opaqueCount}` : part;
}

/** Lists the objects within a field. If a codec has renamed it, they may be in any field. */
function listObjects(value: unknown, name: JsonNode['step']): unknown[] {
  if (!isObject(value)) return [];
  const roots: unknown[] = Object.hasOwn(value, name)
    ? [Reflect.get(value, name)]
    : Object.values(value);
  const objects = new Set(roots.filter(isObject));
  for (const object of objects)
    for (const part of partsOf(object)) if (isObject(part)) objects.add(part);
  return [...objects];
}

/** Returns the values of an object's fields, or a collection's items. It calls no getter. */
export function partsOf(object: object): unknown[] {
  if (types.isSet(object)) return [...object];
  if (types.isMap(object)) return [...object].flat();
  if (ArrayBuffer.isView(object) || types.isProxy(object)) return [];
  return Object.values(Object.getOwnPropertyDescriptors(object)).map(({ value }): unknown => value);
}
