import { expect } from 'vitest';
import { DEFAULT_TIMEOUT_MS } from '../../../../src/core/limits.js';
import { KvError } from '../../../../src/index.js';
import { eventually } from '../../../support/eventually.js';
import { askAs } from '../../../support/unary-calls.js';

export const MIB = 1024 * 1024;

const timeoutMs = Number(process.env['LIMITS_TIMEOUT_MS'] ?? DEFAULT_TIMEOUT_MS);
/** The SDK's default timeouts, unless the environment sets others for a busy machine. */
export const TIMEOUTS = { timeoutMs, connectTimeoutMs: timeoutMs };

export function times<T>(count: number, create: (index: number) => T): T[] {
  return Array.from({ length: count }, (_, index) => create(index));
}

/** Counts how the calls end: `ok`, or by error code. */
export async function countResults(
  calls: readonly Promise<unknown>[],
): Promise<Record<string, number>> {
  const counts: Record<string, number> = {};
  for (const result of await Promise.allSettled(calls)) {
    if (result.status === 'rejected' && !(result.reason instanceof KvError)) throw result.reason;
    const name = result.status === 'fulfilled' ? 'ok' : (result.reason as KvError).code;
    counts[name] = (counts[name] ?? 0) + 1;
  }
  return counts;
}

/** Expects the call to be refused without any effect, by an error that names the limit. */
export async function expectRefusal(
  call: () => Promise<unknown>,
  limit: number,
  code: KvError['code'] = 'INVALID_ARGUMENT',
): Promise<void> {
  const error = await Promise.resolve()
    .then(call)
    .then(
      () => 'accepted',
      (reason: unknown) => reason,
    );
  expect(error).toMatchObject({ code, outcome: 'none' });
  expect((error as KvError).message.replaceAll(',', '')).toContain(String(limit));
}

/** Waits until no node has work left, and none has received a request between two checks. */
export async function waitUntilIdle(endpoints: readonly string[], identity = ''): Promise<void> {
  let previous = -1;
  await eventually('the cluster is idle', async () => {
    const nodes = await Promise.all(
      endpoints.map((at) => askAs(identity, at, (node) => node.status())),
    );
    const requests = nodes.reduce((sum, { reads, writes }) => sum + reads + writes, 0);
    const isQuiet = requests === previous;
    previous = requests;
    return (
      isQuiet &&
      nodes.every(
        ({ state, inFlight, transactions, watches, peers }) =>
          state === 'serving' &&
          inFlight === 0 &&
          transactions?.intents === 0 &&
          watches?.calls === 0 &&
          peers.every((peer) => peer.state === 'connected'),
      )
    );
  });
}
