// Sends bad bytes to a real gRPC server whose coordinator is a fake. `endOf` waits until the server
// has ended a channel, and returns the error.

import { Client, credentials, status } from '@grpc/grpc-js';
import fc from 'fast-check';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { FrameWriter } from '../../../src/wire/messages/frame-writer.js';
import { v1 } from '../../../src/wire/messages/messages.js';
import { passThrough, KV_SERVICE } from '../../../src/wire/messages/services.js';
import { fromGrpcStatus } from './grpc-status.js';
import { openUnaryClient } from '../../../src/wire/client/unary-client.js';
import { recordOf, startFakeNode, text, type FakeNode } from '../../support/fake-node.js';
import { endOf, GET, greet, HELLO, openRaw, send } from './raw-client.js';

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

async function expectStillServing(): Promise<void> {
  const probe = openUnaryClient(node.endpoint, { timeoutMs: 40_000 });
  expect(await probe.health('quorate.v1.Kv')).toBe('SERVING');
  await probe.get(text('k'));
  probe.close();
}

describe('malformed input', () => {
  const greeting = new FrameWriter().hello(HELLO).finish();

  test('random frames end at most their own channel', async () => {
    await fc.assert(
      fc.asyncProperty(
        fc.boolean(),
        fc.array(fc.uint8Array({ maxLength: 60 }), { minLength: 1, maxLength: 3 }),
        async (greeted, frames) => {
          const channel = openRaw(client);
          if (greeted) channel.stream.write(greeting);
          for (const frame of frames) channel.stream.write(Buffer.from(frame));
          channel.stream.end();
          const error = await endOf(channel);
          expect([status.OK, status.INVALID_ARGUMENT, status.FAILED_PRECONDITION]).toContain(
            channel.status?.code,
          );
          expect(error.code).not.toBe('TIMED_OUT');
        },
      ),
      { numRuns: 60, seed: 7 },
    );
    await expectStillServing();
  });

  test('truncated and altered frames of real calls end at most their own channel', async () => {
    const writer = new FrameWriter();
    writer.addCall({ ...GET, id: 1, record: recordOf('k', 'value', 5), zone: 'z', timeoutMs: 50 });
    writer.addCall({ id: 2, kind: v1.CallKind.CALL_SCAN, body: text('body') });
    const real = writer.finish();
    await fc.assert(
      fc.asyncProperty(
        fc.nat(real.length),
        fc.nat(real.length - 1),
        fc.integer({ min: 0, max: 255 }),
        async (length, at, byte) => {
          const bytes = Buffer.from(real);
          bytes[at] = byte;
          const channel = openRaw(client);
          channel.stream.write(greeting);
          channel.stream.write(bytes.subarray(0, length));
          channel.stream.end();
          await endOf(channel);
          expect([status.OK, status.INVALID_ARGUMENT]).toContain(channel.status?.code);
        },
      ),
      { numRuns: 60, seed: 8 },
    );
    await expectStillServing();
  });

  test('a frame beyond the limit ends its channel and nothing else', async () => {
    const channel = openRaw(client);
    channel.stream.write(greeting);
    // The limit is a little over 4 MiB.
    channel.stream.write(Buffer.alloc(5 * 1024 * 1024));
    await endOf(channel);
    expect(channel.status?.code).toBe(status.RESOURCE_EXHAUSTED);
    await expectStillServing();
  });

  test('an id that is already in use, or 0, ends the channel', async () => {
    // Leave calls unanswered, so that their ids stay in use.
    node.coordinator.hold = true;
    const twice = openRaw(client);
    greet(twice);
    send(twice, { ...GET, id: 5 }, { ...GET, id: 5 });
    expect((await endOf(twice)).message).toMatch(/^calls.id: 5 is already in use/);
    const zero = openRaw(client);
    greet(zero);
    send(zero, { ...GET });
    expect((await endOf(zero)).message).toMatch(/^calls.id: must not be 0/);
  });

  test('a malformed unary request is refused with the name of its message', async () => {
    const { path } = KV_SERVICE.get;
    const answer = new Promise<unknown>((resolve) => {
      // The request has the tag of a field, and a length that is cut off.
      client.makeUnaryRequest(path, passThrough, passThrough, Buffer.from([0x0a, 0xff]), (error) =>
        resolve(error),
      );
    });
    const error = fromGrpcStatus((await answer) as never, node.endpoint, 'none');
    expect(error.code).toBe('INVALID_ARGUMENT');
    expect(error.message).toMatch(/quorate.v1.GetRequest/);
  });
});
