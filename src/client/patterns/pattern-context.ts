import { invalidArgument } from '../../core/errors.js';
import { encodeText, jsonCodec } from '../api/codecs/codec.js';
import { json } from '../api/codecs/json.js';
import type { Kv } from '../api/types/kv.js';
import type { Connection } from '../connection/connection.js';
import { reportExtra } from '../api/unknown-options.js';
import { allowWhileClosing, type View } from '../keys/view.js';

/** The dependencies of one queue, stream or CRDT. */
export interface PatternContext {
  /** The namespace that holds its keys. */
  readonly kv: Kv<unknown>;
  /** Unique among the queues, streams and CRDTs of one connection. */
  readonly id: string;
  readonly timeoutMs: number;
  /** Used only for time, randomness, queuing calls, and noticing that the connection is closing. */
  readonly connection: Connection;
}

/** Creates the context of the pattern under `KIND/NAME/`. `extra` is a surplus argument to report. */
export function createPatternContext(
  view: View<unknown>,
  kind: string,
  name: string,
  extra?: unknown,
): PatternContext {
  const { connection } = view;
  reportExtra(connection, kind, extra);
  const keys = view.namespace(buildPatternPrefix(kind, name)).withCodec(jsonCodec);
  const { level, zone, timeoutMs } = view.profile.write;
  // Writes under one id may be combined. The id includes the options, so that only writes with
  // equal options are combined.
  const id = `${Buffer.from(keys.prefix).toString()}${level} ${timeoutMs} ${zone}`;
  return { kv: keys.toKv(), id, timeoutMs, connection };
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

/**
 * Returns a JSON view of the keys under `prefix`. It always uses QUORUM, because a weaker default
 * could lose jobs and events.
 */
export function createJsonNamespace<T>({ kv }: PatternContext, prefix: string): Kv<T> {
  return kv.namespace(prefix).withCodec(json<T>()).with({ consistency: 'QUORUM' });
}

/** Pads a number with zeros, so that keys sort in numeric order. */
export function formatSortable(count: number): string {
  return String(count).padStart(16, '0');
}
