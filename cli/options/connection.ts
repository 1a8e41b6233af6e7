import { KvError } from '../../src/core/errors.js';
import type { ClientOptions, Kv } from '../../src/index.js';
import { note } from '../output/output.js';
import type { Settings } from './settings.js';

/**
 * Connects a kvctl command to the cluster through the SDK, using the global options. Runs `use`
 * with a client whose values are raw bytes, and then closes the connection. At the end, it also
 * warns about endpoints that could not be used, and prints the trace under `kvctl trace`.
 */
export async function withKv<T>(
  settings: Settings,
  use: (kv: Kv<Uint8Array>) => Promise<T>,
): Promise<T> {
  const kv = await connectKv(settings);
  try {
    return await use(kv);
  } finally {
    for (const { endpoint, message } of kv.cluster().refused) {
      note(`warning: ${endpoint} was not used: ${message}`);
    }
    await kv.close();
    // `kvctl trace` sets `tracing`. This prints the trace of the requests that were made.
    await settings.tracing?.show(settings);
  }
}

/** Connects a client whose values are raw bytes. The caller must close it. */
export async function connectKv(settings: Settings): Promise<Kv<Uint8Array>> {
  const options = toClientOptions(settings);
  // The SDK is imported lazily, so that commands that need no cluster (help, completion) do not pay
  // for loading gRPC.
  const { bytesCodec, connect } = await import('../../src/index.js');
  return connect({ ...options, connectTimeoutMs: settings.timeoutMs, codec: bytesCodec });
}

/** Converts the global options to those of the SDK. */
export function toClientOptions(settings: Settings): Omit<ClientOptions, 'codec'> {
  const { endpoints, consistency, timeoutMs, zone } = settings;
  if (zone === undefined && consistency?.startsWith('LOCAL_') === true) {
    throw new KvError('INVALID_ARGUMENT', `zone: --consistency ${consistency} needs --zone`);
  }
  return {
    // By default, the SDK uses the endpoints that the identity lists.
    ...(endpoints.length > 0 && { endpoints }),
    // The path or PEM text of the client's TLS key and certificate. Empty means no TLS.
    identity: settings.identity?.pathOrPem ?? '',
    timeoutMs,
    trace: settings.tracing?.api,
    ...(consistency !== undefined && { consistency }),
    ...(zone !== undefined && { zone }),
  };
}

export function inNamespace(kv: Kv<Uint8Array>, namespace: string | undefined): Kv<Uint8Array> {
  return namespace ? kv.namespace(namespace) : kv;
}
