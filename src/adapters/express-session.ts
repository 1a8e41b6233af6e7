import { isDeepStrictEqual } from 'node:util';
import { json } from '../client/json.js';
import type { Kv } from '../client/kv.js';
import { checkInteger } from '../client/requests/request-options.js';
import { copyOfJson } from '../client/requests/entry.js';
import { transactorOf } from '../client/transactions/inserts.js';
import { invalidArgument } from '../core/errors.js';
import { MAX_TTL_MS } from '../core/limits.js';
import { callGuarded } from '../client/reason.js';
import { lifetime } from './lifetime.js';
import { namesOf, reportUnknown } from '../client/requests/known-options.js';

export interface SessionStoreOptions {
  /** The start of all its keys. Default: `sess/`. */
  readonly prefix?: string | undefined;
  /** How long an unused session is kept if its cookie has no `maxAge`. Default: a day. */
  readonly ttlMs?: number | undefined;
}

interface SessionData {
  /** `maxAge` is the time that is left. Only the cookie of a request has it, not its JSON. */
  readonly cookie?: { readonly maxAge?: number | null; readonly originalMaxAge?: number | null };
}

/**
 * A session is stored for a little longer than its cookie lives: by this share of its life, and by at
 * most this time. Until that margin is used up, a request that only reads need not renew it.
 */
const [MARGIN_SHARE, MAX_MARGIN_MS] = [0.02, 60_000];

type Done = (error: unknown, result?: unknown) => void;

/** A store for express-session: `session({ store: quorateStore(session, kv), ... })`. */
export function quorateStore<Store extends object>(
  library: { readonly Store: abstract new () => Store },
  kv: Pick<Kv<unknown>, 'withCodec'>,
  options: SessionStoreOptions = {},
): Store {
  reportUnknown(kv, 'quorateStore', namesOf<SessionStoreOptions>()(['prefix', 'ttlMs']), options);
  const { prefix = 'sess/', ttlMs = 86_400_000 } = options;
  if (typeof library?.Store !== 'function') {
    throw invalidArgument('library', 'must be express-session, as in quorateStore(session, kv)');
  }
  checkInteger('ttlMs', ttlMs, 1, MAX_TTL_MS);
  // A logout must count for the next request, whatever the defaults of `kv` and the clocks are.
  const sessions = kv
    .withCodec(json<SessionData>())
    .namespace(prefix)
    .with({ consistency: 'LINEARIZABLE' });
  const { connection } = transactorOf(sessions).parts;
  const lifeOf = ({ cookie }: SessionData) => {
    // Both are `false` after `cookie.expires = false`.
    const ages = [cookie?.maxAge, cookie?.originalMaxAge].filter((ms) => typeof ms === 'number');
    const [leftMs = ttlMs, wholeMs = leftMs] = ages;
    const marginMs = Math.min(Math.max(MARGIN_SHARE * wholeMs, 0), MAX_MARGIN_MS);
    return { leftMs, marginMs, stored: lifetime(leftMs + marginMs) };
  };
  const touch = async (id: string, data: SessionData): Promise<void> => {
    const { leftMs, marginMs, stored } = lifeOf(data);
    const dueAtMs = connection.wallMs() + leftMs;
    const renewed = copyOfJson(data.cookie ? { cookie: data.cookie } : {}, connection.strict);
    const found = await sessions.getEntry(id);
    if (found === undefined) return;
    const spareMs = (found.expiresAtMs ?? Infinity) - dueAtMs;
    // Another request may have renewed it since this one began, so there may be more than the margin.
    if (spareMs >= 0 && spareMs <= 2 * marginMs && hasCookie(found.value, renewed)) return;
    // The stored cookie must be renewed too: the next `save` takes the session's life from it.
    await sessions.atomic(id, (held) => held && { ...held, ...renewed }, stored);
  };
  const all = async (): Promise<Record<string, SessionData>> => {
    const entries: [string, SessionData][] = [];
    for await (const { keyText, value } of sessions.scan({ consistency: 'QUORUM' }))
      entries.push([keyText, value]);
    return Object.fromEntries(entries);
  };
  return Object.assign(new (library.Store as new () => Store)(), {
    get: (id: string, done: Done) => answer(sessions.get(id), done),
    set: (id: string, data: SessionData, done?: Done) =>
      answer(sessions.put(id, data, lifeOf(data).stored), done),
    touch: (id: string, data: SessionData, done?: Done) => answer(touch(id, data), done),
    destroy: (id: string, done?: Done) => answer(sessions.delete(id), done),
    all: (done: Done) => answer(all(), done),
    length: (done: Done) => answer(sessions.count(''), done),
    clear: (done?: Done) => answer(sessions.deletePrefix(''), done),
  });
}

/** Whether the cookies differ in nothing but the time that is left. */
function hasCookie(held: SessionData, { cookie = held.cookie }: SessionData): boolean {
  const timeless = { expires: undefined, maxAge: undefined };
  return isDeepStrictEqual({ ...held.cookie, ...timeless }, { ...cookie, ...timeless });
}

function answer(request: Promise<unknown>, tell: Done | undefined): void {
  request.then(
    (result) => callGuarded(() => tell?.(null, result)),
    (error: unknown) => callGuarded(() => tell?.(error)),
  );
}
