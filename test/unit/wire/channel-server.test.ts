// The server side of a channel. Most tests send raw frames to a real gRPC server whose coordinator
// is a fake that can hold calls unanswered. Tests that need exact timing use `openChannel` instead.
//
// `greet` sends the hello, `send` one frame of calls, and `endOf` waits for the error that ends a
// channel. A successful call has the code `undefined`, and the gRPC status 0 is OK.

import { once } from 'node:events';
import { connect } from 'node:http2';
import { connect as connectTcp } from 'node:net';
import { Client, credentials } from '@grpc/grpc-js';
import { service as healthService } from 'grpc-health-check';
import { afterAll, beforeAll, beforeEach, describe, expect, test, vi } from 'vitest';
import { HEADER_BYTES } from '../../../src/core/records/record.js';
import { silentLog } from '../../../src/io/ports/log.js';
import { systemTimers, type Timers } from '../../../src/io/ports/timers.js';
import type { CallSource, ChannelHost } from '../../../src/wire/channel/channel-host.js';
import type {
  ServerStream,
  ServerStreamListener,
} from '../../../src/wire/channel/server-stream.js';
import { ServerChannel } from '../../../src/wire/channel/channel-server.js';
import { FrameWriter } from '../../../src/wire/messages/frame-writer.js';
import { buildNodeHello } from '../../../src/wire/messages/handshake.js';
import { v1 } from '../../../src/wire/messages/messages.js';
import { RefusalLog } from '../../../src/wire/channel/refusal-log.js';
import { widenReceiveWindow } from '../../../src/wire/server/http2-streams.js';
import { KV_SERVICE, PEER_SERVICE, type RawMethod } from '../../../src/wire/messages/services.js';
import { codeFromWire } from '../../../src/wire/messages/status.js';
import {
  MEMBERS,
  recordOf,
  startFakeNode,
  text,
  until,
  welcomeOf,
  type FakeNode,
} from '../../support/fake-node.js';
import { endOf, GET, greet, HELLO, openRaw, send } from './raw-client.js';
import { ByteAccount, ByteBudget } from '../../../src/core/byte-budget.js';
import { SMALL_MEMORY } from '../../../src/core/memory-plan.js';
import { NO_SIZES } from '../../support/record-sizes.js';
import { systemClock } from '../../../src/io/ports/clock.js';

/** Waits for the end of the current callback, which is before the end of the event loop turn. */
const callbackEnd = (): Promise<void> =>
  new Promise((resolve) => systemTimers.afterCallback(resolve));

let node: FakeNode;
let client: Client;

beforeAll(async () => {
  node = await startFakeNode();
  client = new Client(node.endpoint, credentials.createInsecure());
});

afterAll(async () => {
  client.close();
  await node.server.close(500);
});

beforeEach(() => {
  node.coordinator.hold = false;
  node.coordinator.held.length = 0;
});

/**
 * Opens a `ServerChannel` without a network. Its host responds only when the test calls `respond`.
 */
function openChannel(timers: Timers) {
  const started: number[] = [];
  const sender = { commitCounter: 1, incarnations: { incarnation: Buffer.alloc(8), known: [] } };
  const written: Buffer[] = [];
  let source: CallSource;
  let listener: ServerStreamListener;
  const host: ChannelHost = {
    nodeId: 'n1',
    greet: () => ({}),
    sender,
    start({ id }, from) {
      started.push(id);
      source = from;
      return undefined;
    },
  };
  const stream: ServerStream = {
    remoteAddress: '',
    listen: (given) => (listener = given),
    write: (frame, onWritten) => (written.push(frame.finish()), onWritten()),
    pause() {},
    resume() {},
    end() {},
    destroy() {},
  };
  const ports = {
    clock: systemClock,
    budget: new ByteBudget(SMALL_MEMORY),
    sizes: NO_SIZES,
    timers,
    log: silentLog,
    refusals: new RefusalLog(silentLog, timers),
    maxMessageBytes: 1_000_000,
  };
  const channel = new ServerChannel(stream, host, ports, () => {});
  const receive = (chunk: Uint8Array) => listener.onData(chunk);
  new FrameWriter().hello(HELLO).toGrpcChunks().forEach(receive);
  return {
    channel,
    sender,
    started,
    budget: ports.budget,
    written,
    receive,
    respond: (id: number) => source.respond({ id }),
  };
}

