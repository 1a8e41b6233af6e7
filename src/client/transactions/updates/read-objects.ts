// Recognizes the objects that an update's callback has read, and their spread copies, in the values
// that it writes, so that they get their hidden fields back. An `OriginalPart` is an object, array
// or leaf that was read, paired with its stored form.

import { types } from 'node:util';
import { isObject } from '../../api/checks.js';
import type { Codec, JsonFormat } from '../../api/codecs/codec.js';
import { describeValue, parseJsonTree, tryOrUndefined, type JsonNode } from './json-tree.js';
import { OriginalPart } from './original-part.js';
import { StoredTexts } from './stored-texts.js';

/** A stored value that the callback has read. */
export interface JsonRead {
  readonly text: string;
  /** The text that `put` would store for the decoded value. */
  readonly encoded: string | undefined;
  readonly codec: Codec<unknown>;
  /** The codec's schema, or true if it has none. */
  readonly format: JsonFormat;
  /** Set by {@link ReadObjects.add}. */
  rootPart?: OriginalPart;
}

/** What is known for certain about an object that a callback writes. */
export interface ObjectIdentity {
  /** The parts that the object was read as, or copied from. `{ ...a, ...b }` has several. */
  readonly originals: readonly OriginalPart[];
  readonly isSpreadCopy: boolean;
}

/** Property values to set. `undefined` deletes the property. */
type Changes = Map<PropertyKey, unknown>;

/**
 * The objects that a callback has read. An object itself is recognized by identity. To recognize
 * its spread copies too, an object with hidden fields gets a *tracker*: a property with a symbol as
 * its key, which a spread copies and JSON ignores. Each object has its own symbol, so that
 * `{ ...a, ...b }` keeps both trackers.
 */
export class ReadObjects {
  readonly jsonReads = new Map<OriginalPart, JsonRead>();
  readonly storedTexts = new StoredTexts();
  /** The value is undefined for an object that the schema has put in several places. */
  readonly #byObject = new Map<unknown, OriginalPart | undefined>();
  readonly #trackers = new Map<symbol, OriginalPart>();
  readonly #trackedObjects = new Set<object>();

  /** Returns the value to pass to the callback. `isExact` is set if decoding has lost nothing. */
  add<V>(value: V, jsonRead: JsonRead, isExact: boolean): V {
    const read = tryOrUndefined(() => describeValue(value));
    if (jsonRead.rootPart === undefined) {
      const stored = parseJsonTree(jsonRead.text);
      jsonRead.rootPart = new OriginalPart(isExact || !read ? stored : read, stored);
      this.jsonReads.set(jsonRead.rootPart, jsonRead);
      this.storedTexts.add(jsonRead.rootPart);
    }
    return read ? (this.#register(read, jsonRead.rootPart) as V) : value;
  }

  /** Registers a decoded value. Returns it, or a copy if it is frozen and needs a tracker. */
  #register(node: JsonNode, original: OriginalPart | undefined): unknown {
    const { value } = node;
    if (!original?.stored || !isObject(value)) return value;
    if (this.#byObject.has(value)) {
      this.#byObject.set(value, undefined);
      return value;
    }
    const changes: Changes = new Map();
    for (const child of node.children) {
      const { step } = child;
      const part = typeof step === 'string' ? original.fields?.get(step) : original.items?.[step];
      const added = this.#register(child, part);
      if (!Object.is(added, child.value) && !('toJSON' in value)) changes.set(step, added);
    }
    if (original.hasHiddenFields) {
      const tracker = Symbol('quorate.origin');
      this.#trackers.set(tracker, original);
      changes.set(tracker, true);
    }
    const result = applyChanges(value, changes);
    if (changes.size > 0) this.#trackedObjects.add(result);
    this.#byObject.set(result, original);
    return result;
  }

  /** Returns the parts of `next` that are objects that were read, or spread copies of them. */
  identify(next: JsonNode, format: JsonFormat): Map<JsonNode, ObjectIdentity> {
    const identities = new Map<JsonNode, ObjectIdentity>();
    for (const node of next.flatten()) {
      if (!isObject(node.value)) continue;
      const isSpreadCopy = !this.#byObject.has(node.value);
      const trackers = isSpreadCopy ? this.#trackersOf(node.value) : undefined;
      if (trackers?.length) this.#trackedObjects.add(node.value);
      const known = trackers?.map((tracker) => this.#trackers.get(tracker)) ?? [
        this.#byObject.get(node.value),
      ];
      const originals = known.filter(
        (one): one is OriginalPart =>
          one?.read.kind === node.kind &&
          (node.kind !== 'leaf' || one.read.name === node.name) &&
          // A value without a schema (`format` is true) must not get the stored form of an object
          // that was read with a schema, because nothing would hide or convert its fields again.
          (format !== true || this.jsonReads.get(one.root)?.format === true),
      );
      if (originals.length > 0) identities.set(node, { originals, isSpreadCopy });
    }
    return identities;
  }

  /**
   * Removes the trackers from all objects that were read or written, and from `result`. Returns
   * `result`, in which copies have replaced any frozen objects with a tracker.
   */
  removeTrackers<T>(result: T): T {
    if (this.#trackers.size === 0) return result;
    const visited = new Map<object, object>();
    const clean = (value: unknown): unknown => {
      if (!isObject(value) || ArrayBuffer.isView(value) || types.isProxy(value)) return value;
      if (visited.has(value)) return visited.get(value);
      visited.set(value, value);
      if (types.isMap(value) || types.isSet(value)) clean([...value]);
      const changes: Changes = new Map(
        this.#trackersOf(value).map((tracker) => [tracker, undefined]),
      );
      for (const name of Object.getOwnPropertyNames(value)) {
        // Reading the descriptor calls no getter.
        const part: unknown = Object.getOwnPropertyDescriptor(value, name)?.value;
        const cleaned = clean(part);
        if (!Object.is(cleaned, part)) changes.set(name, cleaned);
      }
      return visited.set(value, applyChanges(value, changes)).get(value);
    };
    for (const object of this.#trackedObjects) tryOrUndefined(() => clean(object));
    return tryOrUndefined(() => clean(result) as T) ?? result;
  }

  #trackersOf(object: object): symbol[] {
    return Object.getOwnPropertySymbols(object).filter((symbol) => this.#trackers.has(symbol));
  }
}

/** Returns the changed object. A frozen one is copied, unless it may have private state. */
function applyChanges(object: object, changes: Changes): object {
  if (changes.size === 0) return object;
  const prototype = Reflect.getPrototypeOf(object);
  const isPlain = prototype === null || Reflect.getPrototypeOf(prototype) === null;
  let target = object;
  if (!Object.isExtensible(object)) {
    if (Array.isArray(object)) target = [...(object as unknown[])];
    else if (isPlain) target = { __proto__: prototype, ...object };
  }
  for (const [name, value] of changes) {
    if (value === undefined) Reflect.deleteProperty(target, name);
    else Reflect.set(target, name, value);
  }
  return Object.isFrozen(object) ? Object.freeze(target) : target;
}
