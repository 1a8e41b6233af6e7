import { connect } from 'node:http2';
import { Client, credentials } from '@grpc/grpc-js';
import { expect, onTestFinished, test } from 'vitest';
import { ByteBudget } from '../../src/core/byte-budget.js';
import { systemTimers } from '../../src/io/ports/timers.js';
import { FrameWriter } from '../../src/wire/channel/frame-writer.js';
import { v1 } from '../../src/wire/messages/messages.js';
import { KV_SERVICE } from '../../src/wire/messages/services.js';
import { codeFromWire } from '../../src/wire/messages/status.js';
import { recordOf, startFakeNode, text, until } from '../support/fake-node.js';
import { GET, greet, HELLO, openRaw, send, type RawChannel } from './raw-client.js';

const VALUE_BYTES = 500_000;
const RECORD = recordOf('large', 'x'.repeat(VALUE_BYTES), 3);
const getOf = (id: number) => ({ ...GET, key: text('large'), id, timeoutMs: 60_000 });
const putOf = (id: number) => ({ ...getOf(id), kind: v1.CallKind.CALL_PUT, record: RECORD });
const idsTo = (count: number) => Array.from({ length: count }, (_, i) => i + 1);
const codesOf = ({ answers }: RawChannel) => answers.map(({ code }) => codeFromWire(code));

const answered = ({ answers }: RawChannel) => answers.reduce((n, { more }) => n + 1 + more, 0);

/** A node whose budgets have room for four values. */
async function stage() {
  const answers = new ByteBudget(4 * VALUE_BYTES, systemTimers);
  const of = (key: Uint8Array) => (key.length === 'large'.length ? VALUE_BYTES : 0);
  const node = await startFakeNode({
    budgets: { answers, sizes: { largest: VALUE_BYTES, of, saw() {} } },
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
  /** A channel that sends these bytes, and then neither sends nor reads. */
  const openStalled = (...bytes: Uint8Array[]): void => {
    const session = connect(`http://${node.endpoint}`).on('error', () => {});
    closers.push(() => session.destroy());
    const headers = { ':method': 'POST', 'content-type': 'application/grpc', te: 'trailers' };
    const stream = session.request({ ...headers, ':path': KV_SERVICE.channel.path });
    stream.on('error', () => {});
    stream.write(Buffer.concat([...new FrameWriter().hello(HELLO).asMessage(), ...bytes]));
  };
  return { ...node, answers, open, openStalled };
}

function messageOf(...calls: v1.Call.$Properties[]): Buffer {
  const frame = new FrameWriter();
  for (const call of calls) frame.call(call);
  return Buffer.concat(frame.asMessage());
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

test('channels that do not read their answers lose their room to those that wait', async () => {
  const { answers, open, openStalled } = await stage();
  for (const _ of idsTo(2)) openStalled(messageOf(...idsTo(50).map(getOf)));
  await until(() => !answers.hasRoom);
  const channel = open();
  send(channel, getOf(1));
  await expect.poll(() => codesOf(channel), { timeout: 30_000 }).toEqual([undefined]);
});

test('channels that stop in the middle of a frame lose their room to those that wait', async () => {
  const { server, open, openStalled } = await stage();
  for (const _ of idsTo(4)) openStalled(messageOf(putOf(1)).subarray(0, 100));
  await until(() => server.clients().length === 4);
  const channel = open();
  send(channel, putOf(1));
  await expect.poll(() => codesOf(channel), { timeout: 30_000 }).toEqual([undefined]);
  expect(server.clients()).toHaveLength(1);
});
