// Detects data that `JSON.stringify` would silently lose, such as a Set, NaN or a Buffer, whenever
// the application writes a value with a JSON codec. A loss causes a process warning, or an error if
// the connection has the `strict` option.

import { invalidArgument } from '../../../core/errors.js';
import { getSharedGlobal, tagOf } from '../../../core/realms.js';
import { READS_JSON, typeOf, WRITES_JSON, type Codec, type JsonFormat } from './codec.js';

/** The field names and array indexes that lead to a part of a value. */
export type JsonPath = readonly (string | number)[];

/** A part of a value that JSON writes as `{}` or `null`, or otherwise cannot give back. */
interface Loss {
  readonly path: JsonPath;
  /** A description for the message, such as "a Set" or "NaN". */
  readonly description: string;
}

const ADVICE = 'Store a plain object, an array, a string or a finite number in its place.';
/**
 * Bounds the set of emitted warnings. Paths may contain ids, so there can be any number of them.
 */
const MAX_WARNINGS = 100;
const warned = getSharedGlobal('lossyJsonWarnings', new Set<string>());
const NO_PATH: JsonPath = [];

interface CheckedCodec<V> extends Codec<V> {
  /** The codec's schema, or `true` for JSON without a schema. */
  readonly [READS_JSON]?: JsonFormat | undefined;
}

/**
 * Wraps a JSON codec so that it warns, once per path, about values that would be lost, or rejects
 * them if `strict` is set. Other codecs are returned unchanged. A codec cannot do this itself,
 * because `strict` is an option of the connection.
 */
export function withLossCheck<V>(codec: Codec<V>, strict: boolean): Codec<V> {
  // Only a JSON codec has the marker symbol `WRITES_JSON` on its `encode` method.
  if (!(WRITES_JSON in Reflect.get(codec, 'encode'))) return codec;
  const checked: CheckedCodec<V> = {
    name: codec.name,
    encode(value) {
      // Encode first: it rejects circular values, on which `findLoss` would never end.
      const bytes = codec.encode(value);
      reportLoss(value, NO_PATH, strict);
      return bytes;
    },
    decode: (bytes) => codec.decode(bytes),
    // A JSON codec keeps its schema on `decode`. Copy the schema for `jsonFormatOf`.
    [READS_JSON]: Reflect.get(Reflect.get(codec, 'decode'), READS_JSON) as JsonFormat | undefined,
  };
  return checked;
}

/** Returns the format of a codec from {@link withLossCheck}, or undefined for a custom codec. */
export function jsonFormatOf<V>(codec: CheckedCodec<V>): JsonFormat | undefined {
  return codec[READS_JSON];
}

/** Reports the first part of `value` that JSON cannot hold. `path` leads to `value` itself. */
export function reportLoss(value: unknown, path: JsonPath, strict: boolean): void {
  const loss = findLoss(value);
  if (loss === undefined) return;
  const location = formatPath([...path, ...loss.path]);
  reportLossyWrite(
    `${location} is ${loss.description}, which JSON cannot represent. ${ADVICE}`,
    strict,
  );
}

/** Formats a path as in `value.items[3].tags`. */
export function formatPath(path: JsonPath): string {
  const steps = path.map((step) =>
    /^[a-z_$][\w$]*$/i.test(String(step)) ? `.${step}` : `[${JSON.stringify(step)}]`,
  );
  return `value${steps.join('')}`;
}

/** Warns once about `problem`, or throws if `strict`. */
export function reportLossyWrite(problem: string, strict: boolean): void {
  if (strict) throw invalidArgument('value', problem);
  // Paths that differ only in digits, such as array indexes, share one warning.
  const warningKey = problem.replaceAll(/\d+/g, '');
  if (warned.has(warningKey) || warned.size === MAX_WARNINGS) return;
  warned.add(warningKey);
  process.emitWarning(problem, {
    type: 'QuorateWarning',
    code: 'QUORATE_LOSSY_JSON',
    detail: 'The value is stored anyway. connect({ strict: true }) makes this an error.',
  });
}

/**
 * Returns the first part of `value` that JSON would lose. `key` is passed to `toJSON`, as
 * `JSON.stringify` does. This runs on every write, so it allocates nothing unless it finds a loss.
 */
export function findLoss(value: unknown, key: string | number = ''): Loss | undefined {
  if (typeof value === 'number')
    return Number.isFinite(value) ? undefined : createLoss(String(value));
  if (typeof value !== 'object' || value === null) return undefined;
  const { toJSON } = value as { toJSON?: unknown };
  if (typeof toJSON !== 'function') return findLossInChildren(value);
  // A Buffer has `toJSON`, but is read back as a plain object.
  if (ArrayBuffer.isView(value)) return createLoss('a Buffer');
  if (tagOf(value) === 'Date')
    return Number.isNaN(+value) ? createLoss('an invalid Date') : undefined;
  const serialized: unknown = toJSON.call(value, String(key));
  return typeof serialized === 'object' && serialized
    ? findLossInChildren(serialized)
    : findLoss(serialized, key);
}

function findLossInChildren(value: object): Loss | undefined {
  if (Array.isArray(value)) {
    for (let index = 0; index < value.length; index++) {
      const item: unknown = value[index];
      // `JSON.stringify` omits these values from an object, but turns them into null in an array.
      const isNull = item === undefined || typeof item === 'function' || typeof item === 'symbol';
      const loss = isNull
        ? createLoss(item === undefined ? 'undefined' : `a ${typeof item}`)
        : findLoss(item, index);
      if (loss !== undefined) return { ...loss, path: [index, ...loss.path] };
    }
    return undefined;
  }
  if (value.constructor !== Object && hidesContent(value)) {
    const type = typeOf(value);
    return createLoss(`${/^[AEIO]/.test(type) ? 'an' : 'a'} ${type}`);
  }
  for (const name in value) {
    const part = (value as Record<string, unknown>)[name];
    // Skip the most common fields, which are never lost.
    if (typeof part === 'string' || Number.isFinite(part)) continue;
    if (!Object.hasOwn(value, name)) continue;
    const loss = findLoss(part, name);
    if (loss) return { ...loss, path: [name, ...loss.path] };
  }
  return undefined;
}

/** Whether `value` is a built-in object whose content is not in its fields, such as a Set. */
export function hidesContent(value: object): boolean {
  const tag = tagOf(value);
  // JSON writes these types in full: ordinary objects, and boxed primitives.
  if (tag === 'Object' || tag === 'Number' || tag === 'String' || tag === 'Boolean') return false;
  // An error loses its message, and a typed array its type. Any other object without fields, such
  // as a Map, would be written as `{}`.
  return tag === 'Error' || ArrayBuffer.isView(value) || Object.keys(value).length === 0;
}

function createLoss(description: string): Loss {
  return { path: NO_PATH, description };
}
