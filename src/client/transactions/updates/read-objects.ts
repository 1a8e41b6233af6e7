// Recognizes the objects that a callback has read, and their spread copies, in what it writes.

import { types } from 'node:util';
import { isObject } from '../../api/checks.js';
import type { Codec, JsonFormat } from '../../api/codecs/codec.js';
import { describeValue, parseJsonTree, tryOrUndefined, type JsonNode } from './json-tree.js';
import { Origin } from './original-part.js';
import { Spellings } from './stored-texts.js';

/** A stored value that the callback has read. */
export interface JsonSnapshot {
  readonly text: string;
  /** The text that `put` would store for the decoded value. */
  readonly encoded: string | undefined;
  readonly codec: Codec<unknown>;
  readonly format: JsonFormat;
  /** Set by {@link ReadObjects.add}. */
  origin?: Origin;
}

/** What is known for certain about an object that a callback writes. */
export interface ObjectIdentity {
  /** The parts that it was read as. There are several for `{ ...a, ...b }`. */
  readonly origins: readonly Origin[];
  readonly isSpreadCopy: boolean;
}

/** Property values to set. `undefined` deletes the property. */
type Changes = Map<PropertyKey, unknown>;

/**
 * An object with hidden fields gets a *mark*: an enumerable symbol, which a spread copies and JSON
 * ignores. Each object has its own symbol, so that `{ ...a, ...b }` keeps both marks.
 */
export class ReadObjects {
  readonly snapshots = new Map<Origin, JsonSnapshot>();
  readonly spellings = new Spellings();
  /** The origin is undefined for an object that the schema has put in several places. */
  readonly #byObject = new Map<unknown, Origin | undefined>();
  readonly #marks = new Map<symbol, Origin>();
  readonly #marked = new Set<object>();

  /** Returns the value to pass to the callback. `isExact` is set if decoding has lost nothing. */
  add<V>(value: V, snapshot: JsonSnapshot, isExact: boolean): V {
    const read = tryOrUndefined(() => describeValue(value));
    if (snapshot.origin === undefined) {
      const stored = parseJsonTree(snapshot.text);
      snapshot.origin = new Origin(isExact || !read ? stored : read, stored);
      this.snapshots.set(snapshot.origin, snapshot);
      this.spellings.add(snapshot.origin);
    }
    return read ? (this.#register(read, snapshot.origin) as V) : value;
  }

  /** Registers a decoded value. Returns it, or a copy if it is frozen and needs a mark. */
  #register(node: JsonNode, origin: Origin | undefined): unknown {
    const { value } = node;
    if (!origin?.stored || !isObject(value)) return value;
    if (this.#byObject.has(value)) {
      this.#byObject.set(value, undefined);
      return value;
    }
    const changes: Changes = new Map();
    for (const child of node.children) {
      const { step } = child;
      const part = typeof step === 'string' ? origin.fields?.get(step) : origin.items?.[step];
      const added = this.#register(child, part);
      if (!Object.is(added, child.value) && !('toJSON' in value)) changes.set(step, added);
    }
    if (origin.isMarked) {
      const mark = Symbol('quorate.origin');
      this.#marks.set(mark, origin);
      changes.set(mark, true);
    }
    const result = applyChanges(value, changes);
    if (changes.size > 0) this.#marked.add(result);
    this.#byObject.set(result, origin);
    return result;
  }

  identify(next: JsonNode, format: JsonFormat): Map<JsonNode, ObjectIdentity> {
    const identities = new Map<JsonNode, ObjectIdentity>();
    for (const node of next.flatten()) {
      if (!isObject(node.value)) continue;
      const isSpreadCopy = !this.#byObject.has(node.value);
      const marks = isSpreadCopy ? this.#marksOf(node.value) : undefined;
      if (marks?.length) this.#marked.add(node.value);
      const known = marks?.map((mark) => this.#marks.get(mark)) ?? [this.#byObject.get(node.value)];
      const origins = known.filter(
        (one): one is Origin =>
          one?.read.kind === node.kind &&
          (node.kind !== 'leaf' || one.read.name === node.name) &&
          // Without a schema, nothing would hide or convert the stored form of a schema's object.
          (format !== true || this.snapshots.get(one.root)?.format === true),
      );
      if (origins.length > 0) identities.set(node, { origins, isSpreadCopy });
    }
    return identities;
  }

  /**
   * Removes the marks from all that was read or written, and from `result`. Returns `result`, in
   * which copies have replaced any frozen objects with a mark.
   */
  removeMarks<T>(result: T): T {
    if (this.#marks.size === 0) return result;
    const visited = new Map<object, object>();
    const clean = (value: unknown): unknown => {
      if (!isObject(value) || ArrayBuffer.isView(value) || types.isProxy(value)) return value;
      if (visited.has(value)) return visited.get(value);
      visited.set(value, value);
      if (types.isMap(value) || types.isSet(value)) clean([...value]);
      const changes: Changes = new Map(this.#marksOf(value).map((mark) => [mark, undefined]));
      for (const name of Object.getOwnPropertyNames(value)) {
        // Reading the descriptor calls no getter.
        const part: unknown = Object.getOwnPropertyDescriptor(value, name)?.value;
        const cleaned = clean(part);
        if (!Object.is(cleaned, part)) changes.set(name, cleaned);
      }
      return visited.set(value, applyChanges(value, changes)).get(value);
    };
    for (const object of this.#marked) tryOrUndefined(() => clean(object));
    return tryOrUndefined(() => clean(result) as T) ?? result;
  }

  #marksOf(object: object): symbol[] {
    return Object.getOwnPropertySymbols(object).filter((symbol) => this.#marks.has(symbol));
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
