import { KvError } from '../../src/core/errors.js';
import type { Kv } from '../../src/index.js';
import { note } from '../output/output.js';
import type { Settings } from './settings.js';

/** Connects with the global options, runs `use`, and closes the connection. Values are bytes. */
export async function withKv<T>(
  settings: Settings,
  use: (kv: Kv<Uint8Array>) => Promise<T>,
): Promise<T> {
  const { endpoints, consistency, timeoutMs, zone } = settings;
  if (zone === undefined && consistency?.startsWith('LOCAL_') === true) {
    throw new KvError('INVALID_ARGUMENT', `zone: --consistency ${consistency} needs --zone`);
  }
  // Loaded late, so that commands without a cluster (help, completion) do not wait for gRPC.
  const { bytesCodec, connect } = await import('../../src/index.js');
  const kv = await connect({
    endpoints,
    identity: settings.identity?.given ?? '',
    timeoutMs,
    connectTimeoutMs: timeoutMs,
    codec: bytesCodec,
    trace: settings.tracing?.api,
    ...(consistency !== undefined && { consistency }),
    ...(zone !== undefined && { zone }),
  });
  try {
    return await use(kv);
  } finally {
    for (const { endpoint, message } of kv.cluster().refused) {
      note(`warning: ${endpoint} was not used: ${message}`);
    }
    await kv.close();
    await settings.tracing?.show(settings);
  }
}
