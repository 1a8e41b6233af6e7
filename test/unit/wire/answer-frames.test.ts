import { expect, test } from 'vitest';
import { fillFrame, type QueuedResponse } from '../../../src/wire/channel/response-frames.js';
import { FrameWriter } from '../../../src/wire/messages/frame-writer.js';

/**
 * Fills one frame with as many of the responses as fit, and returns the buffers that would be sent.
 */
function piecesOf(answers: readonly QueuedResponse[]): Uint8Array[] {
  const frame = new FrameWriter();
  fillFrame(frame, answers, /* first */ 0);
  return frame.toGrpcChunks();
}

function answersWith(count: number, record: Uint8Array): QueuedResponse[] {
  return Array.from({ length: count }, (_, at) => ({ id: at + 1, record }));
}

// Records below 8 KiB are copied into the frame. 20 of them fit in one frame, and 1,000 do not.
test.each([20, 1_000])('a frame for %i records takes hardly more memory than it sends', (count) => {
  const [frame] = piecesOf(answersWith(count, new Uint8Array(7_000))) as [Uint8Array];
  expect(frame.buffer.byteLength).toBeLessThan(1.05 * frame.length);
});

test('large records are not copied into the frame, and its buffer reserves no space for them', () => {
  const record = new Uint8Array(16 * 1024);
  const pieces = piecesOf(answersWith(10, record));
  expect(pieces.filter((piece) => piece === record)).toHaveLength(10);
  // A small buffer is a slice of Node.js's shared pool.
  const pool = Buffer.allocUnsafe(1).buffer;
  expect(pieces[0]?.buffer.byteLength).toBeLessThanOrEqual(pool.byteLength);
});
