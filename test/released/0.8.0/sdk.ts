// Usage: node dist/test/released/0.8.0/sdk.js ENDPOINTS
//
// Runs the program of 0.7.0, then uses every export, option and result that release 0.8.0 added. It
// must compile against later types and pass on every later node, so change it only where the
// release was wrong.
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { createClient, StreamConflictError, StreamTrimmedError } from 'quorate';
import type * as Q from 'quorate';
import * as v from 'valibot';
import { useReleasedSdk as useEarlierSdk } from '../0.7.0/sdk.js';

const HOUR_MS = 3_600_000;
const WORDS: Q.SchemaOptions<string> = { schema: v.pipe(v.string(), v.nonEmpty()) };
const { signal } = new AbortController();

async function until(holds: () => boolean | Promise<boolean>): Promise<void> {
  const deadline = AbortSignal.timeout(60_000);
  while (!(await holds())) await sleep(20, undefined, { signal: deadline });
}

async function joined(events: AsyncIterable<{ readonly event: string }>): Promise<string> {
  let text = '';
  for await (const { event } of events) text += event;
  return text;
}

async function health(kv: Q.Kv<string>): Promise<void> {
  const ping: Q.PingOptions = { consistency: 'QUORUM', zone: undefined, timeoutMs: 20_000, signal };
  const pong: Q.Pong = await kv.ping(ping);
  assert.ok(pong.elapsedMs >= 0);

  const options: Q.MonitorOptions = {
    consistency: 'ONE',
    timeoutMs: 20_000,
    intervalMs: 10,
    onLost: (error: Q.KvError) => error.code,
    onRegained() {},
  };
  const monitor: Q.Monitor = kv.monitor(options);
  monitor.stop();
}

async function keptJobIds(kv: Q.Kv<string>): Promise<void> {
  const queue = kv.queue('mail', WORDS);
  await assert.rejects(queue.add(''), { code: 'INVALID_ARGUMENT' });
  const add = (): Promise<Q.AddResult<Q.JobState | 'done'>> =>
    queue.tryAdd('hello', { id: 'welcome', keepIdMs: HOUR_MS });
  assert.equal((await add()).added, true);
  const worker = queue.work(() => {});
  await until(async () => (await add()).state === 'done');
  await worker.stop();
  await queue.remove('welcome');
  assert.equal((await add()).added, true);
}

async function trimsAndRedactions(kv: Q.Kv<string>): Promise<void> {
  const stream: Q.Stream<string, string, string> = kv.stream<string, string>('log', WORDS);
  await assert.rejects(stream.append(['']), { code: 'INVALID_ARGUMENT' });
  await stream.append(['a', 'b', 'c', 'd', 'e']);
  assert.equal(await joined(stream.read({ reverse: true, limit: 2 })), 'ed');
  assert.equal(await joined(stream.read({ reverse: true, before: 3 })), 'cba');

  const trims: [Q.TrimOptions, Q.Trimmed][] = [
    [{ olderThanMs: HOUR_MS }, { removed: 0, oldest: 0 }],
    [{ before: 1 }, { removed: 1, oldest: 1 }],
    [
      { keepLast: 3, signal },
      { removed: 1, oldest: 2 },
    ],
  ];
  for (const [options, expected] of trims) {
    const { removed, oldest } = await stream.trim(options);
    assert.deepEqual({ removed, oldest }, expected);
  }
  const trimmed = joined(stream.read({ from: 0 }));
  await assert.rejects(trimmed, StreamTrimmedError);
  await assert.rejects(trimmed, { stream: 'log', position: 0, oldest: 2 });
  assert.equal(new StreamTrimmedError('from', 'log', 0, 2).code, 'INVALID_ARGUMENT');

  const cleaned: Q.RedactOptions<string> = { snapshot: { state: 'ab-', length: 3 } };
  await stream.redact(2, '-', cleaned);
  assert.equal((await stream.loadSnapshot())?.state, 'ab-');
  const watch: Q.StreamWatchOptions = { from: 2, signal };
  for await (const { position, event } of stream.watch(watch)) {
    assert.deepEqual([position, event], [2, '-']);
    break;
  }

  const listed: Q.StreamInfo[] = [];
  for await (const { name, oldest, length } of kv.streams('l').list({ signal }))
    listed.push({ name, oldest, length });
  assert.deepEqual(listed, [{ name: 'log', oldest: 2, length: 5 }]);
}

async function expectedLengths(kv: Q.Kv<string>): Promise<void> {
  const stream: Q.StreamOf<string> = kv.stream<string>('order');
  const first: Q.TransactionAppendOptions = { expected: 0 };
  const place = () => kv.transaction((tx) => tx.append(stream, ['placed'], first));
  await place();
  const conflict = place();
  await assert.rejects(conflict, StreamConflictError);
  await assert.rejects(conflict, { stream: 'order', length: 1 });
  assert.equal(new StreamConflictError('order', 0, 1).code, 'INVALID_ARGUMENT');
  assert.equal((await kv.transaction().append(stream, ['lost'], first).commit()).committed, false);
  assert.equal(await joined(stream.read()), 'placed');
}

async function projections(kv: Q.Kv<string>): Promise<void> {
  await kv.stream('cart/1').append(['a', 'b']);
  await kv.stream('cart/2').append(['c']);
  const carts: Q.StreamSet<string, string> = kv.streams('cart/', WORDS);
  const options: Q.ConsumeOptions<string, string> = {
    async apply({ stream, position, event }: Q.ConsumedEvent<string>, tx) {
      tx.put(stream, `${(await tx.get(stream)) ?? ''}${position}${event}`);
    },
    concurrency: 2,
    batchSize: 1,
    leaseMs: 20_000,
  };
  await using consumer: Q.Consumer = carts.consume('contents', options);
  await until(async () => (await consumer.status()).lag === 0);
  assert.deepEqual(await kv.getMany(['cart/1', 'cart/2']), ['0a1b', '0c']);
}

async function failingHandlers(kv: Q.Kv<string>): Promise<void> {
  const stream = kv.stream<string>('hooks');
  await stream.append(['good', 'bad']);
  const failedAt = new Set<string>();
  const consumer = stream.consume('webhook', {
    handle({ event }, context) {
      context.signal.throwIfAborted();
      if (event === 'bad') throw new Error('rejected');
    },
    onError: (_error, at) => failedAt.add(`${at?.stream} ${at?.position}`),
  });
  await until(async () => failedAt.has('hooks 1') && (await consumer.status()).failing === 1);
  const status: Q.ConsumerStatus = await consumer.status();
  await consumer.stop();
  const failure: Q.ConsumerFailure = status.lastError!;
  assert.deepEqual(
    [status.lag, status.missed, failure.stream, failure.position],
    [1, 0, 'hooks', 1],
  );
  assert.match(failure.message, /rejected/);
  assert.ok(failure.sinceMs > 0);
}

/** Throws where the SDK or the cluster does not do what the release did. */
export async function useReleasedSdk(endpoints: string): Promise<void> {
  await useEarlierSdk(endpoints);
  await using root = createClient({ endpoints, timeoutMs: 20_000 });
  const uses = [
    health,
    keptJobIds,
    trimsAndRedactions,
    expectedLengths,
    projections,
    failingHandlers,
  ];
  for (const use of uses) await use(root.namespace(`released/${Date.now()}/${use.name}/`));
}

if (process.argv[1] === import.meta.filename) {
  await useReleasedSdk(process.argv[2] ?? '127.0.0.1:7101');
}
