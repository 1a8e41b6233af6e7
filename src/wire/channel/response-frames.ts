// Packs a server's queued responses into frames. `ResponseWriter` calls this each time it flushes.

import { FRAME_CUT_BYTES } from '../../core/limits.js';
import {
  createResponse,
  uncopiedBytesOf,
  type FrameWriter,
  type OutgoingResponse,
} from '../messages/frame-writer.js';
import { MAX_BATCH_CALLS } from './batch-frame.js';

/**
 * A response that is queued for sending. A number is the id of a call that succeeded without data.
 */
export type QueuedResponse = OutgoingResponse | number;

/** The bytes of a response other than its data: tags, lengths and numbers. */
const OVERHEAD_BYTES = 64;
/**
 * An estimate of the size of a receipt (a report of how a request was executed). Receipts are rare.
 */
const RECEIPT_BYTES = 1_024;

/**
 * Returns an upper bound on the response's encoded size. A character takes up to 3 bytes in UTF-8.
 */
export function estimateResponseBytes(response: QueuedResponse): number {
  if (typeof response === 'number') return OVERHEAD_BYTES;
  return (
    OVERHEAD_BYTES +
    (response.record?.length ?? 0) +
    (response.header?.length ?? 0) +
    (response.body?.length ?? 0) +
    (response.message?.length ?? 0) * 3 +
    (response.receipt ? RECEIPT_BYTES : 0)
  );
}

/**
 * Writes responses into the frame, starting at index `first`, until the frame is full. It always
 * writes at least one, and returns the index of the first response that was not written.
 *
 * Successful calls with consecutive ids share one message, whose `more` field counts the additional
 * ids: 7, 8 and 9 become `{ id: 7, more: 2 }`. Writes that reach the disk in the same commit
 * usually complete together in this way.
 */
export function fillFrame(
  frame: FrameWriter,
  responses: readonly QueuedResponse[],
  first: number,
): number {
  frame.reserve(estimateBufferBytes(responses, first));
  let next = first;
  let bytes = 0;
  while (next < responses.length) {
    const response = responses[next] as QueuedResponse;
    bytes += estimateResponseBytes(response);
    if (next > first && bytes > FRAME_CUT_BYTES) break;
    next++;
    if (typeof response === 'number') {
      // Advance past the queued ids that continue this one, up to the limit for one message.
      const runStart = next;
      const runLimit = runStart + MAX_BATCH_CALLS - 1;
      let expectedId = response + 1;
      while (next < runLimit && responses[next] === expectedId) {
        next++;
        expectedId++;
      }
      const run = createResponse(response);
      run.more = next - runStart;
      frame.addResponse(run);
    } else frame.addResponse(response);
  }
  return next;
}

/**
 * Estimates the buffer size for the frame that starts at index `first`. Bare ids take almost no
 * space, and large records are not copied into the buffer.
 */
function estimateBufferBytes(responses: readonly QueuedResponse[], first: number): number {
  let bytes = 0;
  let bufferBytes = 0;
  for (let i = first; i < responses.length; i++) {
    const response = responses[i] as QueuedResponse;
    const size = estimateResponseBytes(response);
    bytes += size;
    if (i > first && bytes > FRAME_CUT_BYTES) break;
    if (typeof response !== 'number') bufferBytes += size - uncopiedBytesOf(response.record);
  }
  return bufferBytes;
}
