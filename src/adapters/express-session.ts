// The session store for express-session. Each session is one JSON value, whose time to live follows
// the session's cookie.

import { isDeepStrictEqual } from 'node:util';
import { bytesCodec } from '../client/codec.js';
import { json } from '../client/json.js';
import type { Kv } from '../client/kv.js';
import { checkInteger } from '../client/requests/request-options.js';
import { cloneJson, encodeJson } from '../client/requests/entry.js';
import { transactorOf } from '../client/transactions/inserts.js';
import { invalidArgument } from '../core/errors.js';
import { MAX_TTL_MS } from '../core/limits.js';
import { callGuarded } from '../client/callback-errors.js';
import { systemClock } from '../io/ports/clock.js';
import { allowWhileClosing } from '../client/allow-while-closing.js';
import { CallOrder } from './call-order.js';
import { checkKv } from './check-kv.js';
import { toTtlOption } from './ttl-option.js';
import { listOptions, reportUnknown } from '../client/requests/known-options.js';

export interface SessionStoreOptions {
  /** The key prefix for sessions. Default: `sess/`. */
  readonly prefix?: string | undefined;
  /**
   * How long to keep an idle session whose cookie has no `maxAge` or `expires`. Default: one day.
   */
  readonly ttlMs?: number | undefined;
}

interface SessionData {
  readonly cookie?: {
    /**
     * The remaining time in milliseconds. It is on a live cookie, but not in the serialized form.
     */
    readonly maxAge?: number | null;
    readonly originalMaxAge?: number | null;
    readonly expires?: Date | string | null;
  };
}

/**
 * A session is stored slightly longer than its cookie is valid. The margin is this fraction of the
 * cookie's lifetime, up to this maximum. Until the margin is used up, a request that only reads
 * does not need to renew the session.
 */
const [MARGIN_FRACTION, MAX_MARGIN_MS] = [0.02, 60_000];

type Callback = (error: unknown, result?: unknown) => void;

/** Creates a store for express-session: `session({ store: quorateStore(session, kv), ... })`. */
export function quorateStore<Store extends object>(
  library: { readonly Store: abstract new () => Store },
  kv: Pick<Kv<unknown>, 'withCodec'>,
  options: SessionStoreOptions = {},
): Store {
  checkKv(kv);
  reportUnknown(
    kv,
    'quorateStore',
    listOptions<SessionStoreOptions>()(['prefix', 'ttlMs']),
    options,
  );
  const { prefix = 'sess/', ttlMs = 86_400_000 } = options;
  if (typeof library?.Store !== 'function') {
    throw invalidArgument('library', 'must be express-session, as in quorateStore(session, kv)');
  }
  checkInteger('ttlMs', ttlMs, 1, MAX_TTL_MS);
  // The next request must see a logout, regardless of the defaults of `kv` and of clock skew.
  const sessions = allowWhileClosing(kv.withCodec(json<SessionData>()))
    .namespace(prefix)
    .with({ consistency: 'LINEARIZABLE' });
  const bytes = sessions.withCodec(bytesCodec);
  const order = new CallOrder(bytes);
  const { connection } = transactorOf(sessions).parts;
  const set = async (id: string, data: SessionData): Promise<unknown> => {
    const { ttlOption } = computeLifetime(data, ttlMs);
    const encoded = encodeJson(data, connection.strict);
    return order.write([id], () =>
      ttlOption ? bytes.put(id, encoded, ttlOption) : bytes.delete(id),
    );
  };
  const touch = async (id: string, data: SessionData): Promise<void> => {
    const { remainingMs, marginMs, ttlOption } = computeLifetime(data, ttlMs);
    const dueAtMs = connection.wallMs() + remainingMs;
    const renewed = cloneJson(data.cookie ? { cookie: data.cookie } : {}, connection.strict);
    const renew = async (): Promise<unknown> => {
      if (ttlOption === undefined) return sessions.delete(id);
      const found = await sessions.getEntry(id);
      if (found === undefined) return;
      const spareMs = (found.expiresAtMs ?? Infinity) - dueAtMs;
      // Skip the write if the stored expiry is close enough. Twice the margin is allowed, because
      // another request may have renewed the session since this one started.
      if (spareMs >= 0 && spareMs <= 2 * marginMs && hasSameCookie(found.value, renewed)) return;
      // Update the stored cookie too, because the next `save` derives the session's lifetime from
      // it.
      return sessions.atomic(id, (current) => current && { ...current, ...renewed }, ttlOption);
    };
    // A web page makes many requests at once. Touches that have the same cookie and nearly the same
    // expiry need not wait for each other.
    const group = JSON.stringify([
      withoutExpiry(renewed.cookie),
      Math.round(remainingMs / marginMs),
    ]);
    await order.multiStepWrite([id], renew, group);
  };
  const all = async (): Promise<Record<string, SessionData>> => {
    const entries: [string, SessionData][] = [];
    for await (const { keyText, value } of sessions.scan({ consistency: 'QUORUM' }))
      entries.push([keyText, value]);
    return Object.fromEntries(entries);
  };
  const get = (id: string) => order.read([id], () => sessions.get(id));
  const destroy = (id: string) => order.write([id], () => sessions.delete(id));
  const length = () => order.scan(() => sessions.count(''));
  return Object.assign(new (library.Store as new () => Store)(), {
    get: (id: string, done: Callback) => forwardToCallback(get(id), done),
    set: (id: string, data: SessionData, done?: Callback) => forwardToCallback(set(id, data), done),
    touch: (id: string, data: SessionData, done?: Callback) =>
      forwardToCallback(touch(id, data), done),
    destroy: (id: string, done?: Callback) => forwardToCallback(destroy(id), done),
    all: (done: Callback) => forwardToCallback(order.scan(all), done),
    length: (done: Callback) => forwardToCallback(length(), done),
    clear: (done?: Callback) => forwardToCallback(order.clear(), done),
  });
}

