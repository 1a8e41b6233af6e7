import type { Settings } from '../../cli/options/settings.js';
import { systemPorts } from '../../src/io/ports/system-ports.js';
import { call, UnaryCaller } from '../../src/wire/client/unary-calls.js';
import { openUnaryClient, type UnaryClient } from '../../src/wire/client/unary-client.js';
import { KV_SERVICE } from '../../src/wire/messages/services.js';
import { IdentitySource } from '../../src/wire/tls/identity-source.js';

const TIMEOUT_MS = 20_000;

/** Makes unary calls on a connection of their own. An empty `identity` means no TLS. */
export async function askAs<T>(
  identity: string,
  endpoint: string,
  ask: (client: UnaryClient) => Promise<T>,
): Promise<T> {
  const source = identity === '' ? undefined : new IdentitySource(identity);
  const client = openUnaryClient(endpoint, { timeoutMs: TIMEOUT_MS, identity: source });
  try {
    return await ask(client);
  } finally {
    client.close();
  }
}

/** Sets the keys to `new` in one transaction. The SDK would choose the coordinator itself. */
export async function commitOn(
  endpoint: string,
  keys: readonly string[],
  timeoutMs = TIMEOUT_MS,
): Promise<void> {
  const caller = new UnaryCaller({ ...systemPorts, endpoint }, timeoutMs);
  const items = keys.map((key) => ({ key: Buffer.from(key), put: Buffer.from('new') }));
  try {
    await call(caller, KV_SERVICE.commit, { items }, 'unknown');
  } finally {
    caller.close();
  }
}

/** The settings for calling the functions behind kvctl's commands in this process. */
export function settingsFor(endpoints: readonly string[], timeoutMs = TIMEOUT_MS): Settings {
  const unset = { consistency: undefined, output: undefined, zone: undefined };
  return { endpoints, timeoutMs, statusTimeoutMs: timeoutMs, ...unset };
}