describe('a channel of a node', () => {
  test('receives up to 1 MiB before the sender must wait, on a stream and on the connection', async () => {
    const mebibyte = 1024 * 1024;
    const session = connect(`http://${node.endpoint}`);
    const stream = session.request({
      ':method': 'POST',
      ':path': KV_SERVICE.channel.path,
      'content-type': 'application/grpc',
      te: 'trailers',
    });
    await until(() => session.remoteSettings.initialWindowSize === mebibyte);
    await until(() => (session.state.remoteWindowSize ?? 0) >= mebibyte);
    expect(stream.destroyed).toBe(false);
    session.destroy();
  });

  test('survives a stream whose connection is closed already', () => {
    // This imitates the internals of a grpc-js call whose HTTP/2 session is gone.
    const gone = { call: { nextCall: { stream: { session: undefined } } } };
    expect(() => widenReceiveWindow(gone)).not.toThrow();
  });

  test('sends a welcome, and responds to several calls in one frame', async () => {
    node.coordinator.records.set('k', recordOf('k', 'v', 3));
    const channel = openRaw(client);
    greet(channel);
    await until(() => channel.frames.length === 1);
    expect(channel.frames[0]?.welcome).toMatchObject({ nodeId: 'n1', clusterName: 'test' });
    send(channel, ...Array.from({ length: 50 }, (_, i) => ({ ...GET, id: i + 1 })));
    await until(() => channel.answers.length === 50);
    expect(channel.frames.length).toBe(2);
    expect(
      channel.answers.every(
        ({ code, record }) => codeFromWire(code) === undefined && record.length > HEADER_BYTES,
      ),
    ).toBe(true);
    channel.stream.end();
    await until(() => channel.status !== undefined);
    expect(channel.status?.code).toBe(0);
  });

  test('sends a response at once, unless another running call may share its frame', async () => {
    const turns: (() => void)[] = [];
    const timers: Timers = { ...systemTimers, turn: (action) => turns.push(action) };
    const { written, receive, respond } = openChannel(timers);
    const frame = new FrameWriter();
    for (const id of [1, 2, 3]) frame.addCall({ ...GET, id });
    frame.toGrpcChunks().forEach(receive);
    const answered = (): number[] =>
      written.flatMap((bytes) => v1.AnswerFrame.decode(bytes).answers.map(({ id }) => id ?? 0));

    respond(1);
    respond(2);
    await callbackEnd();
    expect([answered(), turns.length]).toEqual([[], 1]);
    turns.pop()?.();
    expect(answered()).toEqual([1, 2]);

    respond(3);
    await callbackEnd();
    expect([answered(), turns.length]).toEqual([[1, 2, 3], 0]);
  });

  test('does not start a write that waits for memory while it is canceling that write', () => {
    const { sender, started, budget, receive, respond } = openChannel(systemTimers);
    // Another client makes memory scarce, so that write 2 must wait behind write 1.
    const otherClient = new ByteAccount(budget, () => {});
    otherClient.chargeBuffer(SMALL_MEMORY.bufferBytes * 0.6);
    const calls = new FrameWriter();
    const write = { kind: v1.CallKind.CALL_APPLY, record: Buffer.alloc(100_000) };
    for (const call of [
      { ...write, id: 1 },
      { ...write, id: 2 },
      { ...GET, id: 3 },
    ])
      calls.addCall(call);
    calls.toGrpcChunks().forEach(receive);
    // Now memory is free, so the next change of the budget would start write 2. New incarnations
    // cause such a change during the cancellation: they force out the frame with response 3.
    otherClient.close();
    respond(3);
    sender.incarnations = { ...sender.incarnations };
    const cancellation = new FrameWriter();
    cancellation.addCancelledIds([2]);
    cancellation.toGrpcChunks().forEach(receive);
    expect(started).toEqual([1, 3]);
  });

  test('reports progress for a frame that is slow, and not for quick ones that follow each other', () => {
    const due: (() => void)[] = [];
    const timers: Timers = { ...systemTimers, after: (_, action) => (due.push(action), () => {}) };
    const { written, receive } = openChannel(timers);
    const frame = new FrameWriter();
    frame.addCall({ ...GET, id: 1 });
    const message = Buffer.concat(frame.toGrpcChunks());
    /**
     * Receives these parts of frames, fires the timers, and counts the frames that the server sends
     * to show that it is still receiving.
     */
    const reportsAfter = (...parts: Uint8Array[]): number => {
      written.length = due.length = 0;
      parts.forEach(receive);
      for (const action of due) action();
      return written.length;
    };

    const [head, tail] = [message.subarray(0, 6), message.subarray(6)];
    // The frame that started the timer has completed, and only the next one is partial.
    expect(reportsAfter(head, tail, head)).toBe(0);
    expect(reportsAfter(tail.subarray(0, 1))).toBe(1);
  });

  test('answers calls that came before the client ended its side', async () => {
    node.coordinator.hold = true;
    const channel = openRaw(client);
    greet(channel);
    send(channel, { ...GET, id: 1 });
    channel.stream.end();
    await until(() => node.coordinator.held.length === 1);
    expect(channel.status).toBeUndefined();
    node.coordinator.release();
    await until(() => channel.status !== undefined);
    expect(channel.status?.code).toBe(0);
    expect(channel.answers.length).toBe(1);
  });

  test('cancels calls whose callers no longer wait', async () => {
    node.coordinator.hold = true;
    const before = node.coordinator.cancelled.length;
    const channel = openRaw(client);
    greet(channel);
    send(channel, { ...GET, id: 1 }, { ...GET, id: 2 });
    await until(() => node.coordinator.held.length === 2);
    const frame = new FrameWriter();
    // The unknown id 99 is ignored.
    frame.addCancelledIds([1, 99]);
    channel.stream.write(frame.finish());
    await until(() => channel.answers.length === 1);
    expect(codeFromWire(channel.answers[0]?.code ?? 0)).toBe('CANCELLED');
    channel.stream.cancel();
    await until(() => node.coordinator.cancelled.length === before + 2);
  });

  test('refuses malformed calls without affecting the others in their frame', async () => {
    const channel = openRaw(client);
    greet(channel);
    // Call 2 is only for replicas, and only call 9 is valid.
    const bad: v1.Call.$Properties[] = [
      { id: 1, kind: 77 as v1.CallKind },
      { id: 2, kind: v1.CallKind.CALL_APPLY },
      { ...GET, id: 3, consistency: 42 as v1.Consistency },
      { ...GET, id: 4, version: text('short') },
      { ...GET, id: 5, traceparent: text('short') },
      { ...GET, id: 6, timeoutMs: 4_000_000_000 },
      { id: 7, kind: v1.CallKind.CALL_SCAN, body: text('\u00ff') },
      { id: 8, kind: v1.CallKind.CALL_SCAN, body: v1.RangeRequest.encode({ limit: 0 }).finish() },
      { ...GET, id: 9 },
    ];
    send(channel, ...bad);
    await until(() => channel.answers.length === bad.length);
    const byId = [...channel.answers].sort((a, b) => a.id - b.id);
    expect(byId.map(({ code }) => codeFromWire(code) ?? 'done')).toEqual([
      'NOT_SUPPORTED',
      'NOT_SUPPORTED',
      'INVALID_ARGUMENT',
      'INVALID_ARGUMENT',
      'INVALID_ARGUMENT',
      'INVALID_ARGUMENT',
      'INVALID_ARGUMENT',
      'INVALID_ARGUMENT',
      'done',
    ]);
    expect(byId.map(({ message }) => message.split(':')[0])).toEqual([
      'kind',
      'kind',
      'consistency',
      'version',
      'traceparent',
      'timeout_ms',
      'request',
      'limit',
      '',
    ]);
    channel.stream.cancel();
  });

  test('stops reading while too many calls are in flight, and resumes later', async () => {
    node.coordinator.hold = true;
    const before = node.coordinator.executed.length;
    const channel = openRaw(client);
    greet(channel);
    const count = 20_000;
    const callsPerFrame = 1_000;
    for (let first = 1; first <= count; first += callsPerFrame) {
      send(
        channel,
        ...Array.from({ length: callsPerFrame }, (_, i) => ({ ...GET, id: first + i })),
      );
    }
    // The server pauses at 8,192 calls (`PAUSE_AT_CALLS`).
    await until(() => node.coordinator.held.length >= 8_192);
    // The server pauses only at the end of a frame, and some more frames are on their way by then.
    for (let turn = 0; turn < 50; turn++) await new Promise((resolve) => setImmediate(resolve));
    const held = node.coordinator.held.length;
    expect(held).toBeLessThan(count);
    while (channel.answers.length < count) {
      node.coordinator.release();
      await new Promise((resolve) => setImmediate(resolve));
    }
    expect(node.coordinator.executed.length - before).toBe(count);
    channel.stream.cancel();
  });
});

