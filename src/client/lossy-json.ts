import { invalidArgument } from '../core/errors.js';
import { sharedByAllCopies, tagOf } from '../core/realms.js';
import { typeOf, WRITES_JSON, type Codec } from './codec.js';

/** A part of a value that JSON writes as `{}` or `null`, or otherwise cannot give back. */
interface Loss {
  /** As in `.items[3].tags`. */
  readonly path: string;
  readonly what: string;
}

const ADVICE = 'Store a plain object, an array, a string or a finite number in its place.';
/** Paths may contain ids, and so be ever new. */
const MOST_WARNINGS = 100;
const warned = sharedByAllCopies('lossyJsonWarnings', new Set<string>());

/**
 * If `codec` writes JSON, the result warns of values that would be lost, once for each path. With
 * `strict` it refuses them. Codecs belong to no connection, so they cannot decide that themselves.
 */
export function withLossCheck<V>(codec: Codec<V>, strict: boolean): Codec<V> {
  if (!(WRITES_JSON in Reflect.get(codec, 'encode'))) return codec;
  return {
    name: codec.name,
    encode(value) {
      // Encoding comes first, because it refuses a value with a cycle.
      const bytes = codec.encode(value);
      const loss = lossIn(value, '');
      if (loss !== undefined) report(loss, strict);
      return bytes;
    },
    decode: (bytes) => codec.decode(bytes),
  };
}

function report({ path, what }: Loss, strict: boolean): void {
  const problem = `value${path} is ${what}, which JSON cannot hold. ${ADVICE}`;
  if (strict) throw invalidArgument('value', problem);
  const kind = problem.replaceAll(/\d+/g, '');
  if (warned.has(kind) || warned.size === MOST_WARNINGS) return;
  warned.add(kind);
  process.emitWarning(problem, {
    type: 'QuorateWarning',
    code: 'QUORATE_LOSSY_JSON',
    detail: 'The value is stored without it. connect({ strict: true }) makes this an error.',
  });
}

/** The first loss. Runs for every value that is written, so it allocates nothing until it finds one. */
function lossIn(value: unknown, key: string | number): Loss | undefined {
  if (typeof value === 'number') return Number.isFinite(value) ? undefined : lossOf(String(value));
  if (typeof value !== 'object' || value === null) return undefined;
  const { toJSON } = value as { toJSON?: unknown };
  if (typeof toJSON !== 'function') return lossInParts(value);
  if (ArrayBuffer.isView(value)) return undefined;
  if (tagOf(value) === 'Date') return Number.isNaN(+value) ? lossOf('an invalid Date') : undefined;
  const written: unknown = toJSON.call(value, String(key));
  return typeof written === 'object' && written ? lossInParts(written) : lossIn(written, key);
}

function lossInParts(value: object): Loss | undefined {
  if (Array.isArray(value)) {
    for (let at = 0; at < value.length; at++) {
      const item: unknown = value[at];
      // An object leaves out such a field, but an array writes null.
      const isNull = item === undefined || typeof item === 'function' || typeof item === 'symbol';
      const loss = isNull ? lossOf(item ? `a ${typeof item}` : 'undefined') : lossIn(item, at);
      if (loss !== undefined) return { ...loss, path: `[${at}]${loss.path}` };
    }
    return undefined;
  }
  if (value.constructor !== Object && hidesContent(value)) {
    const type = typeOf(value);
    return lossOf(`${/^[AEIO]/.test(type) ? 'an' : 'a'} ${type}`);
  }
  for (const name in value) {
    const part = (value as Record<string, unknown>)[name];
    if (typeof part === 'string' || Number.isFinite(part)) continue;
    const loss = Object.hasOwn(value, name) && lossIn(part, name);
    if (!loss) continue;
    const step = /^[a-z_$][\w$]*$/i.test(name) ? `.${name}` : `[${JSON.stringify(name)}]`;
    return { ...loss, path: step + loss.path };
  }
  return undefined;
}

/** Whether `value` is a built-in object whose content is not in its fields, such as a Set. */
function hidesContent(value: object): boolean {
  const tag = tagOf(value);
  if (tag === 'Object' || tag === 'Number' || tag === 'String' || tag === 'Boolean') return false;
  return tag === 'Error' || ArrayBuffer.isView(value) || Object.keys(value).length === 0;
}

function lossOf(what: string): Loss {
  return { path: '', what };
}
