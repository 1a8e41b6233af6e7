// A request in flight must not undo a logout. Two servers with their own connections and stores
// stand for two processes of an application that uses express-session.

import { once } from 'node:events';
import type { Server } from 'node:http';
import type { AddressInfo } from 'node:net';
import { promisify } from 'node:util';
import express, { type Request, type Response } from 'express';
import session from 'express-session';
import { afterEach, expect, test, vi } from 'vitest';
import { quorateStore } from '../../../src/adapters/express-session.js';
import { Keyspace } from '../../../src/client/keyspace.js';
import { KvError, type BatchOperation, type BatchOptions } from '../../../src/index.js';
import { HOUR_MS, sharedStore } from '../../support/shared-store.js';

type Session = Request['session'] & Record<string, unknown>;
type Handler = (session: Session, request: Request) => unknown;

const shared = sharedStore();
const servers: Server[] = [];
let appCount = 0;
afterEach(() => {
  vi.restoreAllMocks();
  for (const server of servers.splice(0)) server.close().closeAllConnections();
});

/** Calls a method that takes a callback. */
function call(target: object, method: string, ...args: unknown[]): Promise<unknown> {
  return promisify(Reflect.get(target, method) as Function).apply(target, args) as Promise<unknown>;
}

/**
 * Starts two servers. Each of the returned functions sends a request with the user's cookie to one
 * of them, and resolves with what `handler` has returned there.
 */
async function startApp(options: Partial<session.SessionOptions> = {}) {
  const prefix = `app${appCount++}/`;
  const handlers: Handler[] = [];
  const errors: unknown[] = [];
  let cookie = '';
  const startServer = async () => {
    const store = quorateStore(session, await shared.connect(), { prefix });
    const server = express()
      .use(session({ store, secret: 's', resave: false, saveUninitialized: false, ...options }))
      .get('/:index', (request, response, next) => {
        const handler = handlers[Number(request.params.index)] as Handler;
        Promise.resolve(handler(request.session as Session, request)).then(
          (result) => response.json(result ?? null),
          next,
        );
      })
      .use((error: unknown, _request: Request, response: Response, _next: unknown) => {
        errors.push(error);
        response.end();
      })
      .listen(0, '127.0.0.1');
    servers.push(server);
    await once(server, 'listening');
    return async (handler: Handler): Promise<unknown> => {
      const { port } = server.address() as AddressInfo;
      const url = `http://127.0.0.1:${port}/${handlers.push(handler) - 1}`;
      const response = await fetch(url, { headers: { cookie } });
      // The cookie of the first session is kept, as by someone who has stolen it.
      cookie ||= response.headers.get('set-cookie')?.split(';')[0] ?? '';
      const text = await response.text();
      expect(errors).toEqual([]);
      return JSON.parse(text);
    };
  };
  return [await startServer(), await startServer()] as const;
}

const logIn: Handler = (own) => (own['user'] = 'ada');
const getUser: Handler = (own) => own['user'];
const destroy: Handler = (own) => call(own, 'destroy').then(() => null);

const LOGOUTS: Record<string, Handler> = {
  destroy,
  regenerate: (own) => call(own, 'regenerate'),
  clear: (_, request) => call(request.sessionStore, 'clear'),
  'deleting the field': (own) => delete own['user'],
};

/** Each awaits `logOut` in the middle of its work. */
const SLOW_REQUESTS: Record<string, (logOut: () => Promise<unknown>) => Handler> = {
  'only reads': (logOut) => logOut,
  changes: (logOut) => async (own) => (own['page'] = await logOut()),
  'saves twice': (logOut) => async (own) => {
    own['user'] = 'grace';
    await call(own, 'save');
    own['page'] = await logOut();
  },
  reloads: (logOut) => async (own, request) => {
    await call(own, 'reload');
    (request.session as Session)['page'] = await logOut();
  },
  'uses the store':
    (logOut) =>
    async (own, { sessionStore }) => {
      const data = (await call(sessionStore, 'get', own.id)) as Session;
      data['page'] = await logOut();
      await call(sessionStore, 'set', own.id, data);
    },
};

test.each(
  Object.keys(LOGOUTS).flatMap((logout) =>
    Object.keys(SLOW_REQUESTS).map((slow) => [logout, slow]),
  ),
)('a logout by %s outlasts a request that %s', async (logout, slow) => {
  const [one, other] = await startApp({
    resave: slow === 'only reads',
    cookie: { maxAge: HOUR_MS },
  });
  await one(logIn);
  expect(await other(getUser)).toBe('ada');
  const logOut = () => other(LOGOUTS[logout] as Handler).then(() => '/slow');
  await one(SLOW_REQUESTS[slow]?.(logOut) as Handler);
  expect([await one(getUser), await other(getUser)]).toEqual([null, null]);
});