/**
 * Computes the cookie's remaining time, the margin, and the TTL option with which to store the
 * session. `ttlOption` is undefined if the session has expired and must be deleted.
 */
function computeLifetime(data: SessionData, defaultMs: number) {
  // All three are `false` after `cookie.expires = false`.
  const { maxAge, originalMaxAge, expires } = data?.cookie ?? {};
  let [remainingMs, totalMs] = [maxAge, originalMaxAge].map((ms) =>
    typeof ms === 'number' ? ms : undefined,
  );
  if (remainingMs === undefined && expires) {
    remainingMs = new Date(expires).getTime() - systemClock.wallMs();
    totalMs = remainingMs;
  }
  remainingMs ??= totalMs ?? defaultMs;
  if (Number.isNaN(remainingMs)) {
    const field = expires ? 'cookie.expires' : 'cookie.maxAge';
    throw invalidArgument(field, `is no valid time: ${String(expires || remainingMs)}`);
  }
  const marginMs = Math.min(Math.max(MARGIN_FRACTION * (totalMs || remainingMs), 0), MAX_MARGIN_MS);
  const storedMs = remainingMs + marginMs;
  return { remainingMs, marginMs, ttlOption: storedMs > 0 ? toTtlOption(storedMs) : undefined };
}

/** Returns whether two sessions' cookies are equal apart from their remaining time. */
function hasSameCookie(current: SessionData, { cookie = current.cookie }: SessionData): boolean {
  return isDeepStrictEqual(withoutExpiry(current.cookie), withoutExpiry(cookie));
}

function withoutExpiry(cookie: SessionData['cookie']): object {
  return { ...cookie, expires: undefined, maxAge: undefined };
}

/** Passes the outcome of `request` to a Node.js-style callback. */
function forwardToCallback(request: Promise<unknown>, callback: Callback | undefined): void {
  request.then(
    (result) => callGuarded(() => callback?.(null, result)),
    (error: unknown) => callGuarded(() => callback?.(error)),
  );
}