describe('an unexpected error in one call', () => {
  test('fails that call with INTERNAL and an unknown outcome, and the channel stays open', async () => {
    const { coordinator } = node;
    const channel = openRaw(client);
    greet(channel);
    const broken = vi.spyOn(coordinator, 'execute').mockImplementationOnce(() => {
      throw new Error('a bug');
    });
    send(channel, { ...GET, id: 1 }, { ...GET, id: 2 });
    await until(() => channel.answers.length === 2);
    broken.mockRestore();
    expect(channel.answers.map(({ code }) => codeFromWire(code))).toEqual(['INTERNAL', undefined]);
    expect(channel.answers[0]).toMatchObject({ outcome: v1.Outcome.UNKNOWN });
    channel.stream.cancel();
  });
});

describe('a hello', () => {
  const facts = welcomeOf();

  test('must be in the first frame, and in no other', async () => {
    const silent = openRaw(client);
    send(silent, { ...GET, id: 1 });
    expect(await endOf(silent)).toMatchObject({ code: 'INVALID_ARGUMENT' });
    expect((await endOf(silent)).message).toMatch(/^hello: /);
    const twice = openRaw(client);
    greet(twice);
    greet(twice);
    expect(await endOf(twice)).toMatchObject({ code: 'INVALID_ARGUMENT' });
  });

  test('of another protocol is refused', async () => {
    const channel = openRaw(client);
    greet(channel, { protocol: 99 });
    const error = await endOf(channel);
    expect(error).toMatchObject({ code: 'INCOMPATIBLE', node: 'n1', outcome: 'none' });
    expect(error.message).toMatch(/speaks protocol 3, the client speaks 99/);
  });

  test('of another cluster is refused, saying what differs', async () => {
    const other = { ...facts, clusterName: 'other', clusterId: 'x', replicationFactor: 3 };
    const channel = openRaw(client, PEER_SERVICE.channel);
    greet(channel, buildNodeHello('n2', { ...other, members: MEMBERS.slice(0, 1) }));
    const error = await endOf(channel);
    expect(error.code).toBe('WRONG_CLUSTER');
    expect(error.message).toBe(
      'node n1 belongs to cluster "test", node n2 to "other": the names differ ("test" here); ' +
        'the members differ (n1/z1, n2/z2 here, n1/z1 there); the replication factors differ (2 here, 3 there)',
    );
    // 9 is the gRPC status FAILED_PRECONDITION.
    expect(channel.status?.code).toBe(9);
  });

  test('between nodes is refused from a client and a node with the same id', async () => {
    for (const [nodeId, message] of [
      ['', /a client is not a member/],
      ['n1', /also uses the id n1/],
    ] as const) {
      const channel = openRaw(client, PEER_SERVICE.channel);
      greet(channel, buildNodeHello(nodeId, facts));
      const error = await endOf(channel);
      expect(error.code).toBe('WRONG_CLUSTER');
      expect(error.message).toMatch(message);
    }
  });
});

