// How a node's gRPC server keeps calls within its memory budget. The server is real, and the
// coordinator is a fake that can hold calls unanswered. The stored key `large` has a value of
// `VALUE_BYTES`, and the small gets use the one-byte key `k`.
//
// The budget has two parts: `callBytes` for running calls, of which one connection may take
// `connectionBytes`, and `bufferBytes` for data that is being received or sent. `memoryWaits`
// counts the calls that had to wait. `open` opens a channel that reads its responses, and
// `openHttp2` a connection that reads nothing unless the test does. A successful call has the code
// `undefined`.

import { EventEmitter, once } from 'node:events';
import { constants, createServer } from 'node:http2';
import type { AddressInfo } from 'node:net';
import { Client, credentials, status } from '@grpc/grpc-js';
import { expect, onTestFinished, test, vi } from 'vitest';
import type { RecordSizes } from '../../../src/core/record-sizes.js';
import { NO_SIZES } from '../../support/record-sizes.js';
import { systemClock } from '../../../src/io/ports/clock.js';
import { FrameWriter } from '../../../src/wire/messages/frame-writer.js';
import { openUnaryClient } from '../../../src/wire/client/unary-client.js';
import type { PeerLink } from '../../../src/wire/links/peer-link.js';
import { v1 } from '../../../src/wire/messages/messages.js';
import { CLUSTER_SERVICE, KV_SERVICE } from '../../../src/wire/messages/services.js';
import { codeFromWire } from '../../../src/wire/messages/status.js';
import { recordOf, startFakeNode, text, until } from '../../support/fake-node.js';
import { asMessage, frameOf, RawConnection, statusOf } from '../../support/raw-calls.js';
import { GET, greet, openRaw, send, type RawChannel } from './raw-client.js';

const VALUE_BYTES = 500_000;
const RECORD = recordOf('large', 'x'.repeat(VALUE_BYTES), 3);
const getOf = (id: number) => ({ ...GET, key: text('large'), id, timeoutMs: 60_000 });
const putOf = (id: number) => ({ ...getOf(id), kind: v1.CallKind.CALL_PUT, record: RECORD });
const idsTo = (count: number) => Array.from({ length: count }, (_, i) => i + 1);
const codesOf = ({ answers }: RawChannel) => answers.map(({ code }) => codeFromWire(code));

/** Counts the answered calls. A response also answers the `more` calls that follow its own. */
const answered = ({ answers }: RawChannel) => answers.reduce((n, { more }) => n + 1 + more, 0);

/** Record sizes that know the size of `large` in advance. */
const KNOWN_SIZES: RecordSizes = {
  maxEntryBytes: VALUE_BYTES,
  sizeOf: ({ length }: Uint8Array) => (length > 1 ? VALUE_BYTES : 0),
};

/** Starts a node that can work on four large values, two per connection, and buffer 80. */
async function startNode(sizes = KNOWN_SIZES, links: PeerLink[] = []) {
  const [callBytes, connectionBytes, bufferBytes] = [
    4 * VALUE_BYTES,
    2 * VALUE_BYTES,
    80 * VALUE_BYTES,
  ];
  const node = await startFakeNode({
    memory: { callBytes, connectionBytes, bufferBytes },
    sizes,
    links,
  });
  node.coordinator.records.set('large', RECORD);
  const closers: (() => void)[] = [];
  onTestFinished(async () => {
    for (const close of closers) close();
    await node.server.close(0);
  });
  const open = (): RawChannel => {
    const client = new Client(node.endpoint, credentials.createInsecure());
    closers.push(() => client.close());
    const channel = openRaw(client);
    greet(channel);
    return channel;
  };
  const openHttp2 = (): RawConnection => {
    const connection = new RawConnection(node.endpoint);
    closers.push(() => connection.session.destroy());
    return connection;
  };
  const isBudgetEmpty = () =>
    node.server.budgets().callBytes + node.server.budgets().bufferBytes === 0;
  return { ...node, open, openHttp2, isBudgetEmpty };
}

test.each([
  ['gets', getOf],
  ['puts', putOf],
])('large %s of many channels start as memory becomes free, and all succeed', async (_, callOf) => {
  const { coordinator, open } = await startNode();
  coordinator.hold = true;
  const channels = idsTo(6).map(open);
  for (const channel of channels) for (const id of idsTo(5)) send(channel, callOf(id));
  await until(() => coordinator.held.length >= 4);
  const small = open();
  send(small, { ...GET, id: 1 });
  await until(() => coordinator.held.length >= 5);
  expect(coordinator.held.filter(({ key }) => key.length > 1)).toHaveLength(4);
  await until(() => {
    // At most four large calls and the small one run at a time.
    expect(coordinator.held.length).toBeLessThanOrEqual(5);
    coordinator.release();
    return channels.every((channel) => answered(channel) === 5);
  });
  expect(new Set(channels.flatMap(codesOf))).toEqual(new Set([undefined]));
});

