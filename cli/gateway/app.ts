// The gateway's Hono application. It routes a request, validates it, calls the route's handler, and
// converts the result or error to a response.

import { finished } from 'node:stream';
import type { HttpBindings } from '@hono/node-server';
import { RESPONSE_ALREADY_SENT } from '@hono/node-server/utils/response';
import { Hono, type Context } from 'hono';
import { viewOf } from '../../src/client/internal.js';
import type { GatewayContext } from './context.js';
import { HttpCall } from './http-call.js';
import { HttpError, PROBLEM_TYPE } from './problem.js';
import { getRawPath, JSON_TYPE, parseParameters, type HttpRoute } from './route.js';
import { COUNTER_ROUTE } from './routes/counters.js';
import { JOB_ROUTES } from './routes/jobs.js';
import { KEY_ROUTES } from './routes/keys.js';
import { LOCK_ROUTES } from './routes/locks.js';
import { createOpenApiRoute, HEALTH_ROUTES, type PublicRoute } from './routes/public.js';
import { QUEUE_ROUTES } from './routes/queues.js';
import { SNAPSHOT_ROUTE } from './routes/snapshot.js';
import { STREAM_ROUTES } from './routes/streams.js';
import { TRANSACTION_ROUTE } from './routes/transactions.js';
import { WATCH_ROUTE } from './routes/watch.js';
import type { ProblemDetails } from './schemas.js';
import { rejectOtherHosts, rejectOtherOrigins } from './security.js';

type Env = { Bindings: HttpBindings };
type Route = HttpRoute | PublicRoute;

const DATA_ROUTES: readonly HttpRoute[] = [
  ...KEY_ROUTES,
  WATCH_ROUTE,
  TRANSACTION_ROUTE,
  SNAPSHOT_ROUTE,
  COUNTER_ROUTE,
  ...LOCK_ROUTES,
  ...QUEUE_ROUTES,
  ...JOB_ROUTES,
  ...STREAM_ROUTES,
];
const ROUTES: readonly Route[] = [
  ...DATA_ROUTES,
  ...HEALTH_ROUTES,
  createOpenApiRoute(DATA_ROUTES),
];

export function createApp(context: GatewayContext): Hono<Env> {
  const app = new Hono<Env>({
    // Routes by the path as the client sent it, because Hono's parser would alter some keys.
    getPath: (_, options) => getRawPath((options as { env: HttpBindings }).env.incoming),
  });
  // `routes` are the methods of the requested path. There are none if the path is unknown.
  const createHandler = (routes: readonly Route[]) => {
    // A balancer's health check may send any host name, or none.
    const takesAnyHost = HEALTH_ROUTES.some((route) => routes.includes(route));
    return async ({ env: { incoming, outgoing } }: Context<Env>) => {
      const call = new HttpCall(incoming, outgoing, context);
      try {
        if (!takesAnyHost) rejectOtherHosts(incoming, context.flags);
        rejectOtherOrigins(incoming, context.flags);
        const route = (call.route = selectRoute(routes, call));
        // Only a public route, which needs no identity, has `answer`.
        return await ('answer' in route
          ? servePublicly(route, call)
          : serveWithIdentity(route, call));
      } catch (error) {
        return respondWithProblem(call, error);
      } finally {
        call.finish();
      }
    };
  };
  for (const path of new Set(ROUTES.map((route) => route.path))) {
    const routes = ROUTES.filter((route) => route.path === path);
    // Converts `{name}` to Hono's pattern for the rest of the path, including slashes.
    app.all(path.replace(/\{\w+\}/, ':rest{.+}'), createHandler(routes));
  }
  return app.notFound(createHandler([]));
}

function selectRoute(routes: readonly Route[], { incoming, headers }: HttpCall): Route {
  const method = incoming.method === 'HEAD' ? 'GET' : incoming.method;
  const route = routes.find((candidate) => candidate.method === method);
  if (route !== undefined) return route;
  if (routes.length === 0)
    throw new HttpError('NO_ROUTE', `there is no route ${getRawPath(incoming)}`);
  headers['allow'] = routes.map((candidate) => candidate.method).join(', ');
  throw new HttpError('METHOD_NOT_ALLOWED', `this path takes ${headers['allow']}, not ${method}`);
}

/**
 * Serves a route that needs no identity. Such routes are exempt from the limits, so that a busy
 * gateway does not fail its health checks and get restarted.
 */
