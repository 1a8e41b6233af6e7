// A channel reads its HTTP/2 stream directly, without grpc-js. `FrameSplitter` cuts the chunks of
// that stream into frames.

import { once } from 'node:events';
import { Client, compressionAlgorithms, credentials } from '@grpc/grpc-js';
import { afterAll, beforeAll, describe, expect, test, vi } from 'vitest';
import { FrameWriter } from '../../../src/wire/messages/frame-writer.js';
import { FrameSplitter, joinChunks } from '../../../src/wire/messages/frame-splitter.js';
import { startFakeNode, until, type FakeNode } from '../../support/fake-node.js';
import { GET, greet, openRaw, send } from './raw-client.js';

const MAX_BYTES = 20;

/** Adds gRPC's prefix of five bytes: a compression flag and the length. */
function messageOf(text: string): Buffer {
  return Buffer.concat([Buffer.of(0, 0, 0, 0, text.length), Buffer.from(text)]);
}

/** Returns the frames and errors that a splitter reports for these chunks. */
function splitFrames(chunks: readonly Buffer[]): string[] {
  const reported: string[] = [];
  const frames = new FrameSplitter(MAX_BYTES, {
    onFrame: (parts) => reported.push(Buffer.from(joinChunks(parts)).toString()),
    onTooLarge: (problem) => reported.push(problem),
  });
  for (const chunk of chunks) frames.push(chunk);
  return reported;
}

describe('frames that bypass grpc-js', () => {
  test('arrive whole and in order, wherever the chunks are cut', () => {
    const texts = ['one', '', '', 'x'.repeat(MAX_BYTES), 'z', ''];
    const all = Buffer.concat(texts.map(messageOf));
    for (let first = 0; first <= all.length; first++) {
      for (let second = first; second <= all.length; second++) {
        const chunks = [all.subarray(0, first), all.subarray(first, second), all.subarray(second)];
        expect(splitFrames(chunks)).toEqual(texts);
      }
    }
    expect(splitFrames([...all].map((byte) => Buffer.of(byte)))).toEqual(texts);
  });

  test('are no longer delivered once a prefix announces a frame that is too large', () => {
    const large = messageOf('x'.repeat(MAX_BYTES + 1));
    expect(splitFrames([messageOf('a'), large.subarray(0, 5), messageOf('b')])).toEqual([
      'a',
      'a frame of 21 bytes, the limit is 20',
    ]);
  });
});

describe('the HTTP/2 stream below a channel', () => {
  let node: FakeNode;

  beforeAll(async () => {
    node = await startFakeNode();
  });

  afterAll(() => node.server.close(500));

  test.each([
    ['is used directly by the server', compressionAlgorithms.identity, true],
    ['is left to grpc-js if the client compresses', compressionAlgorithms.gzip, false],
  ])('%s', async (_, algorithm, isBypassed) => {
    const client = new Client(node.endpoint, credentials.createInsecure(), {
      'grpc.default_compression_algorithm': algorithm,
    });
    const channel = openRaw(client);
    greet(channel);
    await once(channel.stream, 'data');
    send(channel, { ...GET, id: 1 });
    // Only a frame that passes through grpc-js is copied into one buffer.
    const copy = vi.spyOn(FrameWriter.prototype, 'finish');
    await until(() => channel.answers.length === 1);
    expect(copy).toHaveBeenCalledTimes(isBypassed ? 0 : 1);
    copy.mockRestore();
    channel.stream.cancel();
    client.close();
  });
});
