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

const answered = ({ answers }: RawChannel) => answers.reduce((n, { more }) => n + 1 + more, 0);

const KNOWN: RecordSizes = {
  maxEntryBytes: VALUE_BYTES,
  sizeOf: ({ length }: Uint8Array) => (length > 1 ? VALUE_BYTES : 0),
};

/** A node with room for work on four values, two for a connection, and 80 in buffers. */
async function stage(sizes = KNOWN, links: PeerLink[] = []) {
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
  const openRawly = (): RawConnection => {
    const connection = new RawConnection(node.endpoint);
    closers.push(() => connection.session.destroy());
    return connection;
  };
  const isEmpty = () => node.server.budgets().callBytes + node.server.budgets().bufferBytes === 0;
  return { ...node, open, openRawly, isEmpty };
}

test.each([
  ['gets', getOf],
  ['puts', putOf],
])('large %s of many channels start as they have room, and all succeed', async (_, callOf) => {
  const { coordinator, open } = await stage();
  coordinator.hold = true;
  const channels = idsTo(6).map(open);
  for (const channel of channels) for (const id of idsTo(5)) send(channel, callOf(id));
  await until(() => coordinator.held.length >= 4);
  const small = open();
  send(small, { ...GET, id: 1 });
  await until(() => coordinator.held.length >= 5);
  expect(coordinator.held.filter(({ key }) => key.length > 1)).toHaveLength(4);
  await until(() => {
    expect(coordinator.held.length).toBeLessThanOrEqual(5);
    coordinator.release();
    return channels.every((channel) => answered(channel) === 5);
  });
  expect(new Set(channels.flatMap(codesOf))).toEqual(new Set([undefined]));
});

test('a call that is cancelled or times out while it waits is answered, and never starts', async () => {
  const { coordinator, open } = await stage();
  coordinator.hold = true;
  const channel = open();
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
  ['read no answers', frameOf(...idsTo(50).map(getOf))],
  ['stop in the middle of a frame', frameOf(putOf(1)).subarray(0, 400_000)],
])('channels that %s keep nobody waiting, and stay connected', async (_, bytes) => {
  const { server, open, openRawly, isEmpty } = await stage();
  const stalled = idsTo(8).map(openRawly);
  for (const connection of stalled) connection.channel(bytes);
  await until(() => server.budgets().bufferBytes >= 8 * 400_000 && !server.budgets().callBytes);
  const { memoryWaits } = server.budgets();
  const channel = open();
  for (const call of [getOf(1), putOf(2)]) {
    send(channel, call);
    await until(() => answered(channel) === call.id);
  }
  expect(new Set(codesOf(channel))).toEqual(new Set([undefined]));
  expect(server.budgets().memoryWaits).toBe(memoryWaits);
  expect(server.clients()).toHaveLength(9);
  for (const { session } of stalled) session.destroy();
  await until(isEmpty);
});

test('when buffers are full, stalled channels are evicted, and a slow upload is not', async () => {
  const { server, coordinator, openRawly } = await stage();
  const upload = frameOf(putOf(1));
  const slow = openRawly().channel(upload.subarray(0, 1_000));
  const stalled = idsTo(100).map(openRawly);
  for (const [i, connection] of stalled.entries()) {
    slow.write(upload.subarray(1_000 + i, 1_001 + i));
    await new Promise(
      (sent) => void connection.channel(Buffer.of()).write(upload.subarray(0, -1), sent),
    );
  }
  await until(() => stalled[0]?.session.destroyed === true);
  slow.write(upload.subarray(1_100));
  await until(() => coordinator.executed.length === 1);
  expect(server.budgets().bufferBytes).toBeLessThanOrEqual(80 * VALUE_BYTES);
});

test('reads of unknown size start at once, and those whose answers have no room are repeated', async () => {
  const { server, coordinator, open, isEmpty } = await stage(NO_SIZES);
  coordinator.hold = true;
  const channel = open();
  send(channel, ...idsTo(50).map(getOf));
  await until(() => coordinator.held.length === 50);
  coordinator.hold = false;
  coordinator.release();
  expect(server.budgets().bufferBytes).toBeLessThan(10 * VALUE_BYTES);
  await until(() => answered(channel) === 50);
  expect(channel.answers.every(({ record }) => record.length === RECORD.length)).toBe(true);
  await until(isEmpty);
});