test('the request that has created a session cannot create it again', async () => {
  const [one, other] = await startApp();
  const id = await one(async (own, { sessionStore }) => {
    own['user'] = 'ada';
    await call(own, 'save');
    await other((_, request) => call(request.sessionStore, 'destroy', own.id).then(() => null));
    expect(await call(sessionStore, 'length')).toBe(0);
    own['page'] = '/slow';
    return own.id;
  });
  expect(await other((_, { sessionStore }) => call(sessionStore, 'get', id))).toBeNull();
});

test('concurrent requests keep each other’s fields, and may store all that JSON can', async () => {
  const cookie = { maxAge: HOUR_MS, sameSite: 'lax', priority: 'high', secure: 'auto' } as const;
  const [one, other] = await startApp({ rolling: true, saveUninitialized: true, cookie });
  await one((own) => Object.assign(own, { user: 'ada', old: 1, absent: undefined }));
  await one(async (own) => {
    await other((theirs) => (theirs['cart'] = [1]));
    delete own['old'];
    own['at'] = new Date(0);
  });
  expect(await other((own) => own)).toEqual({
    user: 'ada',
    cart: [1],
    at: '1970-01-01T00:00:00.000Z',
    cookie: expect.objectContaining({ originalMaxAge: expect.any(Number), sameSite: 'lax' }),
  });
});

type Nested = Record<'auth', Record<string, unknown>>;
test.each<[string, (own: Partial<Nested>) => unknown, unknown]>([
  ['deletes a field of it', (own) => delete own.auth?.['user'], { seen: 1 }],
  [
    'clears a field of it',
    (own) => Object.assign(own.auth ?? {}, { user: null }),
    { user: null, seen: 1 },
  ],
  [
    'sets a field of it to false',
    (own) => Object.assign(own.auth ?? {}, { user: false }),
    { user: false, seen: 1 },
  ],
  ['deletes it', (own) => delete own.auth, null],
  ['sets it to false', (own) => Object.assign(own, { auth: false }), false],
])('a change inside an object does not undo a logout that %s', async (_name, logOut, expected) => {
  const [one, other] = await startApp();
  await one((own) => (own['auth'] = { user: 'ada' }));
  await one(async (own) => {
    await other(logOut as Handler);
    (own as unknown as Nested).auth['seen'] = 1;
  });
  expect(await other((own) => own['auth'])).toEqual(expected);
});

test('a field is never a mixture of two users', async () => {
  const [one, other] = await startApp();
  await one((own) => (own['auth'] = { id: 1, isVerified: false }));
  await one(async (own) => {
    await other((theirs) => (theirs['auth'] = { id: 2, isVerified: false }));
    (own as unknown as Nested).auth['isVerified'] = true;
  });
  expect(await other((own) => own['auth'])).toEqual({ id: 1, isVerified: true });
});

test('a change whose save has failed is written by the next save', async () => {
  const [one] = await startApp();
  await one(logIn);
  await one(async (own) => {
    delete own['user'];
    vi.spyOn(Keyspace.prototype, 'atomic').mockRejectedValueOnce(new KvError('NO_QUORUM', 'No.'));
    await expect(call(own, 'save')).rejects.toThrow('No.');
    await call(own, 'save');
  });
  expect(await one(getUser)).toBeNull();
});

test('a loaded session can be stored under another id, and a plain object creates one again', async () => {
  const store = quorateStore(session, shared.kv, { prefix: 'direct/' });
  const plain = { user: 'ada' };
  await call(store, 'set', 'a', plain);
  await call(store, 'set', 'b', await call(store, 'get', 'a'));
  await call(store, 'destroy', 'a');
  await call(store, 'set', 'a', plain);
  expect(await call(store, 'all')).toEqual({ a: plain, b: plain });
});

test('clear deletes a session that a process with a faster clock has just saved', async () => {
  const store = quorateStore(session, shared.kv, { prefix: 'skewed/' });
  const other = await shared.connect();
  await call(store, 'set', 'id', { user: 'ada' });
  // The save falls between the scan and the deletes of the clear.
  const batch = vi.spyOn(Keyspace.prototype, 'batch');
  batch.mockImplementationOnce(async function (
    this: Keyspace<unknown>,
    deletes: readonly BatchOperation<unknown>[],
    options?: BatchOptions,
  ) {
    batch.mockRestore();
    const { version } = await other.put('now', '');
    const ahead = { ...version, wallMs: version.wallMs + 400 };
    await other.put('skewed/id', '{"user":"ada"}', { version: ahead });
    return this.batch(deletes, options);
  });
  await call(store, 'clear');
  expect(await call(store, 'length')).toBe(0);
});