test('a call that is cancelled or times out while it waits is answered, and never starts', async () => {
  const { coordinator, open } = await startNode();
  coordinator.hold = true;
  const channel = open();
  // The connection may run two of these, so 3 and 4 wait.
  send(channel, getOf(1), getOf(2), getOf(3), { ...getOf(4), timeoutMs: 1 });
  const cancel = new FrameWriter();
  cancel.addCancelledIds([3]);
  channel.stream.write(cancel.finish());
  await until(() => channel.answers.length === 1);
  coordinator.release();
  await until(() => channel.answers.length === 4);
  expect(codesOf(channel)).toEqual(['CANCELLED', undefined, undefined, 'TIMED_OUT']);
  expect(coordinator.executed).toHaveLength(2);
});

test.each([
  ['read no responses', frameOf(...idsTo(50).map(getOf))],
  ['stop in the middle of a frame', frameOf(putOf(1)).subarray(0, 400_000)],
])('channels that %s keep nobody waiting, and stay connected', async (_, bytes) => {
  const { server, open, openHttp2, isBudgetEmpty } = await startNode();
  const blocked = idsTo(8).map(openHttp2);
  for (const connection of blocked) connection.channel(bytes);
  await until(() => server.budgets().bufferBytes >= 8 * 400_000 && !server.budgets().callBytes);
  const { memoryWaits } = server.budgets();
  const channel = open();
  for (const call of [getOf(1), putOf(2)]) {
    send(channel, call);
    await until(() => answered(channel) === call.id);
  }
  expect(new Set(codesOf(channel))).toEqual(new Set([undefined]));
  expect(server.budgets().memoryWaits).toBe(memoryWaits);
  // The eight blocked connections, and the one that was served.
  expect(server.clients()).toHaveLength(9);
  for (const { session } of blocked) session.destroy();
  await until(isBudgetEmpty);
});

test('when buffers are full, channels that make no progress are evicted, and a slow upload is not', async () => {
  const { server, coordinator, openHttp2 } = await startNode();
  const upload = frameOf(putOf(1));
  const slow = openHttp2().channel(upload.subarray(0, 1_000));
  const blocked = idsTo(100).map(openHttp2);
  // Each of 100 connections sends all but the last byte of a put, and the buffers hold only 80.
  // Meanwhile, the slow upload sends one byte per connection.
  for (const [i, connection] of blocked.entries()) {
    slow.write(upload.subarray(1_000 + i, 1_001 + i));
    await new Promise(
      (sent) => void connection.channel(Buffer.of()).write(upload.subarray(0, -1), sent),
    );
  }
  await until(() => blocked[0]?.session.destroyed === true);
  slow.write(upload.subarray(1_100));
  await until(() => coordinator.executed.length === 1);
  expect(server.budgets().bufferBytes).toBeLessThanOrEqual(80 * VALUE_BYTES);
});

test('reads of unknown size start at once, and the node repeats those whose responses do not fit', async () => {
  const { server, coordinator, open, isBudgetEmpty } = await startNode(NO_SIZES);
  coordinator.hold = true;
  const channel = open();
  send(channel, ...idsTo(50).map(getOf));
  await until(() => coordinator.held.length === 50);
  coordinator.hold = false;
  coordinator.release();
  // The node keeps responses until they reach four times the connection's limit, which is 8 values.
  // It discards the other responses, and runs those reads again when there is room.
  expect(server.budgets().bufferBytes).toBeLessThan(10 * VALUE_BYTES);
  await until(() => answered(channel) === 50);
  expect(channel.answers.every(({ record }) => record.length === RECORD.length)).toBe(true);
  await until(isBudgetEmpty);
});

test('unary calls whose responses are not read delay only their own connection', async () => {
  const { server, coordinator, openHttp2, isBudgetEmpty } = await startNode();
  const request = asMessage(v1.GetRequest.encode({ key: text('large') }).finish());
  const get = (connection: RawConnection) => connection.call(KV_SERVICE.get.path).end(request);
  const blocked = openHttp2();
  for (const _ of idsTo(20)) get(blocked);
  // Two of the 20 calls fit the connection's limit.
  await until(() => server.budgets().memoryWaits >= 18);
  expect(await statusOf(get(openHttp2()))).toBe(status.OK);
  // Those two, and the call of the other connection.
  expect(coordinator.executed).toHaveLength(3);
  blocked.session.destroy();
  await until(isBudgetEmpty);
});

test('a watch that has waited long for its page gets a new timeout if the node reads the page again', async () => {
  const { server, coordinator, open } = await startNode(NO_SIZES);
  const page = {
    kind: 'page' as const,
    entries: [{ key: text('large'), record: RECORD }],
    token: text('t'),
  };
  const changes = new EventEmitter();
  const changed = once(changes, 'change');
  let reads = 0;
  coordinator.page = () => {
    reads++;
    return changed.then(() => page);
  };
  const channel = open();
  const body = v1.RangeRequest.encode({ limit: 1 }).finish();
  const watch = { kind: v1.CallKind.CALL_CHANGES, body, timeoutMs: 60_000 };
  send(channel, ...idsTo(20).map((id) => ({ ...watch, id })));
  await until(() => reads === 20);
  // Pass the timeout of 60 s. Then all 20 pages arrive at once, and those that do not fit are read
  // again.
  const laterMs = systemClock.monotonicMs() + 61_000;
  const clock = vi.spyOn(systemClock, 'monotonicMs').mockReturnValue(laterMs);
  onTestFinished(() => clock.mockRestore());
  changes.emit('change');
  await until(() => answered(channel) === 20);
  expect(server.budgets().memoryWaits).toBeGreaterThan(0);
  expect(new Set(codesOf(channel))).toEqual(new Set([undefined]));
});

