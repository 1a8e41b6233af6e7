// The routes that need no identity: the health checks, and the description of the API.

import * as v from 'valibot';
import { findDegradedReason, findUnreadyReason, type GatewayContext } from '../context.js';
import { describeApi } from '../openapi.js';
import { HttpError } from '../problem.js';
import { describeRoute, type RouteDescription, type HttpRoute } from '../route.js';

export interface PublicRoute extends RouteDescription {
  /** Returns the body as JSON text. */
  answer(context: GatewayContext): string | Uint8Array;
}

const HEALTH = v.object({ status: v.string() });
const HEALTHY = '{"status":"ok"}\n';

export const HEALTH_ROUTES: readonly PublicRoute[] = [
  {
    ...describeRoute({
      id: 'checkLive',
      method: 'GET',
      path: '/health/live',
      summary: 'Succeeds while the gateway runs.',
      parameters: {},
      response: HEALTH,
    }),
    answer: () => HEALTHY,
  },
  {
    ...describeRoute({
      id: 'checkReady',
      method: 'GET',
      path: '/health/ready',
      summary: 'Succeeds while the gateway is connected to at least one node, and is not stopping.',
      parameters: {},
      response: v.object({ ...HEALTH.entries, reason: v.optional(v.string()) }),
      statuses: { 503: 'UNAVAILABLE: the gateway is not ready.' },
    }),
    answer(context) {
      const unreadyReason = findUnreadyReason(context);
      if (unreadyReason !== undefined) throw new HttpError('UNAVAILABLE', unreadyReason);
      const reason = findDegradedReason(context);
      return reason === undefined ? HEALTHY : `${JSON.stringify({ status: 'degraded', reason })}\n`;
    },
  },
];

export function createOpenApiRoute(dataRoutes: readonly HttpRoute[]): PublicRoute {
  // Responses share a buffer, whereas each would hold its own copy of a string.
  let body: Buffer | undefined;
  const route = describeRoute({
    id: 'getOpenApi',
    method: 'GET',
    path: '/openapi.json',
    summary: 'This description.',
    parameters: {},
    response: v.looseObject({ openapi: v.string() }),
  });
  const describe = () => describeApi(dataRoutes, [...HEALTH_ROUTES, route]);
  return { ...route, answer: () => (body ??= Buffer.from(`${JSON.stringify(describe())}\n`)) };
}
