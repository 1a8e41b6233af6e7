// Similar writes that the SDK sends together share one call message, a *batch*. The message has the
// first write, and its body (`v1.More`) has the keys and records of the further ones, which take
// the following ids. A response with `more: n` also answers the next n ids.
//
// The raw server sends only what a test gives it. The fake node is a real server whose coordinator
// keeps records in a map, and leaves calls unanswered while `hold` is set. The last argument of
// `recordOf` is the time of the version.

import { Client, credentials } from '@grpc/grpc-js';
import fc from 'fast-check';
import { afterAll, beforeAll, beforeEach, describe, expect, test } from 'vitest';
import { systemClock } from '../../../src/io/ports/clock.js';
import {
  type Link,
  type NodeResponse,
  type NodeCall,
  DEFAULT_CALL_OPTIONS,
  type CallOptions,
} from '../../../src/io/messages/link.js';
import { systemRandom } from '../../../src/io/ports/random.js';
import { systemTimers } from '../../../src/io/ports/timers.js';
import { headerOf } from '../../../src/core/records/record.js';
import { v1 } from '../../../src/wire/messages/messages.js';
import { createGrpcLinker } from '../../../src/wire/links/node-link.js';
import type { OutgoingCall } from '../../../src/wire/channel/outgoing-call.js';
import { BatchTail } from '../../../src/wire/channel/batch-frame.js';
import { recordOf, startFakeNode, text, until, type FakeNode } from '../../support/fake-node.js';
import { endOf, greet, openRaw, send } from './raw-client.js';
import { startRawServer, type RawServer } from './raw-server.js';

const EMPTY = new Uint8Array(0);
/** Calls share a message only if their deadlines are close. So the clock stands while they are made. */
let stoppedAtMs: number | undefined;
const linker = createGrpcLinker({
  clock: { ...systemClock, monotonicMs: () => stoppedAtMs ?? systemClock.monotonicMs() },
  timers: systemTimers,
  random: systemRandom,
});

class Put implements NodeCall {
  readonly kind = 'put';
  readonly fresh = true;
  readonly key: Uint8Array;
  readonly record: Uint8Array;
  readonly options: CallOptions;
  readonly timeoutMs: number;
  answer: NodeResponse | undefined;

  constructor(
    name: string,
    { timeoutMs = 5_000, ...options }: Partial<CallOptions & { timeoutMs: number }> = {},
  ) {
    this.key = text(name);
    this.record = recordOf(name, `value of ${name}`, 5);
    this.options = { ...DEFAULT_CALL_OPTIONS, level: 'QUORUM', ...options };
    this.timeoutMs = timeoutMs;
  }

  onResponse(answer: NodeResponse): void {
    expect(this.answer).toBeUndefined();
    this.answer = answer;
  }
}

const isAnswered = ({ answer }: Put) => answer !== undefined;

/** The number of writes in each call message of a frame. */
function sizesOf(server: RawServer): number[] {
  return server.calls().map(({ body }) => 1 + v1.More.decode(body).writes.length / 2);
}

async function open(endpoint: string): Promise<Link> {
  const link = linker.open(endpoint, () => {});
  await until(() => link.welcome !== undefined);
  return link;
}

describe('the further writes of a batch frame', () => {
  test('are encoded as by the generated encoder', () => {
    const bytes = fc.oneof(fc.uint8Array({ maxLength: 40 }), fc.constant(new Uint8Array(300)));
    fc.assert(
      fc.property(fc.array(fc.record({ key: bytes, record: bytes })), (writes) => {
        const rest = new BatchTail();
        for (const write of writes) rest.add({ frameBytes: 1 } as OutgoingCall, write);
        // Leave a byte on either side, to test writing at an offset.
        const out = Buffer.alloc(rest.length + 2);
        rest.writeTo(out, 1);
        const generated = v1.More.encode({
          writes: writes.flatMap(({ key, record }) => [key, record]),
        });
        expect(out.subarray(1, -1)).toEqual(Buffer.from(generated.finish()));
      }),
      { numRuns: 100, seed: 1 },
    );
  });
});