test('the responses of a forwarded stream count as buffer bytes until the client reads them', async () => {
  const member = createServer().on('stream', (stream) => {
    stream.on('error', () => {}).respond({ 'content-type': 'application/grpc' });
    for (const _ of idsTo(4)) stream.write(asMessage(RECORD));
  });
  await once(member.listen(0, '127.0.0.1'), 'listening');
  onTestFinished(() => void member.close());
  const address = `127.0.0.1:${(member.address() as AddressInfo).port}`;
  const link = { nodeId: 'n2', address, state: { kind: 'connected' } } as PeerLink;
  const { server, openHttp2, isBudgetEmpty } = await startNode(KNOWN_SIZES, [link]);
  const request = v1.ForwardRequest.encode({ node: 'n2', method: CLUSTER_SERVICE.verify.path });
  const call = openHttp2().call(CLUSTER_SERVICE.forward.path).end(asMessage(request.finish()));
  await until(() => server.budgets().bufferBytes === 4 * RECORD.length);
  call.resume();
  await until(isBudgetEmpty);
});

const UNARY_PUT = asMessage(
  v1.PutRequest.encode({ key: text('large'), value: Buffer.alloc(VALUE_BYTES) }).finish(),
);

test('a burst of large unary requests beyond the buffers is read one after another, and all succeed', async () => {
  const { server, coordinator, endpoint, isBudgetEmpty } = await startNode();
  coordinator.hold = true;
  const client = openUnaryClient(endpoint, { timeoutMs: 60_000 });
  onTestFinished(() => client.close());
  const puts = idsTo(75).map(() => client.put(text('large'), Buffer.alloc(2 * VALUE_BYTES)));
  // The node receives two of the 75 requests, and the other 73 wait unread. Each put is as large as
  // the connection's limit for running calls, so only one of the two reaches the coordinator.
  await until(() => server.budgets().memoryWaits >= 73 && coordinator.held.length === 1);
  // In units of `VALUE_BYTES`, the two requests take 4, and the first 64 KiB of all requests, which
  // HTTP/2 lets a client send unasked, take 10. Receiving everything would take 150.
  expect(server.budgets().bufferBytes).toBeLessThan(20 * VALUE_BYTES);
  coordinator.hold = false;
  coordinator.release();
  expect(await Promise.all(puts)).toHaveLength(75);
  await until(isBudgetEmpty);
});

test('large unary requests that end while they wait leave nothing behind', async () => {
  const { server, openHttp2, isBudgetEmpty } = await startNode();
  const connection = openHttp2();
  const begin = (bytes: Buffer, headers = {}) => {
    const call = connection.call(KV_SERVICE.put.path, headers);
    call.write(bytes);
    return call;
  };
  // The node reserves memory for a whole request when it begins to receive it. Three unfinished
  // uploads thus exceed `connectionBytes`, so that the later ones wait.
  const ahead = idsTo(3).map(() => begin(UNARY_PUT.subarray(0, 100)));
  const abandoned = idsTo(2).map(() => begin(UNARY_PUT.subarray(0, 30_000)));
  await until(() => server.budgets().memoryWaits === 2);
  abandoned[0]?.close(constants.NGHTTP2_CANCEL);
  abandoned[1]?.close(constants.NGHTTP2_NO_ERROR);
  const late = begin(UNARY_PUT, { 'grpc-timeout': '100m' }).end();
  expect(await statusOf(late)).toBe(status.DEADLINE_EXCEEDED);
  for (const call of ahead) call.close(constants.NGHTTP2_CANCEL);
  await until(isBudgetEmpty);
});

test('a connection with too many large unary requests is refused, while other connections are served', async () => {
  const { openHttp2, isBudgetEmpty } = await startNode();
  const slow = openHttp2();
  // The node counts 64 KiB for each large request, which HTTP/2 lets a client send unasked. One
  // connection may take a quarter of `bufferBytes` in this way, or 10 MB, and 160 requests exceed
  // that.
  const calls = idsTo(160).map(() => slow.call(KV_SERVICE.put.path));
  for (const call of calls) call.write(UNARY_PUT.subarray(0, 100));
  expect(await Promise.race(calls.map(statusOf))).toBe(status.RESOURCE_EXHAUSTED);
  expect(await statusOf(openHttp2().call(KV_SERVICE.put.path).end(UNARY_PUT))).toBe(status.OK);
  slow.session.destroy();
  await until(isBudgetEmpty);
});
