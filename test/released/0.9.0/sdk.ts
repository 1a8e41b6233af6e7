// Usage: node dist/test/released/0.9.0/sdk.js ENDPOINTS
//
// Runs the program of 0.8.0, then uses every export, option and result that release 0.9.0 added. It
// must compile against later types and pass on every later node, so change it only where the
// release was wrong.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { createClient } from 'quorate';
import type * as Q from 'quorate';
import { useReleasedSdk as useEarlierSdk } from '../0.8.0/sdk.js';

const { signal } = new AbortController();

async function until(holds: () => boolean | Promise<boolean>): Promise<void> {
  const deadline = AbortSignal.timeout(60_000);
  while (!(await holds())) await sleep(20, undefined, { signal: deadline });
}

async function deletedStreams(kv: Q.Kv<string>): Promise<void> {
  const stream = kv.stream<string>('cart');
  await stream.append(['a', 'b']);
  await stream.delete({ signal });
  assert.equal(await stream.length(), 0);
  await stream.append(['c'], { expected: 0 });
  await stream.delete();
}

async function consumersFromNow(kv: Q.Kv<string>): Promise<void> {
  const stream = kv.stream<string>('mail');
  await stream.append(['old']);
  const ids = new Map<string, string>();
  const options: Q.ConsumeOptions<string> = {
    from: 'now',
    handle: ({ event }, { id }) => ids.set(event, id),
  };
  const consumer = stream.consume('mailer', options);
  await stream.append(['new']);
  await until(() => ids.has('new'));
  await consumer.stop({ timeoutMs: 20_000 });
  assert.deepEqual([...ids.keys()], ['new']);
  assert.ok(ids.get('new'));
}

async function stopsWithTimeouts(kv: Q.Kv<string>): Promise<void> {
  const stream = kv.stream<string>('hooks');
  await stream.append(['slow']);
  let call: AbortSignal | undefined;
  const consumer = stream.consume('webhook', {
    from: 'beginning',
    handle: (_event, context) => once((call = context.signal), 'abort'),
  });
  await until(() => call !== undefined);
  const immediately: Q.StopOptions = { timeoutMs: 0 };
  await consumer.stop(immediately);
  assert.equal(call?.aborted, true);
  assert.equal((await consumer.status()).lag, 1);

  const saga = kv.saga('order', [{ name: 'pay', run() {} }]);
  await saga.resume().stop({ timeoutMs: 20_000 });
}

/** Throws where the SDK or the cluster does not do what the release did. */
export async function useReleasedSdk(endpoints: string): Promise<void> {
  await useEarlierSdk(endpoints);
  await using root = createClient({ endpoints, timeoutMs: 20_000 });
  for (const use of [deletedStreams, consumersFromNow, stopsWithTimeouts])
    await use(root.namespace(`released/${Date.now()}/${use.name}/`));
}

if (process.argv[1] === import.meta.filename) {
  await useReleasedSdk(process.argv[2] ?? '127.0.0.1:7101');
}
