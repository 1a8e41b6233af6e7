// The session store for express-session. Each session is one JSON value, whose time to live follows
// the session's cookie.

import { isDeepStrictEqual } from 'node:util';
import { checkInteger, checkObject, isObject } from '../client/api/checks.js';
import { bytesCodec, jsonCodec } from '../client/api/codecs/codec.js';
import { json } from '../client/api/codecs/json.js';
import type { Kv } from '../client/api/types/kv.js';
import { cloneJson, encodeJson } from '../client/api/entry.js';
import { invalidArgument } from '../core/errors.js';
import { MAX_TTL_MS } from '../core/limits.js';
import { callGuarded } from '../client/api/callback-errors.js';
import { systemClock } from '../io/ports/clock.js';
import { allowWhileClosing, viewOf } from '../client/keys/view.js';
import { CallOrder } from './call-order.js';
import { checkKv } from './check-kv.js';
import { SessionChanges, type SessionFields } from './session-changes.js';
import { toTtlOption } from './ttl-option.js';
import { listOptions, checkNames } from '../client/api/unknown-options.js';

export interface SessionStoreOptions {
  /** The key prefix for sessions. Default: `sess/`. */
  readonly prefix?: string | undefined;
  /**
   * How long to keep an idle session whose cookie has no `maxAge` or `expires`. Default: one day.
   */
  readonly ttlMs?: number | undefined;
}

