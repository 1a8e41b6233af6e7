import { invalidArgument } from '../core/errors.js';
import { isThenable, jsonCodec, markedAsJson, typeOf, type Codec } from './codec.js';

/**
 * The part of Standard Schema (https://standardschema.dev) that is used here. Schemas of zod,
 * valibot, arktype and others have it.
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

const ISSUES_NAMED = 3;

/**
 * A codec for JSON values of one type: `kv.withCodec(json<User>())`.
 *
 * Without a schema the type is not checked when the program runs. With a schema, a read returns
 * what the schema makes of the stored value. A write is refused if the schema would not accept the
 * value when it is read again.
 */
export function json<V>(schema?: StandardSchema<V>): Codec<V> {
  if (schema === undefined) return jsonCodec as Codec<V>;
  const standard = (schema as Partial<StandardSchema<V>> | null)?.['~standard'];
  if (typeof standard?.validate !== 'function') {
    throw invalidArgument('schema', `must be a Standard Schema, got ${typeOf(schema)}`);
  }
  const decode = (bytes: Uint8Array): V => checked(standard.validate(jsonCodec.decode(bytes)));
  return markedAsJson({
    name: 'json',
    encode(value) {
      const bytes = jsonCodec.encode(value);
      decode(bytes);
      return bytes;
    },
    decode,
  });
}

function checked<V>(result: SchemaResult<V> | Promise<SchemaResult<V>>): V {
  if (isThenable(result)) {
    // Nobody awaits the promise. Without a handler its rejection would end the process.
    result.then(undefined, () => undefined);
    throw invalidArgument(
      'schema',
      'is asynchronous; a codec needs a schema that validates synchronously',
    );
  }
  if (result.issues === undefined) return result.value;
  const named = result.issues.slice(0, ISSUES_NAMED).map(describeIssue);
  const more = result.issues.length - named.length;
  const rest = more > 0 ? `; and ${more} more` : '';
  throw invalidArgument('value', `does not fit the schema: ${named.join('; ')}${rest}`);
}

/** `address.street: must be a string`. */
function describeIssue({ message, path = [] }: SchemaIssue): string {
  const keys = path.map((part) => String(typeof part === 'object' ? part.key : part));
  return keys.length === 0 ? message : `${keys.join('.')}: ${message}`;
}
