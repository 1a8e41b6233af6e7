// Helpers shared by the patterns: queues, streams and merging (CRDT) types, which the SDK builds on
// top of ordinary keys.

import { invalidArgument, KvError } from '../../core/errors.js';
import { encodeText } from '../api/codecs/codec.js';
import { json } from '../api/codecs/json.js';
import type { Kv } from '../api/types/kv.js';
import type { Connection } from '../connection/connection.js';
import { reportExtra } from '../api/unknown-options.js';
import { allowWhileClosing } from '../keys/view.js';

/** The dependencies of one queue, stream or merging type. */
export interface PatternContext {
  /** The namespace that holds its keys. */
  readonly kv: Kv<unknown>;
  /** Unique among the queues, streams and merging types of one connection. */
  readonly id: string;
  readonly timeoutMs: number;
  /** Used only for time, randomness, queuing calls, and noticing that the connection is closing. */
  readonly connection: Connection;
}

/**
 * Returns a copy of the context whose Kv keeps working while the connection closes. See
 * {@link allowWhileClosing}.
 */
export function allowContextWhileClosing(context: PatternContext): PatternContext {
  return { ...context, kv: allowWhileClosing(context.kv) };
}

/**
 * Builds an object of async methods that take no options, and wraps each method so that `close`
 * waits for it and an unexpected extra argument is reported. The methods' parameters must have no
 * defaults, because `Function.length` does not count those.
 */
export function buildTrackedMethods<T extends object>(
  context: PatternContext,
  name: string,
  build: (context: PatternContext) => T,
): T {
  const { connection } = context;
  const calls = Object.entries(build(allowContextWhileClosing(context))).map(
    ([key, method]: [string, (...args: unknown[]) => Promise<unknown>]) => [
      key,
      async (...args: unknown[]) => {
        reportExtra(connection, `${name}.${key}`, args[method.length]);
        return connection.call(() => method(...args));
      },
    ],
  );
  return Object.fromEntries(calls) as T;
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

/**
 * Returns whether the error is a cluster failure that may pass, rather than a problem with the
 * request itself.
 */
export function isTransient(error: unknown): error is KvError {
  return (
    error instanceof KvError &&
    !['INVALID_ARGUMENT', 'FORBIDDEN', 'UNAUTHENTICATED'].includes(error.code)
  );
}

/**
 * Converts the error of a call that failed after some of its requests took effect. Its outcome
 * becomes `unknown`.
 */
export function toPartialFailure(error: unknown, advice: string): unknown {
  if (!(error instanceof KvError)) return error;
  return new KvError(error.code, error.message, { outcome: 'unknown', advice, cause: error });
}
