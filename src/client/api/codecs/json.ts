import { invalidArgument, KvError } from '../../../core/errors.js';
import { checkNoExtra } from '../unknown-options.js';
import {
  decodeText,
  isThenable,
  jsonCodec,
  markAsJson,
  tryOrUndefined,
  typeOf,
  type Codec,
} from './codec.js';
import type { AsJson } from './as-json.js';
import { findDifference, parseJsonTree, pathOf } from './json-tree.js';
import { findLoss, formatPath, type JsonPath } from './lossy-json.js';

/**
 * The subset of Standard Schema (https://standardschema.dev) that the SDK uses. Libraries such as
 * zod, valibot and arktype implement it.
 */
export interface StandardSchema<Output, Input = unknown> {
  readonly '~standard': {
    readonly version: 1;
    readonly types?: { readonly input: Input } | undefined;
    readonly validate: (value: unknown) => SchemaResult<Output> | Promise<SchemaResult<Output>>;
  };
}

type SchemaResult<Output> =
  | { readonly value: Output; readonly issues?: undefined }
  | { readonly issues: readonly SchemaIssue[] };

interface SchemaIssue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

/** The maximum number of validation issues that an error message lists. */
const MAX_LISTED_ISSUES = 3;
const SCHEMA_ADVICE =
  'Correct the value or the schema. A schema gets the value as JSON, in which a Date is text: use z.coerce.date() in zod, or v.toDate() in valibot.';
const CONVERTED = 'is converted by the schema to something';
const ONE_WAY_ADVICE =
  'A write stores the output of the schema. Convert this field outside the schema, or use a custom codec that converts both ways.';

/**
 * Creates a codec for typed JSON values: `kv.withCodec(json<User>())`.
 *
 * Without a schema, values are not validated at runtime, and a `Date` is read as its ISO text. With
 * a schema, reads return the schema's output, and writes store it: defaults are filled in, and
 * unknown fields are dropped. A write fails if the schema would reject or change its own output.
 */
export function json<V, In = unknown>(
  schema: StandardSchema<V, In>,
): Codec<V, unknown extends In ? never : In>;
export function json<V>(schema?: StandardSchema<V>): Codec<AsJson<V>>;
export function json<V>(schema?: StandardSchema<V>, extra?: unknown): Codec<V> {
  checkNoExtra('json', extra);
  if (schema === undefined) return jsonCodec as Codec<V>;
  checkSchema(schema);
  const decode = (bytes: Uint8Array): V => parseWith(schema, 'value', jsonCodec.decode(bytes));
  const encode = (value: V): Uint8Array => encodeOutput(schema, 'value', jsonCodec.encode(value));
  return markAsJson({ name: 'json', encode, decode }, schema);
}

export function checkSchema(schema: StandardSchema<unknown>): void {
  const standard = (schema as Partial<StandardSchema<unknown>> | null)?.['~standard'];
  if (typeof standard?.validate === 'function') return;
  throw invalidArgument('schema', `must be a Standard Schema, got ${typeOf(schema)}`);
}

/**
 * Returns what a write through `schema` stores for the JSON `input`: the schema's output. Throws
 * INVALID_ARGUMENT, naming `field`, unless a read would return that output unchanged.
 */
export function encodeOutput<V>(
  schema: StandardSchema<V>,
  field: string,
  input: Uint8Array,
): Uint8Array {
  const given = decodeText(input) as string;
  const output = parseWith(schema, field, JSON.parse(given));
  const text = tryOrUndefined(() => JSON.stringify(output));
  if (text === given) return input;
  const loss = tryOrUndefined(() => findLoss(output));
  if (loss || text === undefined)
    throw refuseOutput(field, loss?.path ?? [], `${CONVERTED} that JSON cannot hold`);
  const again = validate(schema, field, JSON.parse(text));
  if (again.issues !== undefined)
    throw refuseOutput(field, keysOf(again.issues[0]), `${CONVERTED} that it rejects`);
  const reread = tryOrUndefined(() => JSON.stringify(again.value));
  if (reread === text) return Buffer.from(text);
  const stored = parseJsonTree(text);
  const changed = findDifference(stored, reread === undefined ? undefined : parseJsonTree(reread));
  if (changed) throw refuseOutput(field, pathOf(changed), 'would be converted again by every read');
  return Buffer.from(text);
}

function refuseOutput(field: string, path: JsonPath, problem: string): KvError {
  const message = `${field}: ${formatPath(path, field)} ${problem}; nothing was written`;
  return new KvError('INVALID_ARGUMENT', message, { advice: ONE_WAY_ADVICE });
}

/** Returns the schema's output, or throws INVALID_ARGUMENT with its issues, naming `field`. */
export function parseWith<V>(schema: StandardSchema<V>, field: string, value: unknown): V {
  const result = validate(schema, field, value);
  if (result.issues === undefined) return result.value;
  const listed = result.issues.slice(0, MAX_LISTED_ISSUES).map(describeIssue);
  const more = result.issues.length - listed.length;
  const rest = more > 0 ? `; and ${more} more` : '';
  const message = `${field}: does not match the schema: ${listed.join('; ')}${rest}`;
  throw new KvError('INVALID_ARGUMENT', message, { advice: SCHEMA_ADVICE });
}

function validate<V>(schema: StandardSchema<V>, field: string, value: unknown): SchemaResult<V> {
  const result = schema['~standard'].validate(value);
  if (isThenable(result)) {
    // Nobody awaits the promise. Without a handler its rejection would end the process.
    result.then(undefined, () => undefined);
    // zod also returns a promise, a rejected one, if a transform or refinement throws.
    throw invalidArgument(
      field,
      'cannot be validated: either a transform or refinement of the schema threw on it, or the schema is asynchronous, which a codec does not support',
    );
  }
  return result;
}

/** Formats an issue as in `address.street: must be a string`. */
function describeIssue(issue: SchemaIssue): string {
  const keys = keysOf(issue);
  return keys.length === 0 ? issue.message : `${keys.join('.')}: ${issue.message}`;
}

function keysOf(issue: SchemaIssue | undefined): JsonPath {
  return Array.from(issue?.path ?? [], (part) => {
    const key = typeof part === 'object' ? part.key : part;
    return typeof key === 'number' ? key : String(key);
  });
}
