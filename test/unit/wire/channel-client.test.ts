// The client side of a channel, over real gRPC, against a server that sends only the frames that a
// test gives it (raw-server.ts). With `echo`, that server responds to every call at once.

import { createServer, type AddressInfo } from 'node:net';
import { queryObjects } from 'node:v8';
import { afterEach, describe, expect, test } from 'vitest';
import type { ErrorCode } from '../../../src/core/errors.js';
import { DEFAULT_LIMITS, FRAME_CUT_BYTES } from '../../../src/core/limits.js';
import { systemClock } from '../../../src/io/ports/clock.js';
import type { LinkState } from '../../../src/io/messages/link.js';
import { systemRandom } from '../../../src/io/ports/random.js';
import { systemTimers, type Timers } from '../../../src/io/ports/timers.js';
import {
  ChannelClient,
  type ChannelClientOptions,
} from '../../../src/wire/channel/channel-client.js';
import { buildClientHello } from '../../../src/wire/messages/handshake.js';
import { PROTOCOL_VERSION, v1 } from '../../../src/wire/messages/messages.js';
import { OutgoingCall } from '../../../src/wire/channel/outgoing-call.js';
import { KV_SERVICE } from '../../../src/wire/messages/services.js';
import { text, until } from '../../support/fake-node.js';
import { startRawServer, type RawServer, type RawServerOptions } from './raw-server.js';

const GRPC_UNAVAILABLE = 14;

/**
 * A get that records how it ends. Its key sets its size. In a failure, `sent` means that the server
 * may have received the call.
 */
class TestCall extends OutgoingCall {
  answer: v1.Answer | undefined;
  failure:
    { readonly code: ErrorCode; readonly message: string; readonly sent: boolean } | undefined;
  endings = 0;

  constructor(
    readonly key: Uint8Array = text('k'),
    timeoutMs = 10_000,
  ) {
    super(systemClock.monotonicMs() + timeoutMs, key.length);
  }

  get hasEnded(): boolean {
    return this.endings > 0;
  }

  message(id: number, timeoutMs: number): v1.Call.$Properties {
    return { id, kind: v1.CallKind.CALL_GET, timeoutMs, key: this.key };
  }

  onResponse(answer: v1.Answer): void {
    this.endings++;
    this.answer = answer;
  }

  onFailure(code: ErrorCode, message: string, sent: boolean): void {
    this.endings++;
    this.failure = { code, message, sent };
  }
}

/** An open channel. `states` collects its changes of state, beginning with 'open'. */
interface Opened {
  readonly channel: ChannelClient;
  readonly server: RawServer;
  readonly states: LinkState[];
}

const closers: (() => void | Promise<void>)[] = [];

afterEach(async () => {
  for (const close of closers.splice(0)) await close();
});

function connect(
  endpoint: string,
  options: Partial<ChannelClientOptions> = {},
): { channel: ChannelClient; states: LinkState[] } {
  const states: LinkState[] = [];
  const channel = new ChannelClient({
    endpoint,
    path: KV_SERVICE.channel.path,
    hello: buildClientHello(),
    onState: (state) => states.push(state),
    retryRefused: false,
    limits: DEFAULT_LIMITS,
    clock: systemClock,
    timers: systemTimers,
    random: systemRandom,
    ...options,
  });
  closers.unshift(() => channel.close(0));
  return { channel, states };
}

async function open(
  serverOptions: RawServerOptions = {},
  options: Partial<ChannelClientOptions> = {},
): Promise<Opened> {
  const server = await startRawServer(serverOptions);
  closers.push(() => server.close());
  const { channel, states } = connect(server.endpoint, options);
  await until(() => channel.open);
  return { channel, server, states };
}

function sendAll(channel: ChannelClient, count: number, make = () => new TestCall()): TestCall[] {
  const calls = Array.from({ length: count }, make);
  for (const call of calls) channel.send(call);
  return calls;
}

const allSettled = (calls: readonly TestCall[]) => () => calls.every((call) => call.hasEnded);

