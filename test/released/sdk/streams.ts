import assert from 'node:assert/strict';
import { once } from 'node:events';
import { StreamConflictError, StreamReplacedError, StreamTrimmedError } from 'quorate';
import type * as Q from 'quorate';
import { all, HOUR_MS, signal, until, WORDS, type Kv } from './shared.js';

async function joined(events: AsyncIterable<{ readonly event: string }>): Promise<string> {
  let text = '';
  for await (const { event } of events) text += event;
  return text;
}

export async function streams(kv: Kv): Promise<void> {
  const stream: Q.Stream<string, number> = kv.stream('events');
  const append: Q.AppendOptions = { expected: 0, id: 'first', signal };
  const appended: Q.Appended = await stream.append(['a', 'b'], append);
  assert.deepEqual(appended, { appended: true, length: 2 });
  assert.equal((await stream.append(['c'], { expected: 0 })).appended, false);
  assert.equal(await stream.length(), 2);
  const from: Q.StreamReadOptions = { from: 1, signal };
  const last: Q.StreamEvent<string> = { position: 1, event: 'b' };
  const read = await all(stream.read(from));
  assert.deepEqual(
    read.map(({ position, event }) => ({ position, event })),
    [last],
  );
  for await (const { position, event } of stream.watch(from)) {
    assert.deepEqual({ position, event }, last);
    break;
  }
  const snapshot: Q.StreamSnapshot<number> = { state: 7, length: 2 };
  await stream.saveSnapshot(snapshot);
  assert.deepEqual(await stream.loadSnapshot(), snapshot);
}

export async function trimsAndRedactions(kv: Kv): Promise<void> {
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

export async function expectedLengths(kv: Kv): Promise<void> {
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

export async function deletedStreams(kv: Kv): Promise<void> {
  const stream = kv.stream<string>('cart');
  await stream.append(['a', 'b']);
  await stream.delete({ signal });
  assert.equal(await joined(stream.read()), '');
  await stream.append(['c'], { expected: 0 });
  await stream.delete();
}

export async function cursors(kv: Kv): Promise<void> {
  const stream = kv.stream<string>('chat');
  await stream.append(['a', 'b']);
  const [first] = await all(stream.read({ limit: 1 }));
  const cursor = first?.cursor;
  assert.equal(await joined(stream.read({ cursor })), 'b');
  await stream.delete();
  await stream.append(['c', 'd']);
  await assert.rejects(joined(stream.watch({ cursor, signal })), StreamReplacedError);
}

export async function projections(kv: Kv): Promise<void> {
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

export async function failingHandlers(kv: Kv): Promise<void> {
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

export async function consumersFromNow(kv: Kv): Promise<void> {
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

export async function stopsWithTimeouts(kv: Kv): Promise<void> {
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
