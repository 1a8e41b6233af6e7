// The gateway's Hono application. It routes a request, validates it, calls the route's handler, and
// converts the result or error to a response.

import type { HttpBindings } from '@hono/node-server';
import { RESPONSE_ALREADY_SENT } from '@hono/node-server/utils/response';
import { Hono, type Context } from 'hono';
import * as v from 'valibot';
import { connectionOf } from '../../../src/client/connect-through.js';
import type { Kv } from '../../../src/index.js';
import { COORDINATION_ROUTES } from './coordination-routes.js';
import { Exchange, type Load } from './exchange.js';
import { KEY_ROUTES } from './key-routes.js';
import { describeApi } from './openapi.js';
import { HttpError, PROBLEM_TYPE, toProblem } from './problem.js';
import { defineRoute, getRawPath, JSON_TYPE, parseParameters, type HttpRoute } from './route.js';
import { rejectOtherSites } from './security.js';
import { WATCH_ROUTE } from './watch-route.js';

type Env = { Bindings: HttpBindings };

const HEALTH = v.object({ status: v.string() });
/** These are exempt from the request limit, so that a busy gateway is not restarted as dead. */
const HEALTH_ROUTES: readonly HttpRoute[] = [
  defineRoute({
    id: 'checkLive',
    method: 'GET',
    path: '/health/live',
    summary: 'Succeeds while the gateway runs.',
    parameters: {},
    response: HEALTH,
    handle: async () => ({ status: 'ok' }),
  }),
  defineRoute({
    id: 'checkReady',
    method: 'GET',
    path: '/health/ready',
    summary: 'Succeeds while the gateway is connected to at least one node.',
    parameters: {},
    response: HEALTH,
    async handle(kv) {
      if (kv.cluster().members.some(({ connected }) => connected)) return { status: 'ok' };
      throw new HttpError(
        'UNAVAILABLE',
        `no node is connected: ${connectionOf(kv).describeUnreachable()}`,
      );
    },
  }),
];

const ROUTES: readonly HttpRoute[] = [
  ...KEY_ROUTES,
  WATCH_ROUTE,
  ...COORDINATION_ROUTES,
  ...HEALTH_ROUTES,
  defineRoute({
    id: 'getOpenApi',
    method: 'GET',
    path: '/openapi.json',
    summary: 'This description.',
    parameters: {},
    response: v.looseObject({ openapi: v.string() }),
    handle: async () => describeApi(ROUTES),
  }),
];

export function createApp(kv: Kv<Uint8Array>, load: Load, scheme: 'http' | 'https'): Hono<Env> {
  const app = new Hono<Env>({
    getPath: (_, options) => getRawPath((options as { env: HttpBindings }).env.incoming),
  });
  // `routes` are the methods of the requested path. There are none if the path is unknown.
  const createHandler =
    (routes: readonly HttpRoute[]) =>
    async ({ env }: Context<Env>) => {
      const exchange = new Exchange(env.incoming, env.outgoing, load);
      try {
        rejectOtherSites(env.incoming, scheme);
        return await runRoute(kv, selectRoute(routes, exchange), exchange);
      } catch (error) {
        return respondWithProblem(exchange, error);
      } finally {
        exchange.finish();
      }
    };
  for (const path of new Set(ROUTES.map((route) => route.path))) {
    const routes = ROUTES.filter((route) => route.path === path);
    app.all(path.replace(/\{\w+\}/, ':rest{.+}'), createHandler(routes));
  }
  return app.notFound(createHandler([]));
}

function selectRoute(routes: readonly HttpRoute[], { incoming, headers }: Exchange): HttpRoute {
  const method = incoming.method === 'HEAD' ? 'GET' : incoming.method;
  const route = routes.find((candidate) => candidate.method === method);
  if (route !== undefined) return route;
  if (routes.length === 0)
    throw new HttpError('NO_ROUTE', `there is no route ${getRawPath(incoming)}`);
  headers['allow'] = routes.map((candidate) => candidate.method).join(', ');
  throw new HttpError('METHOD_NOT_ALLOWED', `this path takes ${headers['allow']}, not ${method}`);
}

async function runRoute(
  kv: Kv<Uint8Array>,
  route: HttpRoute,
  exchange: Exchange,
): Promise<Response> {
  if (!HEALTH_ROUTES.includes(route)) exchange.admit();
  const parameters = parseParameters(route, exchange.incoming);
  // This rejects a body that the route would ignore.
  if (route.body === undefined && exchange.hasBody) await exchange.readBody(0);
  const result = await route.handle(kv, parameters, exchange);
  if (exchange.outgoing.headersSent) return RESPONSE_ALREADY_SENT;
  const type = typeof route.response === 'string' ? route.response : JSON_TYPE;
  const body =
    type === JSON_TYPE ? `${JSON.stringify(result)}\n` : (result as Uint8Array | undefined);
  // Only reads have large responses. A write must not be rejected after it has taken effect.
  if (route.method === 'GET' && body !== undefined) exchange.reserve(Buffer.byteLength(body));
  return respond(exchange, type, body);
}

function respondWithProblem(exchange: Exchange, error: unknown): Response {
  const problem = toProblem(error);
  exchange.status = problem.status;
  // Some clients repeat any request that gets this header, which is safe only if it had no effect.
  if (problem.retryable && problem.outcome === 'none') exchange.headers['retry-after'] = '1';
  // Closing during an upload would reset the connection before the client reads this response.
  if (exchange.hasBody && !exchange.incoming.complete)
    exchange.headers['connection'] = 'keep-alive';
  return respond(exchange, PROBLEM_TYPE, `${JSON.stringify(problem)}\n`);
}

function respond(
  { status, headers, load }: Exchange,
  type: string,
  body: string | Uint8Array | undefined,
): Response {
  headers['content-type'] = type;
  if (body !== undefined) headers['content-length'] = String(Buffer.byteLength(body));
  if (load.isDraining) headers['connection'] = 'close';
  return new Response(body ?? null, { status, headers });
}