describe('calls on a channel', () => {
  test('calls of one event loop turn share a frame', async () => {
    const { channel, server } = await open({ echo: true });
    const calls = sendAll(channel, 100);
    await until(allSettled(calls));
    expect(calls.every((call) => call.answer !== undefined)).toBe(true);
    // The hello and a single frame with all calls.
    expect(server.frames.length).toBe(2);
  });

  test('a call waits for the end of the event loop turn only while another one is in flight', async () => {
    let turnsWaitedFor = 0;
    const timers: Timers = {
      ...systemTimers,
      turn(action) {
        turnsWaitedFor++;
        systemTimers.turn(action);
      },
    };
    const { channel, server } = await open({}, { timers });
    const [alone] = sendAll(channel, 1);
    await until(() => server.calls().length === 1);
    expect(turnsWaitedFor).toBe(0);
    sendAll(channel, 1);
    expect(turnsWaitedFor).toBe(1);
    await until(() => server.calls().length === 2);
    expect(alone?.hasEnded).toBe(false);
  });

  test('a single call shares its frame with calls from the same callback and its promises', async () => {
    const { channel, server } = await open({ echo: true });
    const calls = [new TestCall(), new TestCall()] as const;
    const resolved = Promise.resolve();
    systemTimers.turn(() => {
      channel.send(calls[0]);
      void resolved.then(() => channel.send(calls[1]));
    });
    await until(allSettled(calls));
    expect(server.frames.length).toBe(2);
  });

  test('responses may arrive in any order', async () => {
    const { channel, server } = await open();
    const calls = sendAll(channel, 10, () => new TestCall());
    await until(() => server.calls().length === 10);
    const ids = server.calls().map((call) => call.id);
    server.answer(...ids.toReversed().map((id) => ({ id, message: `answer to ${id}` })));
    await until(allSettled(calls));
    expect(calls.map((call) => call.answer?.message)).toEqual(ids.map((id) => `answer to ${id}`));
  });

  test('no call ends before send returns, and each ends once', async () => {
    const { channel } = await open({ echo: true }, { bounds: { calls: 2, bytes: 1_000 } });
    const calls = sendAll(channel, 3);
    expect(calls.map((call) => call.endings)).toEqual([0, 0, 0]);
    await until(allSettled(calls));
    expect(calls.map((call) => call.endings)).toEqual([1, 1, 1]);
    expect(calls[2]?.failure).toMatchObject({ code: 'OVERLOADED', sent: false });
  });

  test('bytes in flight are limited, but a single large call passes', async () => {
    const { channel } = await open({ echo: true }, { bounds: { calls: 100, bytes: 10_000 } });
    const large = new TestCall(new Uint8Array(50_000));
    const small = new TestCall();
    channel.send(large);
    channel.send(small);
    await until(allSettled([large, small]));
    expect(large.answer).toBeDefined();
    expect(small.failure).toMatchObject({ code: 'OVERLOADED', sent: false });
  });

  test('frames are cut at a size that only a single large record may exceed', async () => {
    const { channel, server } = await open({ echo: true });
    const sizes = [100_000, 100_000, 100_000, 1_048_576, 10, 200_000, 100_000];
    const calls = sizes.map((size) => new TestCall(new Uint8Array(size)));
    for (const call of calls) channel.send(call);
    await until(allSettled(calls));
    const perFrame = server.frames
      .slice(1)
      .map((frame) => frame.calls.map((call) => call.key?.length ?? 0));
    expect(perFrame.flat()).toEqual(sizes);
    for (const keys of perFrame) {
      const bytes = keys.reduce((sum, size) => sum + size, 0);
      expect(bytes <= FRAME_CUT_BYTES || keys.length === 1).toBe(true);
    }
  });

  test('a call that times out fails as sent, and a late response is ignored', async () => {
    const { channel, server } = await open();
    const late = new TestCall(text('k'), /* timeoutMs */ 30);
    const patient = new TestCall();
    channel.send(late);
    channel.send(patient);
    await until(() => late.hasEnded);
    expect(late.failure).toMatchObject({ code: 'TIMED_OUT', sent: true });
    const [first, second] = server.calls().map((call) => call.id);
    server.answer({ id: first ?? 0 }, { id: second ?? 0 });
    await until(() => patient.hasEnded);
    expect(late.endings).toBe(1);
    expect(channel.inFlight).toBe(0);
  });

  test('a call carries its remaining time', async () => {
    const { channel, server } = await open({ echo: true });
    const call = new TestCall(text('k'), 2_000);
    channel.send(call);
    await until(() => call.hasEnded);
    const sentMs = server.calls()[0]?.timeoutMs ?? 0;
    expect(sentMs).toBeLessThanOrEqual(2_000);
    expect(sentMs).toBeGreaterThan(1_000);
  });

  test('the other side learns that a call was cancelled; one that was not sent yet stays unsent', async () => {
    const { channel, server } = await open();
    const sent = new TestCall();
    channel.send(sent);
    await until(() => server.calls().length === 1);
    const unsent = new TestCall(text('never'));
    channel.send(unsent);
    channel.cancel(sent);
    channel.cancel(unsent);
    await until(allSettled([sent, unsent]));
    expect(sent.failure).toMatchObject({ code: 'CANCELLED', sent: true });
    expect(unsent.failure).toMatchObject({ code: 'CANCELLED', sent: false });
    await until(() => server.frames.some((frame) => frame.cancelled.length > 0));
    expect(server.frames.flatMap((frame) => frame.cancelled)).toEqual([server.calls()[0]?.id]);
    expect(server.calls().length).toBe(1);
    channel.cancel(sent);
    expect(sent.endings).toBe(1);
  });

  test('the other side learns of a cancellation although the channel is closed at once', async () => {
    const { channel, server } = await open();
    const call = new TestCall();
    channel.send(call);
    await until(() => server.calls().length === 1);
    channel.cancel(call);
    await channel.close(0);
    await until(() => server.frames.some((frame) => frame.cancelled.length > 0));
    expect(server.frames.flatMap((frame) => frame.cancelled)).toEqual([server.calls()[0]?.id]);
  });
});