test('unary calls that read no answers delay only their own connection', async () => {
  const { server, coordinator, openRawly, isEmpty } = await stage();
  const request = asMessage(v1.GetRequest.encode({ key: text('large') }).finish());
  const get = (connection: RawConnection) => connection.call(KV_SERVICE.get.path).end(request);
  const stalled = openRawly();
  for (const _ of idsTo(20)) get(stalled);
  await until(() => server.budgets().memoryWaits >= 18);
  expect(await statusOf(get(openRawly()))).toBe(0);
  expect(coordinator.executed).toHaveLength(3);
  stalled.session.destroy();
  await until(isEmpty);
});

test('a watch that has waited long for its page gets a new timeout if it is repeated', async () => {
  const { server, coordinator, open } = await stage(NO_SIZES);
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
  const laterMs = systemClock.monotonicMs() + 61_000;
  const clock = vi.spyOn(systemClock, 'monotonicMs').mockReturnValue(laterMs);
  onTestFinished(() => clock.mockRestore());
  changes.emit('change');
  await until(() => answered(channel) === 20);
  expect(server.budgets().memoryWaits).toBeGreaterThan(0);
  expect(new Set(codesOf(channel))).toEqual(new Set([undefined]));
});

test('a forwarded stream counts until it is read', async () => {
  const member = createServer().on('stream', (stream) => {
    stream.on('error', () => {}).respond({ 'content-type': 'application/grpc' });
    for (const _ of idsTo(4)) stream.write(asMessage(RECORD));
  });
  await once(member.listen(0, '127.0.0.1'), 'listening');
  onTestFinished(() => void member.close());
  const address = `127.0.0.1:${(member.address() as AddressInfo).port}`;
  const link = { nodeId: 'n2', address, state: { kind: 'connected' } } as PeerLink;
  const { server, openRawly, isEmpty } = await stage(KNOWN, [link]);
  const request = v1.ForwardRequest.encode({ node: 'n2', method: CLUSTER_SERVICE.verify.path });
  const call = openRawly().call(CLUSTER_SERVICE.forward.path).end(asMessage(request.finish()));
  await until(() => server.budgets().bufferBytes === 4 * RECORD.length);
  call.resume();
  await until(isEmpty);
});

const UNARY_PUT = asMessage(
  v1.PutRequest.encode({ key: text('large'), value: Buffer.alloc(VALUE_BYTES) }).finish(),
);

test('a burst of large unary requests beyond the buffers is read in turn, and all succeed', async () => {
  const { server, coordinator, endpoint, isEmpty } = await stage();
  coordinator.hold = true;
  const client = openUnaryClient(endpoint, { timeoutMs: 60_000 });
  onTestFinished(() => client.close());
  const puts = idsTo(75).map(() => client.put(text('large'), Buffer.alloc(2 * VALUE_BYTES)));
  await until(() => server.budgets().memoryWaits >= 73 && coordinator.held.length === 1);
  expect(server.budgets().bufferBytes).toBeLessThan(20 * VALUE_BYTES);
  coordinator.hold = false;
  coordinator.release();
  expect(await Promise.all(puts)).toHaveLength(75);
  await until(isEmpty);
});

test('large unary requests that end while they wait leave nothing behind', async () => {
  const { server, openRawly, isEmpty } = await stage();
  const connection = openRawly();
  const begin = (bytes: Buffer, headers = {}) => {
    const call = connection.call(KV_SERVICE.put.path, headers);
    call.write(bytes);
    return call;
  };
  const ahead = idsTo(3).map(() => begin(UNARY_PUT.subarray(0, 100)));
  const given = idsTo(2).map(() => begin(UNARY_PUT.subarray(0, 30_000)));
  await until(() => server.budgets().memoryWaits === 2);
  given[0]?.close(constants.NGHTTP2_CANCEL);
  given[1]?.close(constants.NGHTTP2_NO_ERROR);
  const late = begin(UNARY_PUT, { 'grpc-timeout': '100m' }).end();
  expect(await statusOf(late)).toBe(status.DEADLINE_EXCEEDED);
  for (const call of ahead) call.close(constants.NGHTTP2_CANCEL);
  await until(isEmpty);
});

test('a connection with too many large unary requests is refused, and no other', async () => {
  const { openRawly, isEmpty } = await stage();
  const slow = openRawly();
  const calls = idsTo(160).map(() => slow.call(KV_SERVICE.put.path));
  for (const call of calls) call.write(UNARY_PUT.subarray(0, 100));
  expect(await Promise.race(calls.map(statusOf))).toBe(status.RESOURCE_EXHAUSTED);
  expect(await statusOf(openRawly().call(KV_SERVICE.put.path).end(UNARY_PUT))).toBe(0);
  slow.session.destroy();
  await until(isEmpty);
});
