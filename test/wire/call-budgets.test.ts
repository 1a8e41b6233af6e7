import { Client, credentials, status } from '@grpc/grpc-js';
import { expect, onTestFinished, test } from 'vitest';
import { NO_SIZES, type RecordSizes } from '../../src/core/record-sizes.js';
import { FrameWriter } from '../../src/wire/channel/frame-writer.js';
import { v1 } from '../../src/wire/messages/messages.js';
import { KV_SERVICE } from '../../src/wire/messages/services.js';
import { codeFromWire } from '../../src/wire/messages/status.js';
import { recordOf, startFakeNode, text, until } from '../support/fake-node.js';
import { asMessage, frameOf, RawConnection, statusOf } from '../support/raw-calls.js';
import { GET, greet, openRaw, send, type RawChannel } from './raw-client.js';

const VALUE_BYTES = 500_000;
const RECORD = recordOf('large', 'x'.repeat(VALUE_BYTES), 3);
const getOf = (id: number) => ({ ...GET, key: text('large'), id, timeoutMs: 60_000 });
const putOf = (id: number) => ({ ...getOf(id), kind: v1.CallKind.CALL_PUT, record: RECORD });
const idsTo = (count: number) => Array.from({ length: count }, (_, i) => i + 1);
const codesOf = ({ answers }: RawChannel) => answers.map(({ code }) => codeFromWire(code));

const answered = ({ answers }: RawChannel) => answers.reduce((n, { more }) => n + 1 + more, 0);

const KNOWN: RecordSizes = {
  largest: VALUE_BYTES,
  sizeOf: ({ length }: Uint8Array) => (length > 1 ? VALUE_BYTES : 0),
};

/** A node with room for work on four values, two for a connection, and 80 in buffers. */
async function stage(sizes = KNOWN) {
  const [callBytes, connectionBytes, bufferBytes] = [
    4 * VALUE_BYTES,
    2 * VALUE_BYTES,
    80 * VALUE_BYTES,
  ];
  const node = await startFakeNode({ memory: { callBytes, connectionBytes, bufferBytes }, sizes });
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
  cancel.cancelled([3]);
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

test('a connection with too many large unary requests is refused, and no other', async () => {
  const { openRawly, isEmpty } = await stage();
  const put = { key: text('large'), value: Buffer.alloc(VALUE_BYTES) };
  const request = asMessage(v1.PutRequest.encode(put).finish());
  const slow = openRawly();
  const calls = idsTo(21).map(() => slow.call(KV_SERVICE.put.path));
  for (const call of calls) call.write(request.subarray(0, 100));
  expect(await Promise.race(calls.map(statusOf))).toBe(status.RESOURCE_EXHAUSTED);
  expect(await statusOf(openRawly().call(KV_SERVICE.put.path).end(request))).toBe(0);
  slow.session.destroy();
  await until(isEmpty);
});