describe('a channel whose stream applies backpressure', () => {
  test('keeps further calls in the queue, and reports them as not sent if the channel breaks', async () => {
    const { channel, server } = await open();
    const stream = server.streams[0];
    stream?.pause();
    // 60 MB is more than the windows of HTTP/2, the stream's buffer and our own limit hold
    // together.
    const calls = sendAll(channel, 60, () => new TestCall(new Uint8Array(1_000_000)));
    await until(() => calls.filter((call) => call.written).length >= 1);
    stream?.emit('error', { code: GRPC_UNAVAILABLE, details: 'broken on purpose' });
    await until(allSettled(calls));
    const unsent = calls.filter((call) => call.failure?.sent === false);
    const sent = calls.filter((call) => call.failure?.sent === true);
    expect(sent.length).toBeGreaterThan(0);
    expect(unsent.length).toBeGreaterThan(0);
    expect(sent.length + unsent.length).toBe(calls.length);
    expect(calls.every((call) => call.failure?.code === 'UNAVAILABLE')).toBe(true);
  });

  test('sends the queued calls once the stream drains', async () => {
    const { channel, server } = await open({ echo: true });
    server.streams[0]?.pause();
    const calls = sendAll(channel, 20, () => new TestCall(new Uint8Array(500_000)));
    await until(() => calls.some((call) => call.written));
    server.streams[0]?.resume();
    await until(allSettled(calls));
    expect(calls.every((call) => call.answer !== undefined)).toBe(true);
  });
});

describe('calls that time out in the queue during backpressure', () => {
  test('are freed without waiting for the stream to drain', async () => {
    const { channel, server } = await open();
    server.streams[0]?.pause();
    const large = sendAll(channel, 60, () => new TestCall(new Uint8Array(1_000_000)));
    await until(() => large.some(({ written }) => written));
    let ended = 0;
    class Countable extends TestCall {
      override onFailure(): void {
        ended++;
      }
    }
    const waves = 30;
    for (let wave = 1; wave <= waves; wave++) {
      for (let i = 0; i < 500; i++) channel.send(new Countable(text('k'), /* timeoutMs */ 1));
      await until(() => ended === wave * 500);
    }
    // Of 15,000 calls, the queue may keep about 1,024 finished ones, plus two for each call in
    // flight.
    const kept = queryObjects(Countable, { format: 'count' });
    expect(kept).toBeLessThan(3_000);
  });
});

