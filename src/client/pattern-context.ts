import { invalidArgument, KvError } from '../core/errors.js';
import { encodeText } from './codec.js';
import { json } from './json.js';
import type { Kv } from './kv.js';
import type { Connection } from './connection.js';
import { reportExtra } from './requests/known-options.js';
import { forSteps } from './steps.js';

/** What one queue, stream or merging type is built on. */
export interface PatternContext {
  /** The namespace that holds its keys. */
  readonly kv: Kv<unknown>;
  /** Unique among the queues, streams and merging types of one connection. */
  readonly id: string;
  readonly timeoutMs: number;
  /** Used only for time, randomness, taking turns, and to notice that the connection closes. */
  readonly connection: Connection;
}

/** Returns the context with a Kv of {@link forSteps}. */
export function contextForSteps(context: PatternContext): PatternContext {
  return { ...context, kv: forSteps(context.kv) };
}

/**
 * Builds async methods that take no options, and makes each a call that `close` waits for. An extra
 * argument is reported. Parameters must have no defaults, because `length` does not count those.
 */
export function asCalls<T extends object>(
  context: PatternContext,
  name: string,
  build: (context: PatternContext) => T,
): T {
  const { connection } = context;
  const calls = Object.entries(build(contextForSteps(context))).map(
    ([key, method]: [string, (...given: unknown[]) => Promise<unknown>]) => [
      key,
      async (...given: unknown[]) => {
        reportExtra(connection, `${name}.${key}`, given[method.length]);
        return connection.call(() => method(...given));
      },
    ],
  );
  return Object.fromEntries(calls) as T;
}

/** Names may contain `/`. The `#` keeps the keys of `order` apart from those of `order/7`. */
export function prefixOf(kind: string, name: string): string {
  if (encodeText('name', name).length > 0 && !name.includes('#')) return `${kind}/${name}/#`;
  throw invalidArgument('name', 'must not be empty or contain "#"');
}

/** The keys under `prefix` as JSON. At QUORUM, since weaker defaults would lose jobs and events. */
export function partOf<T>({ kv }: PatternContext, prefix: string): Kv<T> {
  return kv.namespace(prefix).withCodec(json<T>()).with({ consistency: 'QUORUM' });
}

/** Digits that sort as their numbers do. */
export function sortable(count: number): string {
  return String(count).padStart(16, '0');
}

/** Whether this is a failure of the cluster, and not of what was asked. */
export function isTransient(error: unknown): error is KvError {
  return (
    error instanceof KvError &&
    !['INVALID_ARGUMENT', 'FORBIDDEN', 'UNAUTHENTICATED'].includes(error.code)
  );
}

/** The error of a call whose earlier requests have taken effect. */
export function partlyDone(error: unknown, advice: string): unknown {
  if (!(error instanceof KvError)) return error;
  return new KvError(error.code, error.message, { outcome: 'unknown', advice, cause: error });
}
