// Defines what a route is, and extracts a route's parameters from a request.

import type { IncomingMessage } from 'node:http';
import * as v from 'valibot';
import { invalidArgument } from '../../src/core/errors.js';
import type { Kv } from '../../src/index.js';
import type { HttpCall } from './http-call.js';

export const JSON_TYPE = 'application/json';
export const BYTES_TYPE = 'application/octet-stream';
export const EVENTS_TYPE = 'text/event-stream';
/** The parameters that are headers. */
export const HEADER_PARAMETERS = ['if-match', 'if-none-match', 'last-event-id', 'idempotency-key'];
/** Also the headers that no route takes, but whose sender would rely on them. */
const CHECKED_HEADERS = [
  ...HEADER_PARAMETERS,
  'if-unmodified-since',
  'quorate-expires-at',
  'x-http-method-override',
  'x-idempotency-key',
];

/** The schema of a JSON body, or the media type of any other body. */
export type Content = v.GenericSchema | typeof BYTES_TYPE | typeof EVENTS_TYPE;

interface RouteDeclaration<Parameters extends v.ObjectEntries, Result extends Content> {
  /** The name of the method in generated clients. */
  readonly id: string;
  readonly method: 'GET' | 'PUT' | 'POST' | 'DELETE';
  /** It may end in a `{parameter}`, which matches the rest of the path, including slashes. */
  readonly path: string;
  readonly summary: string;
  /** The parameters of the path, the query and the headers. */
  readonly parameters: Parameters;
  readonly body?: Content;
  readonly response: Result;
  /** The descriptions of the response's headers, by name. */
  readonly responseHeaders?: Readonly<Record<string, string>>;
  /** The descriptions of the statuses that are particular to this route. */
  readonly statuses?: Readonly<Record<number, string>>;
  /** Whether the route renews or ends a lease, and so has its own limit on requests in flight. */
  readonly keepsLease?: true;
}

interface RouteHandler<Parameters extends v.ObjectEntries, Result extends Content> {
  /** Returns the body of the response, or undefined if there is none left to send. */
  handle(
    kv: Kv<Uint8Array>,
    parameters: v.InferOutput<v.StrictObjectSchema<Parameters, undefined>>,
    call: HttpCall,
  ): Promise<(Result extends v.GenericSchema ? v.InferOutput<Result> : Uint8Array) | undefined>;
}

/** All that is needed to validate a route's requests, and to describe it in OpenAPI. */
export interface RouteDescription extends RouteDeclaration<v.ObjectEntries, Content> {
  /** The path up to its parameter. */
  readonly prefix: string;
  readonly pathParameter: string | undefined;
  readonly queryParameters: readonly string[];
  readonly schema: v.GenericSchema<Record<string, unknown>>;
}

/** A route that acts with the rights of the request's identity. */
export interface HttpRoute extends RouteDescription, RouteHandler<v.ObjectEntries, Content> {}

export function defineRoute<Parameters extends v.ObjectEntries, Result extends Content>(
  definition: RouteDeclaration<Parameters, Result> & RouteHandler<Parameters, Result>,
): HttpRoute {
  return { ...definition, ...describeRoute(definition) };
}

export function describeRoute(
  declaration: RouteDeclaration<v.ObjectEntries, Content>,
): RouteDescription {
  const { path, parameters } = declaration;
  const [prefix = '', pathParameter] = path.split(/[{}]/);
  const queryParameters = Object.keys(parameters).filter(
    (name) => name !== pathParameter && !HEADER_PARAMETERS.includes(name),
  );
  const schema = v.strictObject(parameters);
  return { ...declaration, prefix, pathParameter, queryParameters, schema };
}

type RawRequest = IncomingMessage & { rawUrl?: string | undefined; rawHost?: string | undefined };

/**
 * Keeps the URL and the host away from Hono's parser, which would change or reject keys with dot
 * segments or bytes that are not UTF-8, and reject health checks without a valid host.
 */
export function preserveRawTarget(request: RawRequest): IncomingMessage {
  request.rawUrl = request.url;
  request.rawHost = request.headers.host;
  request.url = '/';
  request.headers.host = 'localhost';
  return request;
}

export function getRawHost({ rawHost = '' }: RawRequest): string {
  return rawHost;
}

export function getRawPath({ rawUrl = '' }: RawRequest): string {
  return splitOnce(rawUrl, '?')[0];
}

/** Throws INVALID_ARGUMENT if a parameter is invalid, unknown, repeated or missing. */
export function parseParameters(
  route: RouteDescription,
  request: RawRequest,
): Record<string, unknown> {
  const { prefix, parameters, pathParameter, queryParameters } = route;
  const [path, query] = splitOnce(request.rawUrl ?? '', '?');
  const input: Record<string, unknown> = {};
  if (pathParameter !== undefined)
    input[pathParameter] = percentDecode(pathParameter, path.slice(prefix.length));
  for (const pair of query.split('&')) {
    if (pair === '') continue;
    const [name, value] = splitOnce(pair, '=');
    if (!queryParameters.includes(name))
      throw invalidArgument(
        name,
        `is not a parameter of this request, which takes ${queryParameters.join(', ') || 'none'}`,
      );
    const decoded = percentDecode(name, value.replaceAll('+', ' '));
    if (parameters[name]?.type === 'array') ((input[name] ??= []) as string[]).push(decoded);
    else if (name in input) throw invalidArgument(name, 'must be given only once');
    else input[name] = decoded;
  }
  for (const name of CHECKED_HEADERS) {
    // Some clients send an Idempotency-Key with every request. A read has no effect to repeat.
    if (!(name in request.headers) || (name === 'idempotency-key' && route.method === 'GET'))
      continue;
    // `headers` would join the values, or keep only the first.
    const [value, second] = request.headersDistinct[name] ?? [];
    if (second !== undefined) throw invalidArgument(name, 'must be given only once');
    // The schema rejects a header that the route does not take.
    input[name] = value;
  }
  return validate(route.schema, input);
}

/** Throws INVALID_ARGUMENT, naming the first invalid field with `namePrefix` before it. */
export function validate<T>(
  schema: v.GenericSchema<unknown, T>,
  input: unknown,
  namePrefix = '',
): T {
  const result = v.safeParse(schema, input, { abortEarly: true });
  if (result.success) return result.output;
  const [issue] = result.issues;
  const path = v.getDotPath(issue);
  const name = path === null ? namePrefix.replace(/\.$/, '') : `${namePrefix}${path}`;
  // This is how Valibot reports a field that the schema does not have.
  if (issue.expected === 'never') throw invalidArgument(name, 'is not supported by this request');
  throw invalidArgument(name, issue.input === undefined ? 'is required' : issue.message);
}

/** Returns one character per decoded byte. */
function percentDecode(name: string, text: string): string {
  if (!text.includes('%')) return text;
  return text.replaceAll(/%([\da-f]{2})?/gi, (_, hex: string | undefined) => {
    if (hex !== undefined) return String.fromCodePoint(Number.parseInt(hex, 16));
    throw invalidArgument(
      name,
      'has a % without two hexadecimal digits; write a percent sign as %25',
    );
  });
}

function splitOnce(text: string, separator: string): [string, string] {
  const index = text.indexOf(separator);
  return index < 0 ? [text, ''] : [text.slice(0, index), text.slice(index + 1)];
}
