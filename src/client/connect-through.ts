// The implementation of `connect` and `createClient`, with the clock, timers, randomness and
// network passed in as `ports`. connect.ts passes the real ones; tests and simulations pass fakes.

import { NO_BYTES } from '../core/bytes.js';
import { checkObject, checkSignal, checkTimeout } from './api/checks.js';
import { textCodec, type Codec } from './api/codecs/codec.js';
import { throwIfCancelled } from '../core/signals.js';
import { parseEndpoints } from './connection/discovery/endpoints.js';
import { checkCodec } from './api/entry.js';
import { View, viewOf } from './keys/view.js';
import { Keyspace } from './keyspace.js';
import type { Kv } from './api/types/kv.js';
import type { ClientOptions, ConnectOptions } from './api/types/options.js';
import { BASE_PROFILE, applyDefaults } from './requests/request-plan.js';
import { Connection, type ClientPorts } from './connection/connection.js';
import { Tracing } from './connection/tracing.js';
import { checkDefaults, checkStrict, DEFAULTS, listOptions } from './api/unknown-options.js';

// The option names that the two functions accept.
const CLIENT = [...DEFAULTS, 'endpoints', 'identity', 'codec', 'trace', 'strict'] as const;
const CONNECT_OPTIONS = listOptions<ConnectOptions>()([...CLIENT, 'connectTimeoutMs', 'signal']);
const CREATE_CLIENT_OPTIONS = listOptions<ClientOptions>()(CLIENT);

const DEFAULT_CONNECT_TIMEOUT_MS = 5_000;

/** Converts the shorthand `connect(endpoints)` to an options object. */
export function toConnectOptions<V>(
  options: string | readonly string[] | ConnectOptions<V>,
): ConnectOptions<V> {
  if (typeof options === 'string' || Array.isArray(options)) return { endpoints: options };
  checkObject('options', options);
  return options as ConnectOptions<V>;
}

/** Implements `connect`: creates a client, and waits for the first node to respond. */
export async function connectThrough<V = string>(
  options: string | readonly string[] | ConnectOptions<V>,
  ports: ClientPorts,
  defaultEndpoints?: string,
): Promise<Kv<V>> {
  const connectOptions = toConnectOptions(options);
  checkDefaults('connect', CONNECT_OPTIONS, connectOptions);
  const { signal, connectTimeoutMs } = connectOptions;
  const kv = buildClient(connectOptions, ports, defaultEndpoints);
  const timeoutMs = checkTimeout(
    'connectTimeoutMs',
    connectTimeoutMs ?? DEFAULT_CONNECT_TIMEOUT_MS,
  );
  if (signal !== undefined) throwIfCancelled(checkSignal(signal));
  try {
    await connectionOf(kv).waitUntilConnected(timeoutMs, signal);
  } catch (error) {
    void kv.close();
    throw error;
  }
  return kv;
}

/** Implements `createClient`: creates a client that connects on its first call. */
export function createClientThrough<V = string>(
  options: ClientOptions<V>,
  ports: ClientPorts,
  defaultEndpoints?: string,
): Kv<V> {
  checkDefaults('createClient', CREATE_CLIENT_OPTIONS, options);
  return buildClient(options, ports, defaultEndpoints);
}

function buildClient<V>(
  options: ClientOptions<V>,
  ports: ClientPorts,
  defaultEndpoints: string | undefined,
): Kv<V> {
  checkStrict(options.strict);
  const endpoints = parseEndpoints(options.endpoints ?? defaultEndpoints);
  const profile = applyDefaults(BASE_PROFILE, options);
  const codec = checkCodec(options.codec ?? (textCodec as unknown as Codec<V>));
  const tracing =
    options.trace === undefined
      ? undefined
      : new Tracing(options.trace, { nowMs: () => ports.clock.monotonicMs() });
  const connection = new Connection(ports, endpoints, tracing);
  return new View(connection, /* prefix */ NO_BYTES, codec, profile, Keyspace).toKv();
}

/** Returns the internal `Connection` of a Kv, for code that needs more than the public API. */
export function connectionOf(kv: object): Connection {
  return viewOf(kv as Kv<unknown>).connection;
}
