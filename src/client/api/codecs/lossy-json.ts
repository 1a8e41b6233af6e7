// Finds data that `JSON.stringify` would drop or change, such as a Set, NaN or a private field.

import { isDeepStrictEqual } from 'node:util';
import { invalidArgument } from '../../../core/errors.js';
import { tagOf } from '../../../core/realms.js';

/** The field names and array indexes that lead to a part of a value. */
export type JsonPath = readonly (string | number)[];

/** A part of a value that JSON cannot give back. */
interface Loss {
  readonly path: JsonPath;
  /** Continues the sentence "value.x is ...". */
  readonly problem: string;
}

const NO_PATH: JsonPath = [];
const PLAIN_ADVICE = 'Store a plain object, an array, a string or a finite number in its place.';
const CLASS_ADVICE = 'Store a plain object in its place, or give its class a toJSON method.';

/** Throws INVALID_ARGUMENT if JSON would lose a part of `value`. `path` leads to `value` itself. */
export function checkLossless(value: unknown, path: JsonPath = NO_PATH): void {
  const loss = findLoss(value);
  if (loss === undefined) return;
  throw invalidArgument('value', `${formatPath([...path, ...loss.path])} is ${loss.problem}`);
}

/** Formats a path as in `value.items[3].tags`. */
export function formatPath(path: JsonPath, root = 'value'): string {
  const steps = path.map((step) =>
    /^[a-z_$][\w$]*$/i.test(String(step)) ? `.${step}` : `[${JSON.stringify(step)}]`,
  );
  return `${root}${steps.join('')}`;
}

/**
 * Returns the first part of `value` that JSON would lose. `key` is passed to `toJSON`, as
 * `JSON.stringify` does. This runs on every write of JSON.
 */
export function findLoss(value: unknown, key: string | number = ''): Loss | undefined {
  if (typeof value !== 'object' || value === null) return findLossInPrimitive(value);
  const { toJSON } = value as { toJSON?: unknown };
  if (typeof toJSON !== 'function') return findLossInObject(value);
  // A Buffer has `toJSON`, but is read back as a plain object.
  if (ArrayBuffer.isView(value)) return createLoss('a Buffer', 'Store it as a Base64 string.');
  if (tagOf(value) === 'Date' && Number.isNaN(+value)) return createLoss('an invalid Date');
  const serialized: unknown = toJSON.call(value, String(key));
  if (serialized === undefined && typeof key === 'number') return createLoss('undefined');
  return typeof serialized === 'object' && serialized !== null
    ? findLossInObject(serialized)
    : findLossInPrimitive(serialized);
}

function findLossInPrimitive(value: unknown): Loss | undefined {
  if (typeof value === 'number')
    return Number.isFinite(value) ? undefined : createLoss(String(value));
  if (typeof value === 'function') return createLoss('a function', 'Call it, or leave it out.');
  if (typeof value === 'bigint' && !('toJSON' in BigInt.prototype)) return createLoss('a BigInt');
  return typeof value === 'symbol' ? createLoss('a symbol') : undefined;
}

function findLossInObject(value: object): Loss | undefined {
  const loss = findHiddenContent(value);
  if (loss !== undefined) return loss;
  if (Array.isArray(value)) return findLossInItems(value);
  for (const name in value) {
    const part = (value as Record<string, unknown>)[name];
    // Skip the most common fields, which are never lost.
    if (typeof part === 'string' || Number.isFinite(part) || !Object.hasOwn(value, name)) continue;
    const partLoss = findLoss(part, name);
    if (partLoss !== undefined) return below(name, partLoss);
  }
  return undefined;
}

function findLossInItems(items: readonly unknown[]): Loss | undefined {
  for (let index = 0; index < items.length; index++) {
    const item = items[index];
    // JSON omits an undefined field, which then reads as undefined. But an item becomes null.
    const loss = item === undefined ? createLoss('undefined') : findLoss(item, index);
    if (loss !== undefined) return below(index, loss);
  }
  return undefined;
}