describe('the writes of one event loop turn', () => {
  let server: RawServer;
  let link: Link;

  beforeAll(async () => {
    server = await startRawServer();
    link = await open(server.endpoint);
  });

  afterAll(async () => {
    await link.close(0);
    server.close();
  });

  beforeEach(() => {
    server.frames.length = 0;
  });

  /** Sends the puts in one event loop turn, and returns how many of them each message has. */
  async function sentTogether(...puts: readonly Put[]): Promise<number[]> {
    stoppedAtMs = systemClock.monotonicMs();
    for (const put of puts) link.send(put);
    stoppedAtMs = undefined;
    await until(() => sizesOf(server).reduce((sum, size) => sum + size, 0) === puts.length);
    return sizesOf(server);
  }

  test('share a message if they differ only in key and value', async () => {
    const sizes = await sentTogether(
      new Put('a'),
      new Put('b'),
      new Put('c'),
      new Put('d', { level: 'ALL' }),
      new Put('e', { level: 'ALL' }),
      new Put('f', { level: 'ALL', receipt: true }),
      new Put('g', { level: 'ALL' }),
    );
    expect(sizes).toEqual([3, 2, 1, 1]);
  });

  test('keep about the timeout of their callers, and never get more', async () => {
    // A put joins the previous message only if that shortens its timeout by at most 10 ms.
    const timeouts = [9_000, 8_000, 9_000, 7_000, 7_000, 7_100];
    const sizes = await sentTogether(...timeouts.map((timeoutMs) => new Put('a', { timeoutMs })));
    expect(sizes.slice(0, 3)).toEqual([1, 1, 1]);
    expect(sizes.at(-1)).toBe(1);
    const calls = server.calls();
    const first = calls[0]?.id ?? 0;
    expect(calls.every((call) => call.timeoutMs <= (timeouts[call.id - first] ?? 0))).toBe(true);
  });

  test('are answered and cancelled by their own ids, and one message may answer many', async () => {
    const puts = ['a', 'b', 'c', 'd'].map((name) => new Put(name));
    await sentTogether(...puts);
    const [{ id } = { id: 0 }] = server.calls();
    const shadowingHeader = headerOf(recordOf('c', 'newer', 9));
    // 'c' is shadowed, one response answers both 'a' and 'b', and 'd' stays unanswered.
    server.answer({ id: id + 2, header: shadowingHeader }, { id, more: 1 });
    await until(() => puts.slice(0, 3).every(isAnswered));
    expect(puts.map(({ answer }) => answer?.shadowingHeader)).toEqual([
      undefined,
      undefined,
      Buffer.from(shadowingHeader),
      undefined,
    ]);
    expect(puts[3]?.answer).toBeUndefined();
    link.cancel(puts[3] as Put);
    await until(() => server.frames.some(({ cancelled }) => cancelled.includes(id + 3)));
  });

  test('end the channel if an answer covers more calls than can be in flight', async () => {
    const put = new Put('a');
    await sentTogether(put);
    server.answer({ id: server.calls()[0]?.id ?? 0, more: 4_000_000_000 });
    await until(() => isAnswered(put));
    expect(put.answer).toMatchObject({ code: 'UNAVAILABLE', outcome: 'unknown' });
  });
});

describe('a node', () => {
  let node: FakeNode;

  beforeAll(async () => {
    node = await startFakeNode();
  });

  afterAll(() => node.server.close(100));

  test('carries out each write of a batch as if it had come alone', async () => {
    node.coordinator.records.set('2', recordOf('2', 'newer', 9));
    const link = await open(node.endpoint);
    const puts = Array.from({ length: 100 }, (_, i) => new Put(`${i}`));
    for (const put of puts) link.send(put);
    await until(() => puts.every(isAnswered));
    expect(node.coordinator.executed).toHaveLength(100);
    for (const [i, { key, record, options, answer }] of puts.entries()) {
      expect(node.coordinator.executed[i]).toMatchObject({ kind: 'put', key, record, options });
      expect(answer?.code).toBeUndefined();
      expect(answer?.shadowingHeader !== undefined).toBe(i === 2);
    }
    await link.close(0);
  });

  test('ends the channel after a batch that is too long or exceeds the highest id', async () => {
    const client = new Client(node.endpoint, credentials.createInsecure());
    const writes = ['a', 'b'].flatMap((name) => [text(name), recordOf(name, 'v', 5)]);
    const endless = Array.from({ length: 2 * 4_096 }, () => EMPTY);
    for (const [id, rest, why] of [
      [
        0xffff_fffe,
        writes,
        /^calls.id: a batch of 3 calls from id 4294967294 exceeds the highest id/,
      ],
      [1, endless, /^calls.body: a batch of 4097 calls, the limit is 4096/],
    ] as const) {
      const channel = openRaw(client);
      greet(channel);
      const body = v1.More.encode({ writes: [...rest] }).finish();
      send(channel, { id, kind: v1.CallKind.CALL_PUT, key: text('k'), body });
      expect((await endOf(channel)).message).toMatch(why);
      expect(channel.answers).toEqual([]);
    }
    client.close();
  });

  test('may answer cancelled calls together with others', async () => {
    // This link allows two calls in flight. The next call must succeed after both were cancelled.
    const few = createGrpcLinker({
      clock: systemClock,
      timers: systemTimers,
      random: systemRandom,
      bounds: { calls: 2, bytes: 1_000_000 },
    }).open(node.endpoint, () => {});
    await until(() => few.welcome !== undefined);
    node.coordinator.hold = true;
    const late = ['a', 'b'].map((name) => new Put(name));
    for (const put of late) few.send(put);
    await until(() => node.coordinator.held.length === 2);
    for (const put of late) few.cancel(put);
    await until(() => late.every(isAnswered));
    const next = new Put('c');
    few.send(next);
    await until(() => isAnswered(next) || node.coordinator.held.length > 0);
    node.coordinator.hold = false;
    node.coordinator.release();
    await until(() => isAnswered(next));
    expect(next.answer?.code).toBeUndefined();
    await few.close(0);
  });

  test('ends the channel after a key without a record', async () => {
    const client = new Client(node.endpoint, credentials.createInsecure());
    const channel = openRaw(client);
    greet(channel);
    const more = v1.More.encode({ writes: [text('a key without a record')] }).finish();
    send(channel, { id: 1, kind: v1.CallKind.CALL_PUT, key: text('k'), body: more });
    expect((await endOf(channel)).message).toMatch(/^calls.body: 1 keys and records/);
    client.close();
  });
});