interface SessionData {
  /** Set on a request's session. It is not enumerable, and so is not stored. */
  readonly id?: unknown;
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
 * A session is stored slightly longer than its cookie is valid, so that most calls of `touch` need
 * not write. This *margin* is `MARGIN_FRACTION` of the cookie's lifetime, but at most
 * `MAX_MARGIN_MS`.
 *
 * For example, the session of a 10-minute cookie is stored for 10 minutes and 12 seconds. A request
 * 5 seconds later extends the cookie by 5 seconds. The stored session still outlasts the cookie, so
 * nothing is written.
 */
const MARGIN_FRACTION = 0.02;
const MAX_MARGIN_MS = 60_000;

const DAY_MS = 86_400_000;

type Callback = (error: unknown, result?: unknown) => void;

/** The method of express-session's `Store` that turns loaded data into `request.session`. */
type CreateSession = (request: unknown, data: SessionData) => SessionData;

/** Creates a store for express-session: `session({ store: quorateStore(session, kv), ... })`. */
export function quorateStore<Store extends object>(
  library: { readonly Store: abstract new () => Store },
  kv: Pick<Kv<unknown>, 'withCodec'>,
  options: SessionStoreOptions = {},
): Store {
  checkKv(kv);
  checkNames('quorateStore', listOptions<SessionStoreOptions>()(['prefix', 'ttlMs']), options);
  const { prefix = 'sess/', ttlMs = DAY_MS } = options;
  if (typeof library?.Store !== 'function') {
    throw invalidArgument('library', 'must be express-session, as in quorateStore(session, kv)');
  }
  checkInteger('ttlMs', ttlMs, 1, MAX_TTL_MS);
  // A touch makes several requests, and must be able to finish them during `kv.close()`.
  const sessions = allowWhileClosing(kv.withCodec(json<SessionData>()))
    .namespace(prefix)
    // The next request must see a logout, regardless of the defaults of `kv` and of clock skew.
    .with({ consistency: 'LINEARIZABLE' });
  const bytes = sessions.withCodec(bytesCodec);
  // Keeps the calls on each session in the order in which express-session made them.
  const order = new CallOrder(bytes);
  const { connection } = viewOf(sessions);
  const records = sessions.withCodec(json<SessionFields>());
  /** The objects that are copies of a stored session. Saving one never creates the session. */
  const copies = new WeakMap<object, SessionChanges>();
  const trackCopy = (id: string, data: SessionData | undefined): SessionData | undefined => {
    if (isObject(data)) copies.set(data, new SessionChanges(id, structuredClone({ ...data })));
    return data;
  };
  const changesOf = (id: string, data: SessionData): SessionChanges | undefined => {
    const changes = copies.get(data);
    return changes?.id === id ? changes : undefined;
  };
  const set = async (id: string, data: SessionData): Promise<unknown> => {
    checkObject('session', data);
    const { ttlOption } = computeLifetime(data, ttlMs);
    if (ttlOption === undefined) return destroy(id);
    const encoded = encodeJson(data);
    const put = () => bytes.put(id, encoded, ttlOption);
    // An object that is neither a request's session nor a copy always replaces the session.
    if (data.id !== id && changesOf(id, data) === undefined) return order.write([id], put);
    const fields = jsonCodec.decode(encoded) as SessionFields;
    const save = async (): Promise<unknown> => {
      const changes = changesOf(id, data);
      // A session that has ended since it was loaded stays ended. That is no error, because
      // express-session saves after the response has begun, and an error would cut it off.
      if (changes !== undefined)
        return changes.save(fields, (apply) =>
          records.atomic(id, (stored) => stored && apply(stored), ttlOption),
        );
      const written = await put();
      // The request that has created a session may save it again.
      copies.set(data, new SessionChanges(id, fields));
      return written;
    };
    // Updates need not wait for each other, because the SDK combines them in call order.
    return order.multiStepWrite([id], save, changesOf(id, data) && 'update');
  };
  // express-session calls `touch` after a request that did not modify the session, to extend the
  // session's lifetime.
  const touch = async (id: string, data: SessionData): Promise<void> => {
    const { cookieRemainingMs, storageMarginMs, ttlOption } = computeLifetime(data, ttlMs);
    const cookieExpiresAtMs = connection.wallMs() + cookieRemainingMs;
    const renewed = cloneJson(data.cookie ? { cookie: data.cookie } : {});
    const renew = async (): Promise<unknown> => {
      if (ttlOption === undefined) return sessions.delete(id);
      const found = await sessions.getEntry(id);
      if (found === undefined) return;
      // How long the stored session outlasts the cookie. It is negative if the session ends first.
      const outlastsCookieByMs = (found.expiresAtMs ?? Infinity) - cookieExpiresAtMs;
      // Skip the write if the stored session outlasts the cookie only slightly. If it lasts much
      // longer, the cookie was shortened, and the session must be too. The limit is two margins:
      // one that every write adds, and one for a later request that has already renewed it.
      const isExpiryCloseEnough =
        outlastsCookieByMs >= 0 && outlastsCookieByMs <= 2 * storageMarginMs;
      if (isExpiryCloseEnough && hasSameCookie(found.value, renewed)) return;
      // Replace the stored cookie too, because the next `save` derives the session's lifetime from
      // it. `atomic` is a read-modify-write, which here leaves a deleted session deleted.
      return sessions.atomic(id, (current) => current && { ...current, ...renewed }, ttlOption);
    };
    // A web page makes many requests at once, and their touches would queue behind each other.
    // Touches with the same `group` string run concurrently instead. The string is the same if they
    // would store about the same thing: an equal cookie, and a remaining time that rounds to the
    // same number of margins.
    const group = JSON.stringify([
      withoutExpiry(renewed.cookie),
      Math.round(cookieRemainingMs / storageMarginMs),
    ]);
    await order.multiStepWrite([id], renew, group);
  };
  const all = async (): Promise<Record<string, SessionData>> => {
    const entries: [string, SessionData][] = [];
    for await (const { keyText, value } of sessions.scan({ consistency: 'QUORUM' }))
      entries.push([keyText, trackCopy(keyText, value) as SessionData]);
    return Object.fromEntries(entries);
  };
  const get = async (id: string) => trackCopy(id, await order.read([id], () => sessions.get(id)));
  const destroy = (id: string) => order.write([id], () => sessions.delete(id));
  const length = () => order.scan(() => sessions.count(''));
  /**
   * Passes the outcome of `request` to a Node.js-style callback, whose exception becomes a warning.
   */
  const forwardToCallback = (request: Promise<unknown>, onResult: Callback | undefined): void => {
    request.then(
      (result) => callGuarded(connection, () => onResult?.(null, result)),
      (error: unknown) => callGuarded(connection, () => onResult?.(error)),
    );
  };
  const store = new (library.Store as new () => Store)();
  const { createSession } = store as { createSession: CreateSession };
  return Object.assign(store, {
    createSession(request: unknown, data: SessionData): SessionData {
      const session = createSession.call(store, request, data);
      const changes = copies.get(data);
      if (changes !== undefined) copies.set(session, changes.copy());
      return session;
    },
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
 * Computes how long the cookie remains valid (`cookieRemainingMs`), how much longer the session is
 * stored (`storageMarginMs`), and the write option with the sum of the two as the time to live.
 * `ttlOption` is undefined if the session has expired and must be deleted.
 */
function computeLifetime(data: SessionData, defaultMs: number) {
  const { remainingMs: cookieRemainingMs, totalMs } = readCookieTimes(data, defaultMs);
  if (Number.isNaN(cookieRemainingMs)) {
    const expires = data?.cookie?.expires;
    const field = expires ? 'cookie.expires' : 'cookie.maxAge';
    throw invalidArgument(field, `is not a valid time: ${String(expires || cookieRemainingMs)}`);
  }
  const storageMarginMs = Math.min(Math.max(MARGIN_FRACTION * totalMs, 0), MAX_MARGIN_MS);
  const storedMs = cookieRemainingMs + storageMarginMs;
  return {
    cookieRemainingMs,
    storageMarginMs,
    ttlOption: storedMs > 0 ? toTtlOption(storedMs) : undefined,
  };
}

/** Returns the time until the cookie expires, and the total time for which it was issued. */
function readCookieTimes(data: SessionData, defaultMs: number) {
  // After `cookie.expires = false`, all three fields are `false`. So their types are checked.
  const { maxAge, originalMaxAge, expires } = data?.cookie ?? {};
  const originalMs = typeof originalMaxAge === 'number' ? originalMaxAge : undefined;
  if (typeof maxAge === 'number') return { remainingMs: maxAge, totalMs: originalMs || maxAge };
  const remainingMs = expires
    ? new Date(expires).getTime() - systemClock.wallMs()
    : (originalMs ?? defaultMs);
  return { remainingMs, totalMs: remainingMs };
}

/**
 * Whether storing `update` would change only the cookie's remaining time. An update without a
 * cookie changes nothing.
 */
function hasSameCookie(current: SessionData, update: SessionData): boolean {
  const { cookie = current.cookie } = update;
  return isDeepStrictEqual(withoutExpiry(current.cookie), withoutExpiry(cookie));
}

function withoutExpiry(cookie: SessionData['cookie']): object {
  return { ...cookie, expires: undefined, maxAge: undefined };
}