describe('a channel', () => {
  test('that breaks fails its sent calls with an unknown outcome, and reconnects', async () => {
    const { channel, server, states } = await open();
    const calls = sendAll(channel, 5);
    await until(() => server.calls().length === 5);
    server.streams[0]?.emit('error', { code: GRPC_UNAVAILABLE, details: 'broken on purpose' });
    await until(allSettled(calls));
    expect(calls.every((call) => call.failure?.sent === true)).toBe(true);
    expect(states.at(1)).toMatchObject({ kind: 'closed', code: 'UNAVAILABLE', fatal: false });
    await until(() => channel.open);
    const again = new TestCall();
    channel.send(again);
    await until(() => server.calls().length === 6);
    server.answer({ id: server.calls()[5]?.id ?? 0 });
    await until(() => again.hasEnded);
    expect(again.answer).toBeDefined();
  });

  test('refuses calls as not sent while it is down', async () => {
    // Nothing listens on this port.
    const { channel } = connect('127.0.0.1:1');
    const early = new TestCall();
    channel.send(early);
    await until(() => early.hasEnded);
    expect(early.failure).toMatchObject({ code: 'UNAVAILABLE', sent: false });
  });

  test('tries again until the node is up', async () => {
    const placeholder = await startRawServer();
    const { endpoint } = placeholder;
    placeholder.close();
    const { channel, states } = connect(endpoint);
    await until(() => states.length > 0);
    expect(states[0]).toMatchObject({ kind: 'closed', code: 'UNAVAILABLE', fatal: false });
    const server = await startRawServer({ listen: endpoint });
    closers.push(() => server.close());
    await until(() => channel.open);
  });

  test('gives up on a node that never sends its welcome, and tries again', async () => {
    const server = await startRawServer({ silent: true });
    closers.push(() => server.close());
    // Shortens only the greeting timeout, from seconds to milliseconds.
    const timers: Timers = {
      ...systemTimers,
      after: (delayMs, action) => systemTimers.after(delayMs > 2_000 ? 50 : delayMs, action),
    };
    const { states } = connect(server.endpoint, { timers });
    await until(() => states.length > 1);
    expect(states[0]).toMatchObject({ kind: 'closed', code: 'UNAVAILABLE', fatal: false });
    expect(server.streams.length).toBeGreaterThan(1);
  });

  test('closes the socket of each attempt to reach a stopped process', async () => {
    // Behaves like a stopped process: accepts connections, but never answers or closes them.
    let gone = 0;
    const stopped = createServer({ allowHalfOpen: true }, (socket) => {
      socket.resume();
      socket.on('error', () => {});
      socket.on('close', () => gone++);
      // A half-closed socket would accept this for ever. A destroyed one answers with a reset.
      const poke = (): void => {
        if (!socket.destroyed) socket.write('anyone there?', () => setImmediate(poke));
      };
      socket.on('end', poke);
    });
    await new Promise<void>((resolve) => stopped.listen(0, '127.0.0.1', resolve));
    closers.push(() => void stopped.close());
    const timers: Timers = {
      ...systemTimers,
      // Shortens the timeouts of each attempt.
      after: (delayMs, action) => systemTimers.after(delayMs > 2_000 ? 30 : delayMs, action),
    };
    connect(`127.0.0.1:${(stopped.address() as AddressInfo).port}`, { timers });
    await until(() => gone >= 3);
  });

  test('does not retry a node with another protocol', async () => {
    const server = await startRawServer({ protocol: PROTOCOL_VERSION + 1 });
    closers.push(() => server.close());
    const { states } = connect(server.endpoint);
    await until(() => states.length > 0);
    expect(states[0]).toMatchObject({ kind: 'closed', code: 'INCOMPATIBLE', fatal: true });
  });

  test('breaks after a malformed frame', async () => {
    const { channel, server, states } = await open();
    const call = new TestCall();
    channel.send(call);
    await until(() => server.calls().length === 1);
    // The tag of a response, and a length that is cut off.
    server.streams[0]?.write(Buffer.from([0x12, 0xff, 0xff]));
    await until(() => call.hasEnded);
    expect(call.failure).toMatchObject({ code: 'UNAVAILABLE', sent: true });
    expect(states.at(1)).toMatchObject({ kind: 'closed' });
  });

  test('stops waiting for calls in flight when it is closed a second time', async () => {
    const { channel, server } = await open();
    const [call] = sendAll(channel, 1, () => new TestCall(text('k'), 600_000));
    await until(() => server.calls().length === 1);
    await Promise.all([channel.close(/* graceMs */ 600_000), channel.close(/* graceMs */ 0)]);
    await until(() => call?.failure?.sent === true);
  });

  test('waits for calls in flight when it is closed, and refuses new ones', async () => {
    const { channel, server } = await open();
    const call = new TestCall();
    channel.send(call);
    await until(() => server.calls().length === 1);
    const closing = channel.close(5_000);
    const late = new TestCall();
    channel.send(late);
    await until(() => late.hasEnded);
    expect(late.failure).toMatchObject({ code: 'UNAVAILABLE', sent: false });
    expect(call.hasEnded).toBe(false);
    server.answer({ id: server.calls()[0]?.id ?? 0 });
    await closing;
    expect(call.answer).toBeDefined();
  });
});
