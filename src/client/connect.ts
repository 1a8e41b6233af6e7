// oxlint-disable-next-line import/no-unassigned-import -- loading it is the purpose
import '../io/node-globals.cjs';
import { invalidArgument } from '../core/errors.js';
import { detachedPorts } from '../io/ports/detached-ports.js';
import { getProcessName } from '../io/process-name.js';
import { createGrpcLinker } from '../wire/links/node-link.js';
import { parseMemberEndpoints } from '../wire/tls/identity.js';
import { IdentitySource } from '../wire/tls/identity-source.js';
import { typeOf, type Codec, type JsonCodec } from './api/codecs/codec.js';
import { connectThrough, createClientThrough, toConnectOptions } from './connect-through.js';
import type { ClientPorts } from './connection/connection.js';
import type { JsonKv, Kv } from './api/types/kv.js';
import type { ClientOptions, ConnectOptions } from './api/types/options.js';

/**
 * Connects to a cluster, and resolves as soon as one endpoint responds.
 *
 * ```ts
 * await using kv = await connect('127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103');
 * await kv.put('greeting', 'hello');
 * ```
 *
 * Rejects with:
 *
 * - INVALID_ARGUMENT if an option is invalid.
 * - UNAVAILABLE if no endpoint responds in time. The message gives the reason for each one.
 * - WRONG_CLUSTER or INCOMPATIBLE if every endpoint rejects the connection.
 * - UNAUTHENTICATED if the identity is missing or rejected, or if the nodes are not trusted.
 * - UNAUTHENTICATED, FORBIDDEN or NOT_SUPPORTED if a proxy responds with HTTP 401, 403 or 404.
 * - CANCELLED if the signal is aborted.
 */
export function connect(
  options?: string | readonly string[] | (ConnectOptions & { codec?: undefined }),
): Promise<Kv<string>>;
export function connect(options: ConnectOptions<unknown> & { codec: JsonCodec }): Promise<JsonKv>;
export function connect<V, In = never>(
  options: ConnectOptions<V> & { codec: Codec<V, In> },
): Promise<Kv<V, In>>;
export async function connect<V>(
  options: string | readonly string[] | ConnectOptions<V> = {},
  ...extra: unknown[]
): Promise<Kv<V> | Kv<string>> {
  checkOneArgument('connect', options, extra);
  const connectOptions = toConnectOptions(options);
  return connectThrough(connectOptions, ...createSystemPorts(connectOptions));
}

/**
 * Creates a client that connects on its first call. Use it where you cannot await {@link connect}.
 * The options are validated immediately.
 *
 * Until a node responds, each call waits up to its `timeoutMs` and then rejects with UNAVAILABLE,
 * giving the reason for each endpoint. The client keeps trying to connect until it is closed.
 * @throws INVALID_ARGUMENT if an option is invalid.
 */
export function createClient(
  options?: string | readonly string[] | (ClientOptions & { codec?: undefined }),
): Kv<string>;
export function createClient(options: ClientOptions<unknown> & { codec: JsonCodec }): JsonKv;
export function createClient<V, In = never>(
  options: ClientOptions<V> & { codec: Codec<V, In> },
): Kv<V, In>;
export function createClient<V>(
  options: string | readonly string[] | ClientOptions<V> = {},
  ...extra: unknown[]
): Kv<V> | Kv<string> {
  checkOneArgument('createClient', options, extra);
  const connectOptions = toConnectOptions(options);
  return createClientThrough(connectOptions, ...createSystemPorts(connectOptions));
}

/** Throws for a second argument, except for the index and array of `addresses.map(connect)`. */
function checkOneArgument(method: string, first: unknown, [second, third]: unknown[]): void {
  const isMapCall = typeof second === 'number' && Array.isArray(third) && third[second] === first;
  if (second === undefined || second === null || isMapCall) return;
  throw invalidArgument(method, `takes one argument. Call ${method}({ endpoints, ...options }).`);
}

/**
 * Creates the real clock, timers, randomness and gRPC network. Also returns the endpoints listed in
 * the TLS identity, if any, which are the default endpoints.
 */
function createSystemPorts({
  identity,
}: Pick<ClientOptions, 'identity'>): [ClientPorts, string | undefined] {
  const source = loadIdentity(identity ?? process.env['QUORATE_IDENTITY'] ?? '');
  const linker = createGrpcLinker({ ...detachedPorts, tls: source && { identity: source } });
  const ports = { ...detachedPorts, linker, processName: getProcessName() };
  return [ports, source && parseMemberEndpoints(source.identity)];
}

function loadIdentity(pathOrPem: unknown): IdentitySource | undefined {
  if (typeof pathOrPem === 'string')
    return pathOrPem === '' ? undefined : new IdentitySource(pathOrPem);
  throw invalidArgument('identity', `must be a path or PEM text, got ${typeOf(pathOrPem)}`);
}