async function servePublicly(route: PublicRoute, call: HttpCall): Promise<Response> {
  parseParameters(route, call.incoming);
  if (call.hasBody) await call.readBody(/* maxBytes */ 0);
  return respond(call, JSON_TYPE, route.answer(call.context));
}

/** Serves a route with the rights of the request's identity, within the gateway's limits. */
async function serveWithIdentity(route: HttpRoute, call: HttpCall): Promise<Response> {
  // However the request fails, an earlier copy of it may have taken effect. The flag makes the error
  // say so.
  call.hasIdempotencyKey =
    'idempotency-key' in call.incoming.headers && 'idempotency-key' in route.parameters;
  // Authenticates the request, and counts it toward the gateway's limits.
  call.admit(route.keepsLease);
  const parameters = parseParameters(route, call.incoming);
  // This rejects a body that the route would ignore.
  if (route.body === undefined && call.hasBody) await call.readBody(/* maxBytes */ 0);
  const { client, traceparent } = call;
  // If the nodes reject the identity, fail at once. The SDK would keep trying to connect until the
  // timeout.
  if (client.rejection && !client.isConnected) throw client.rejection;
  // A traced request gets a `Kv` that passes its trace context on to the nodes.
  const kv = traceparent ? viewOf(client.kv).withPlan({ traceparent }).toKv() : client.kv;
  const result = await route.handle(kv, parameters, call);
  if (call.outgoing.headersSent) return RESPONSE_ALREADY_SENT;
  const type = typeof route.response === 'string' ? route.response : JSON_TYPE;
  const body =
    type === JSON_TYPE && result !== undefined
      ? `${JSON.stringify(result)}\n`
      : (result as Uint8Array | undefined);
  // `reserve` throws if too many bytes are buffered. A write must not be rejected after it has
  // taken effect, so its response is only counted, by `hold` in `completeHeaders`.
  if (route.method === 'GET' && body !== undefined) call.reserve(Buffer.byteLength(body));
  return respond(call, type, body);
}

function respondWithProblem(call: HttpCall, error: unknown): Response {
  const { incoming, outgoing, headers } = call;
  // Converts the error to problem details (RFC 9457), and logs it if it concerns an operator.
  const problem = call.report(error);
  call.status = problem.status;
  // Some clients repeat any request whose response has `Retry-After`, so that must be safe.
  const isSafeToRepeat = problem.outcome === 'none' || call.hasIdempotencyKey;
  if (problem.retryable && isSafeToRepeat) headers['retry-after'] = '1';
  const challenge = formatChallenge(call, problem);
  if (challenge !== undefined) headers['www-authenticate'] = challenge;
  const body = `${JSON.stringify(problem)}\n`;
  if (!call.hasBody || incoming.complete || incoming.method === 'HEAD')
    return respond(call, PROBLEM_TYPE, body);
  // Ending the response may close the connection. During an upload, that would reset it before the
  // client has read the response. So send all of it now, and end it after the upload.
  outgoing.writeHead(problem.status, completeHeaders(call, PROBLEM_TYPE, body)).write(body);
  finished(incoming.resume(), () => outgoing.end());
  return RESPONSE_ALREADY_SENT;
}

/** Returns the challenge of RFC 6750, section 3. It names no error if the client sent no token. */
function formatChallenge(
  { incoming, context }: HttpCall,
  { status, code }: ProblemDetails,
): string | undefined {
  const challenge = 'Bearer realm="quorate"';
  if (status === 403 && code === 'FORBIDDEN' && context.flags.tokens !== undefined)
    return `${challenge}, error="insufficient_scope"`;
  if (status !== 401) return undefined;
  const hasToken = /^bearer /i.test(incoming.headers.authorization ?? '');
  return hasToken ? `${challenge}, error="invalid_token"` : challenge;
}

function respond(call: HttpCall, type: string, body?: string | Uint8Array): Response {
  const headers = completeHeaders(call, type, body);
  return new Response(body ?? null, { status: call.status, headers });
}

function completeHeaders(
  call: HttpCall,
  type: string,
  body: string | Uint8Array | undefined,
): Record<string, string> {
  const { status, headers, context } = call;
  if (status !== 204) headers['content-type'] = type;
  if (body !== undefined) {
    const bytes = Buffer.byteLength(body);
    headers['content-length'] = String(bytes);
    call.hold(bytes);
  }
  if (context.stopping.aborted) headers['connection'] = 'close';
  return headers;
}