describe('a server that stops', () => {
  test('answers calls in flight, refuses new ones, and ends its channels', async () => {
    const stopping = await startFakeNode();
    const own = new Client(stopping.endpoint, credentials.createInsecure());
    stopping.coordinator.hold = true;
    const channel = openRaw(own);
    greet(channel);
    send(channel, { ...GET, id: 1 });
    await until(() => stopping.coordinator.held.length === 1);
    let isClosed = false;
    // The grace period is longer than the test may take.
    const closed = stopping.server.close(3_600_000).then(() => (isClosed = true));
    await until(() => channel.frames.some((frame) => frame.closing));
    send(channel, { ...GET, id: 2 });
    await until(() => channel.answers.length === 1);
    expect(channel.answers[0]).toMatchObject({ id: 2, outcome: v1.Outcome.NONE });
    expect(codeFromWire(channel.answers[0]?.code ?? 0)).toBe('UNAVAILABLE');
    expect(isClosed).toBe(false);
    stopping.coordinator.release();
    await until(() => channel.status !== undefined);
    expect(channel.status?.code).toBe(0);
    expect(channel.answers.map(({ id }) => id)).toEqual([2, 1]);
    own.close();
    await closed;
  });

  test('closes a connection whose client keeps its own side open', async () => {
    const { server } = await startFakeNode();
    const socket = connectTcp({ host: '127.0.0.1', port: server.port, allowHalfOpen: true });
    await once(socket, 'data');
    await server.close(0);
    // Only a socket that the server has closed entirely responds to data with a reset.
    socket.on('error', () => {});
    await until(() => {
      socket.write('x');
      return socket.destroyed;
    });
    expect(socket.errored).not.toBeNull();
  });

  test('cuts channels that do not end within its grace period', async () => {
    const stopping = await startFakeNode();
    const own = new Client(stopping.endpoint, credentials.createInsecure());
    stopping.coordinator.hold = true;
    const channel = openRaw(own);
    greet(channel);
    send(channel, { ...GET, id: 1 });
    await until(() => stopping.coordinator.held.length === 1);
    await stopping.server.close(20);
    await until(() => channel.status !== undefined);
    expect(channel.status?.code).not.toBe(0);
    own.close();
  });
});

describe('the standard gRPC health service', () => {
  test('streams each change of a status to its watchers', async () => {
    const { Watch } = healthService as unknown as Record<string, RawMethod>;
    const seen: unknown[] = [];
    const watch = client.makeServerStreamRequest(
      Watch?.path ?? '',
      (Watch as never as { requestSerialize: (value: object) => Buffer }).requestSerialize,
      (Watch as never as { responseDeserialize: (bytes: Buffer) => object }).responseDeserialize,
      { service: 'quorate.v1.Peer' },
    );
    watch.on('data', (answer: unknown) => seen.push(answer));
    watch.on('error', () => {});
    await until(() => seen.length === 1);
    node.server.setServing('quorate.v1.Peer', false);
    await until(() => seen.length === 2);
    node.server.setServing('quorate.v1.Peer', true);
    expect(seen).toMatchObject([{ status: 'SERVING' }, { status: 'NOT_SERVING' }]);
    watch.cancel();
  });
});
