import { invalidArgument, KvError } from '../../../core/errors.js';
import { checkNoExtra } from '../unknown-options.js';
import { isThenable, jsonCodec, markAsJson, typeOf, type Codec } from './codec.js';
import type { AsJson } from './as-json.js';

/**
 * The subset of Standard Schema (https://standardschema.dev) that the SDK uses. Libraries such as
 * zod, valibot and arktype implement it.
 */
export interface StandardSchema<Output> {
  readonly '~standard': {
    readonly version: 1;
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

/**
 * Creates a codec for typed JSON values: `kv.withCodec(json<User>())`.
 *
 * Without a schema, values are not validated at runtime, and a `Date` is read as its ISO text. With
 * a schema, reads return the schema's output, and a write is rejected if the value would fail
 * validation when read back.
 */
export function json<V>(schema: StandardSchema<V>): Codec<V>;
export function json<V>(schema?: StandardSchema<V>): Codec<AsJson<V>>;
export function json<V>(schema?: StandardSchema<V>, extra?: unknown): Codec<V> {
  checkNoExtra('json', extra);
  if (schema === undefined) return jsonCodec as Codec<V>;
  checkSchema(schema);
  const decode = (bytes: Uint8Array): V => parseWith(schema, 'value', jsonCodec.decode(bytes));
  const encode = (value: V): Uint8Array => {
    const bytes = jsonCodec.encode(value);
    decode(bytes);
    return bytes;
  };
  return markAsJson({ name: 'json', encode, decode }, schema);
}

export function checkSchema(schema: StandardSchema<unknown>): void {
  const standard = (schema as Partial<StandardSchema<unknown>> | null)?.['~standard'];
  if (typeof standard?.validate === 'function') return;
  throw invalidArgument('schema', `must be a Standard Schema, got ${typeOf(schema)}`);
}

/** Returns the schema's output, or throws INVALID_ARGUMENT with its issues, naming `field`. */
export function parseWith<V>(schema: StandardSchema<V>, field: string, value: unknown): V {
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
  if (result.issues === undefined) return result.value;
  const listed = result.issues.slice(0, MAX_LISTED_ISSUES).map(describeIssue);
  const more = result.issues.length - listed.length;
  const rest = more > 0 ? `; and ${more} more` : '';
  const message = `${field}: does not match the schema: ${listed.join('; ')}${rest}`;
  throw new KvError('INVALID_ARGUMENT', message, { advice: SCHEMA_ADVICE });
}

/** Formats an issue as in `address.street: must be a string`. */
function describeIssue({ message, path = [] }: SchemaIssue): string {
  const keys = path.map((part) => String(typeof part === 'object' ? part.key : part));
  return keys.length === 0 ? message : `${keys.join('.')}: ${message}`;
}
