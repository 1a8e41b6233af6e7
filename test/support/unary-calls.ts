import type { Settings } from '../../cli/options/settings.js';
import { openUnaryClient, type UnaryClient } from '../../src/wire/client/unary-client.js';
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

/** The settings for calling the functions behind kvctl's commands in this process. */
export function settingsFor(endpoints: readonly string[], timeoutMs = TIMEOUT_MS): Settings {
  const unset = { consistency: undefined, output: undefined, zone: undefined };
  return { endpoints, timeoutMs, statusTimeoutMs: timeoutMs, ...unset };
}
