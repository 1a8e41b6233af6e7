// Recognizes the objects that a callback has read, and their spread copies, in what it writes.

import { types } from 'node:util';
import { isObject } from '../requests/request-options.js';
import type { JsonNode } from './json-tree.js';
import type { Origin } from './origin.js';

/** What is known for certain about an object that a callback writes. */
export interface ObjectIdentity {
  /** The parts that it was read as. There are several for `{ ...a, ...b }`. */
  readonly origins: readonly Origin[];
  readonly isSpreadCopy: boolean;
}

/** Property values to set. `undefined` deletes the property. */
type Changes = Map<PropertyKey, unknown>;

/**
 * An object that has lost data gets a *mark*: an enumerable symbol, which a spread copies and JSON
 * ignores. Each object has its own symbol, so that one spread does not overwrite another's.
 */
export class ReadObjects {
  /** The origin is undefined for an object that the schema has put in several places. */
  readonly #byObject = new Map<unknown, Origin | undefined>();
  readonly #byMark = new Map<PropertyKey, Origin>();
  readonly #marked = new Set<object>();

  /** Registers a decoded value. Returns it, or a copy if it is frozen and needs a mark. */
  add(node: JsonNode, origin: Origin | undefined): unknown {
    const { value } = node;
    if (node.kind === 'leaf' || !origin?.stored || !isObject(value)) return value;
    if (this.#byObject.has(value)) {
      this.#byObject.set(value, undefined);
      return value;
    }
    const changes: Changes = new Map();
    for (const child of node.children) {
      const { step } = child;
      const part = typeof step === 'string' ? origin.fields?.get(step) : origin.items?.[step];
      const added = this.add(child, part);
      if (!Object.is(added, child.value) && !('toJSON' in value)) changes.set(step, added);
    }
    // Without a mark, a copy of a complete item could be taken for a neighbor with hidden fields.
    const needsMark = origin.isLossy || (origin.parent?.items && origin.parent.hidesData);
    if (needsMark && node.fields && !origin.isOpaque) changes.set(this.#createMark(origin), true);
    const result = applyChanges(value, changes);
    if (changes.size > 0) this.#marked.add(result);
    this.#byObject.set(result, origin);
    return result;
  }

  /** Marks a registered object that has lost no data. */
  mark(value: unknown): void {
    const origin = this.#byObject.get(value);
    if (!origin?.fields || origin.isOpaque || !isObject(value) || this.#marked.has(value)) return;
    Reflect.set(value, this.#createMark(origin), true);
    this.#marked.add(value);
  }

  identify(value: unknown): ObjectIdentity | undefined {
    if (!isObject(value)) return undefined;
    const origin = this.#byObject.get(value);
    if (origin) return { origins: [origin], isSpreadCopy: false };
    const marks = this.#marksOf(value);
    if (marks.length === 0) return undefined;
    this.#marked.add(value);
    if (this.#byObject.has(value)) return undefined;
    return { origins: marks.map((mark) => this.#byMark.get(mark) as Origin), isSpreadCopy: true };
  }

  /**
   * Removes the marks from all that was read or written, and from `result`. Returns `result`, in
   * which copies have replaced any frozen objects with a mark.
   */
  removeMarks<T>(result: T): T {
    if (this.#byMark.size === 0) return result;
    for (const object of this.#marked)
      for (const mark of this.#marksOf(object)) Reflect.deleteProperty(object, mark);
    return this.#withoutMarks(result, new Map()) as T;
  }

  #withoutMarks(value: unknown, visited: Map<object, object>): unknown {
    if (!isObject(value) || ArrayBuffer.isView(value) || types.isProxy(value)) return value;
    if (visited.has(value)) return visited.get(value);
    visited.set(value, value);
    const changes: Changes = new Map(this.#marksOf(value).map((mark) => [mark, undefined]));
    for (const name of Object.getOwnPropertyNames(value)) {
      // The descriptor avoids calling a getter.
      const part: unknown = Object.getOwnPropertyDescriptor(value, name)?.value;
      const clean = this.#withoutMarks(part, visited);
      if (!Object.is(clean, part)) changes.set(name, clean);
    }
    if (types.isMap(value) || types.isSet(value)) this.#withoutMarks([...value], visited);
    const result = applyChanges(value, changes);
    visited.set(value, result);
    return result;
  }

  #createMark(origin: Origin): symbol {
    const mark = Symbol('quorate.origin');
    this.#byMark.set(mark, origin);
    return mark;
  }

  #marksOf(object: object): symbol[] {
    return Object.getOwnPropertySymbols(object).filter((symbol) => this.#byMark.has(symbol));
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
