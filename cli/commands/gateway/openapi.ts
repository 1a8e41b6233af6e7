// Generates the OpenAPI description from the routes and their schemas.

import { toJsonSchema, toJsonSchemaDefs, type ConversionConfig } from '@valibot/to-json-schema';
import * as v from 'valibot';
import { RELEASE } from '../../../src/release.js';
import { PROBLEM_TYPE } from './problem.js';
import { HEADER_PARAMETERS, JSON_TYPE, type Content, type HttpRoute } from './route.js';
import { NAMED_SCHEMAS, PROBLEM } from './schemas.js';

/** More client generators support OpenAPI 3.0 than 3.1. */
const CONVERSION: ConversionConfig = {
  target: 'openapi-3.0',
  typeMode: 'input',
  overrideRef: ({ referenceId }) => `#/components/schemas/${referenceId}`,
  overrideAction: ({ valibotAction, jsonSchema }) =>
    'metadata' in valibotAction
      ? { ...jsonSchema, ...(valibotAction.metadata as object) }
      : undefined,
};

export function describeApi(routes: readonly HttpRoute[]): {
  openapi: string;
  [field: string]: unknown;
} {
  const paths: Record<string, Record<string, object>> = {};
  for (const route of routes)
    (paths[route.path] ??= {})[route.method.toLowerCase()] = describeRoute(route);
  return {
    openapi: '3.0.3',
    info: { title: 'Quorate', version: RELEASE },
    paths,
    components: { schemas: toJsonSchemaDefs(NAMED_SCHEMAS, CONVERSION) },
  };
}

function describeRoute(route: HttpRoute): object {
  const {
    id,
    method,
    summary,
    parameters,
    pathParameter,
    body,
    response,
    responseHeaders = {},
  } = route;
  const headers = Object.fromEntries(
    Object.entries(responseHeaders).map(([name, description]) => [
      name,
      { description, schema: { type: 'string' } },
    ]),
  );
  const locate = (name: string): string => {
    if (name === pathParameter) return 'path';
    return HEADER_PARAMETERS.includes(name) ? 'header' : 'query';
  };
  return {
    operationId: id,
    summary,
    parameters: Object.entries(parameters).map(([name, schema]) => ({
      name,
      in: locate(name),
      ...describeParameter(schema),
    })),
    requestBody: body && { required: true, content: describeContent(body) },
    responses: {
      200: { description: 'Success', headers, content: describeContent(response) },
      ...(method === 'GET' &&
        'if-none-match' in parameters && { 304: { description: 'Not modified' } }),
      default: {
        description: 'Problem details (RFC 9457)',
        content: describeContent(PROBLEM, PROBLEM_TYPE),
      },
    },
  };
}

function describeParameter(parameter: v.GenericSchema): object {
  const { description, ...schema } = convert(parameter);
  // Defaults are written as text, like all parameters, but must have the type that OpenAPI states.
  if (schema.type !== 'string' && 'default' in schema)
    schema.default = v.parse(parameter, undefined) as number | boolean;
  return { description, required: parameter.type !== 'optional', schema };
}

function describeContent(content: Content, jsonType = JSON_TYPE): object {
  if (typeof content === 'string')
    return { [content]: { schema: { type: 'string', format: 'binary' } } };
  return { [jsonType]: { schema: convert(content) } };
}

/** Named schemas become references. Their definitions are in `components`. */
function convert(schema: v.GenericSchema) {
  const { $defs: _, ...converted } = toJsonSchema(schema, {
    ...CONVERSION,
    definitions: NAMED_SCHEMAS,
  });
  return converted;
}