/** Returns a loss if an object has content outside its own fields, or an array outside its items. */
export function findHiddenContent(value: object): Loss | undefined {
  const prototype = Object.getPrototypeOf(value) as object | null;
  // `Object.keys` would create a string for each index.
  if (Array.isArray(value) && Object.values(value).length > value.length) {
    const field = JSON.stringify(Object.keys(value)[value.length]);
    return createLoss(`an array with the field ${field}`, 'Store [...array], or an object.');
  }
  if (prototype === Object.prototype || prototype === Array.prototype || prototype === null)
    return undefined;
  const tag = tagOf(value);
  // JSON writes these as the primitives that they hold.
  if (tag === 'Number' || tag === 'String' || tag === 'Boolean')
    return findLossInPrimitive(value.valueOf());
  if (tag === 'Promise') return { path: NO_PATH, problem: 'a promise: await it first' };
  const name = (value.constructor as { name?: string } | undefined)?.name || 'object';
  const kind = `${/^[AEIO]/i.test(name) ? 'an' : 'a'} ${name}`;
  // The content of a built-in object, such as a Map or an Error, is not in its fields.
  if (tag !== 'Object' && tag !== 'Array') return createLoss(kind);
  const { hidden, getters, hasMethods } = inspectPrototype(prototype);
  if (hidden !== undefined) return createLoss(`${kind} with ${hidden}`, CLASS_ADVICE);
  const getter = getters.find((each) => readsHiddenState(value, each));
  if (getter !== undefined)
    return createLoss(`${kind} whose ${JSON.stringify(getter)} is not in its fields`, CLASS_ADVICE);
  const isOpaque = hasMethods && tag === 'Object' && Object.keys(value).length === 0;
  return isOpaque ? createLoss(`${kind} without public fields`, CLASS_ADVICE) : undefined;
}

/** Whether a getter gives another value on a copy of the object's fields. */
function readsHiddenState(value: object, getter: string): boolean {
  const read = (object: object): unknown => {
    try {
      return Reflect.get(object, getter);
    } catch {
      return undefined;
    }
  };
  const fields = Array.isArray(value)
    ? [...(value as unknown[])]
    : Object.fromEntries(Object.entries(value));
  const copy = Object.setPrototypeOf(fields, Object.getPrototypeOf(value) as object) as object;
  const [first, ofCopy, second] = [read(value), read(copy), read(value)];
  // A getter that varies by itself, as with the time, says nothing about the object's state.
  return !isDeepStrictEqual(first, ofCopy) && isDeepStrictEqual(first, second);
}

/** What a prototype and its ancestors give to their instances. */
interface Inheritance {
  /** Describes state that is not in an instance's own fields. */
  readonly hidden: string | undefined;
  readonly getters: readonly string[];
  readonly hasMethods: boolean;
}

const NOTHING_INHERITED: Inheritance = { hidden: undefined, getters: [], hasMethods: false };
const inheritances = new WeakMap<object, Inheritance>();
/**
 * Private fields cannot be reflected on, so they are found in the source of their class:
 * as a declaration, as `this.#name` without a call, or as the helper that TypeScript, esbuild,
 * Babel and SWC compile them to.
 */
const PRIVATE_FIELD =
  /\.#[\p{ID_Continue}$]+(?![\p{ID_Continue}$(])|[{};\n]\s*#[\p{ID_Continue}$]+\s*[=;}]|_(?:class_?)?private_?(?:field|add)/iu;

function inspectPrototype(prototype: object | null): Inheritance {
  // Only the `Object.prototype` of a realm has this method of its own.
  if (prototype === null || Object.hasOwn(prototype, 'isPrototypeOf')) return NOTHING_INHERITED;
  const known = inheritances.get(prototype);
  if (known !== undefined) return known;
  const inherited = inspectPrototype(Object.getPrototypeOf(prototype) as object | null);
  const getters = [...inherited.getters];
  let { hidden, hasMethods } = inherited;
  for (const [name, member] of Object.entries(Object.getOwnPropertyDescriptors(prototype))) {
    if (member.get !== undefined) getters.push(name);
    else if (typeof member.value !== 'function') {
      if (member.enumerable) hidden = `the inherited field ${JSON.stringify(name)}`;
    } else if (name !== 'constructor') hasMethods = true;
    else if (PRIVATE_FIELD.test(Function.prototype.toString.call(member.value)))
      hidden ??= 'private fields';
  }
  const inheritance = { hidden, getters, hasMethods };
  inheritances.set(prototype, inheritance);
  return inheritance;
}

function createLoss(description: string, advice = PLAIN_ADVICE): Loss {
  return { path: NO_PATH, problem: `${description}, which JSON cannot represent. ${advice}` };
}

function below(step: string | number, loss: Loss): Loss {
  return { ...loss, path: [step, ...loss.path] };
}
