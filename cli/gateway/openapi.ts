// Generates the OpenAPI description from the routes and their schemas.

import { toJsonSchema, toJsonSchemaDefs, type ConversionConfig } from '@valibot/to-json-schema';
import * as v from 'valibot';
import { ERROR_CODES } from '../../src/core/errors.js';
import { RELEASE } from '../../src/release.js';
import { GATEWAY_ERRORS, PROBLEM_TYPE } from './problem.js';
import {
  EVENTS_TYPE,
  HEADER_PARAMETERS,
  JSON_TYPE,
  type Content,
  type RouteDescription,
} from './route.js';
import { NAMED_SCHEMAS, PROBLEM } from './schemas.js';

const CODES = [
  ...new Set([...Object.keys(GATEWAY_ERRORS), ...Object.keys(ERROR_CODES)]),
].toSorted();
const EVENTS_DESCRIPTION =
  'Server-sent events. The data of put, delete, reset and resolved is a WatchEvent, and that of problem is a Problem. To resume, send the id of the last event in Last-Event-ID.';

/** More client generators support OpenAPI 3.0 than 3.1. */
const CONVERSION: ConversionConfig = {
  target: 'openapi-3.0',
  typeMode: 'input',
  overrideRef: ({ referenceId }) => `#/components/schemas/${referenceId}`,
  // Copies a Valibot schema's metadata, such as a parameter's type, into its JSON schema.
  overrideAction: ({ valibotAction, jsonSchema }) =>
    'metadata' in valibotAction
      ? { ...jsonSchema, ...(valibotAction.metadata as object) }
      : undefined,
};

const PUBLIC_STATUSES = {
  400: 'INVALID_ARGUMENT: the request is malformed.',
  403: 'OTHER_SITE: the request comes from the page of another site.',
};
const DATA_STATUSES = {
  ...PUBLIC_STATUSES,
  401: 'INVALID_TOKEN: the token is missing, unknown or removed. UNAUTHENTICATED: its identity is revoked or has expired.',
  403: 'FORBIDDEN by the role of the identity, or OTHER_SITE for a foreign Host or Origin.',
  429: 'OVERLOADED: retry after a pause.',
  503: 'NO_QUORUM, UNAVAILABLE or another failure of the cluster. See outcome.',
  504: 'TIMED_OUT. See outcome.',
};

const CHALLENGE_HEADER = {
  'WWW-Authenticate': {
    description: 'A Bearer challenge (RFC 6750), with error="invalid_token" if a token was sent.',
    schema: { type: 'string' },
  },
};

/** `dataRoutes` act with the rights of a token, and `publicRoutes` need none. */
export function describeApi(
  dataRoutes: readonly RouteDescription[],
  publicRoutes: readonly RouteDescription[],
): object {
  const paths: Record<string, Record<string, object>> = {};
  for (const route of [...dataRoutes, ...publicRoutes])
    (paths[route.path] ??= {})[route.method.toLowerCase()] = dataRoutes.includes(route)
      ? describeOperation(route, DATA_STATUSES)
      : { ...describeOperation(route, PUBLIC_STATUSES), security: [] };
  const schemas = toJsonSchemaDefs(NAMED_SCHEMAS, CONVERSION);
  // With `enum`, a generated client would fail to decode a code that a later release adds.
  Object.assign(schemas.Problem.properties?.['code'] ?? {}, {
    description: `One of ${CODES.join(', ')}. Later releases may add more.`,
    'x-extensible-enum': CODES,
  });
  return {
    openapi: '3.0.3',
    info: {
      title: 'Quorate',
      version: RELEASE,
      description: 'The HTTP gateway of Quorate, a replicated key-value store.',
      license: { name: 'Apache-2.0', url: 'https://www.apache.org/licenses/LICENSE-2.0' },
    },
    servers: [{ url: '/' }],
    // The empty alternative makes the token optional.
    security: [{ token: [] }, {}],
    paths,
    components: {
      schemas,
      securitySchemes: {
        token: {
          type: 'http',
          scheme: 'bearer',
          description: 'Required if the gateway runs with --tokens.',
        },
      },
    },
  };
}

function describeOperation(route: RouteDescription, commonStatuses: object): object {
  const { id, summary, parameters, pathParameter, body, response, responseHeaders = {} } = route;
  const headers = Object.fromEntries(
    Object.entries({
      ...responseHeaders,
      ...('idempotency-key' in parameters && {
        'Idempotent-Replayed': 'true if this is the result of an earlier request.',
      }),
    }).map(([name, description]) => [name, { description, schema: { type: 'string' } }]),
  );
  const statuses: Record<number, string> = {
    ...commonStatuses,
    ...(body && { 413: 'TOO_LARGE: the body exceeds its limit.' }),
    ...('idempotency-key' in parameters && {
      422: 'KEY_REUSED: another request has used this Idempotency-Key.',
    }),
    ...route.statuses,
  };
  const locate = (name: string): string => {
    if (name === pathParameter) return 'path';
    return HEADER_PARAMETERS.includes(name) ? 'header' : 'query';
  };
  return {
    operationId: id,
    // Only the first sentence.
    summary: summary.replace(/(?<=\.) .*/, ''),
    description: summary,
    parameters: Object.entries(parameters).map(([name, schema]) => ({
      name,
      in: locate(name),
      ...describeParameter(schema),
    })),
    requestBody: body && { required: true, content: describeContent(body) },
    responses: {
      200: {
        description: response === EVENTS_TYPE ? EVENTS_DESCRIPTION : 'Success',
        headers,
        content: describeContent(response),
      },
      ...Object.fromEntries(
        Object.entries(statuses).map(([status, description]) => [
          status,
          Number(status) < 400
            ? { description }
            : {
                ...describeProblem(description),
                ...(status === '401' && { headers: CHALLENGE_HEADER }),
              },
        ]),
      ),
      default: describeProblem('Problem details (RFC 9457)'),
    },
  };
}

function describeProblem(description: string): object {
  return { description, content: describeContent(PROBLEM, PROBLEM_TYPE) };
}

function describeParameter(parameter: v.GenericSchema): object {
  const { description, ...schema } = convert(parameter);
  // Defaults are written as text, like all parameters, but must have the type that OpenAPI states.
  if (schema.type !== 'string' && 'default' in schema)
    schema.default = v.parse(parameter, undefined) as number | boolean;
  return { description, required: parameter.type !== 'optional', schema };
}

function describeContent(content: Content, jsonType = JSON_TYPE): object {
  if (typeof content !== 'string') return { [jsonType]: { schema: convert(content) } };
  const schema = { type: 'string', format: 'binary' };
  if (content !== EVENTS_TYPE) return { [content]: { schema } };
  // OpenAPI can describe the items of a stream only since 3.2, with `itemSchema`, so an extension
  // is used. Tools ignore extensions, and would report WatchEvent as unused. `not` is there only to
  // refer to WatchEvent: no string matches that schema, so it excludes nothing.
  const event = convert(NAMED_SCHEMAS.WatchEvent);
  return { [content]: { schema: { ...schema, not: event }, 'x-itemSchema': event } };
}

/** Named schemas become references. Their definitions are in `components`. */
function convert(schema: v.GenericSchema) {
  const { $defs: _, ...converted } = toJsonSchema(schema, {
    ...CONVERSION,
    definitions: NAMED_SCHEMAS,
  });
  return converted;
}
