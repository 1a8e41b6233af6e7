// What queues, streams and CRDTs have in common: each has a name, and stores its keys under the
// prefix `KIND/NAME/#`.

import { toLatin1 } from '../../core/bytes.js';
import { invalidArgument } from '../../core/errors.js';
import { decodeText, encodeText, jsonCodec, type Codec } from '../api/codecs/codec.js';
import { checkSchema, type StandardSchema } from '../api/codecs/json.js';
import type { Kv } from '../api/types/kv.js';
import type { Key } from '../api/types/options.js';
import type { SchemaOptions } from '../api/types/patterns.js';
import type { Connection } from '../connection/connection.js';
import { listOptions, checkNames } from '../api/unknown-options.js';
import { allowWhileClosing, type View } from '../keys/view.js';

const SCHEMA_OPTIONS = listOptions<SchemaOptions<unknown>>()(['schema']);
/** How many keys `listPatternNames` reads before it skips the rest of a pattern's keys. */
const NAME_PAGE_KEYS = 256;

/** The dependencies of one queue, stream or CRDT. */
export interface PatternContext {
  /** The namespace that holds the pattern's keys. */
  readonly kv: Kv<unknown>;
  /** Unique among the queues, streams and CRDTs of one connection. */
  readonly id: string;
  readonly timeoutMs: number;
  /** Used only for time, randomness, queuing calls, and noticing that the connection is closing. */
  readonly connection: Connection;
}

/** Creates the context of the pattern under `KIND/NAME/`. */
export function createPatternContext(
  view: View<unknown>,
  kind: string,
  name: string,
): PatternContext {
  const { connection } = view;
  const keys = view.namespace(buildPatternPrefix(kind, name)).withCodec(jsonCodec);
  const { level, zone, timeoutMs } = view.profile.write;
  // Writes under one id may be combined. The id includes the options, so that only writes with
  // equal options are combined.
  const id = `${toLatin1(keys.prefix)}${level} ${timeoutMs} ${zone}`;
  return { kv: keys.toKv(), id, timeoutMs, connection };
}

/** Validates the options of `kv.queue`, `kv.stream` or `kv.streams`, and returns the schema. */
export function parseSchemaOption<T>(
  method: string,
  options: SchemaOptions<T> | undefined,
): StandardSchema<T> | undefined {
  // `~standard` is the property that every Standard Schema has.
  if ('~standard' in Object(options))
    throw invalidArgument('options', `is a schema. Call ${method}(name, { schema })`);
  checkNames(method, SCHEMA_OPTIONS, options);
  const schema = options?.schema;
  if (schema !== undefined) checkSchema(schema);
  return schema;
}

/**
 * Returns a copy of the context whose Kv keeps working while the connection closes. See
 * {@link allowWhileClosing}.
 */
export function allowContextWhileClosing(context: PatternContext): PatternContext {
  return { ...context, kv: allowWhileClosing(context.kv) };
}

/**
 * Validates `name`, and returns the key prefix of a pattern. Names may contain `/`, so the `#`
 * separates the keys of `order` from those of `order/7`.
 */
export function buildPatternPrefix(kind: string, name: string): string {
  if (encodeText('name', name).length > 0 && !name.includes('#')) return `${kind}/${name}/#`;
  throw invalidArgument('name', 'must not be empty or contain "#"');
}

/** Returns the name of the pattern that a key belongs to. The key starts with the name. */
function parsePatternName(key: Uint8Array): string | undefined {
  const end = key.indexOf('#'.charCodeAt(0));
  const text = end < 0 ? undefined : decodeText(key.subarray(0, end));
  return text !== undefined && text.length > 1 && text.endsWith('/')
    ? text.slice(0, -1)
    : undefined;
}

/**
 * Lists the patterns of a kind that have keys under `KIND/PREFIX`, in key order, starting after the
 * name `after`. It reads at most one page of each pattern's keys.
 */
export async function* listPatternNames(
  kv: Kv<unknown>,
  kind: string,
  options: { prefix?: string; after?: string | undefined; signal?: AbortSignal | undefined } = {},
): AsyncGenerator<string> {
  const keys = kv.namespace(`${kind}/`).with({ consistency: 'QUORUM' });
  const { prefix, signal } = options;
  let previous = options.after;
  for (let after = previous && keyAfterPattern(previous); ;) {
    let count = 0;
    const page = keys.scan({ prefix, after, limit: NAME_PAGE_KEYS, keysOnly: true, signal });
    for await (const { key } of page) {
      const name = parsePatternName(key);
      count++;
      after = name === undefined ? key : keyAfterPattern(name);
      if (name === undefined || name === previous) continue;
      previous = name;
      yield name;
    }
    if (count < NAME_PAGE_KEYS) return;
  }
}

/** `$` follows `#` in ASCII, so this key sorts after all keys of the pattern. */
function keyAfterPattern(name: string): Key {
  return `${name}/$`;
}

/**
 * Returns a JSON view of the keys under `prefix`. It always uses QUORUM, because a weaker default
 * could lose jobs and events.
 */
export function createJsonNamespace<T>({ kv }: PatternContext, prefix: string): Kv<T> {
  return kv
    .namespace(prefix)
    .withCodec(jsonCodec as Codec<T>)
    .with({ consistency: 'QUORUM' });
}

/**
 * Pads a number with zeros, so that keys sort in numeric order. A safe integer has at most 16
 * digits.
 */
export function formatSortable(count: number): string {
  return String(count).padStart(16, '0');
}
