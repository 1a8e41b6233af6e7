// Packs a server's queued responses into frames. A frame is one message on a channel, the gRPC
// stream that multiplexes many calls. `ServerChannel` calls this each time it flushes.

import { FRAME_CUT_BYTES } from '../../core/limits.js';
import { largeBytesOf, type FrameWriter, type OutgoingAnswer } from './frame-writer.js';
import { MAX_BATCH_CALLS } from './batch-frame.js';

/**
 * A response that is queued for sending. A number is the id of a call that succeeded without data.
 */
export type WaitingAnswer = OutgoingAnswer | number;

/** The bytes of a response other than its data: tags, lengths and numbers. */
const OVERHEAD_BYTES = 64;
/**
 * An estimate of the size of a receipt (a report of how a request was executed). Receipts are rare.
 */
const RECEIPT_BYTES = 1_024;

/**
 * Returns an upper bound on the response's encoded size. A character takes up to 3 bytes in UTF-8.
 */
export function answerBytes(answer: WaitingAnswer): number {
  if (typeof answer === 'number') return OVERHEAD_BYTES;
  return (
    OVERHEAD_BYTES +
    (answer.record?.length ?? 0) +
    (answer.header?.length ?? 0) +
    (answer.body?.length ?? 0) +
    (answer.message?.length ?? 0) * 3 +
    (answer.receipt ? RECEIPT_BYTES : 0)
  );
}

/**
 * Writes responses into the frame, starting at index `first`, until the frame is full. It always
 * writes at least one, and returns the index of the first response that was not written.
 *
 * Successful calls with consecutive ids share one message, whose `more` field counts the additional
 * ids. A group commit usually completes such calls together.
 */
export function fillFrame(
  frame: FrameWriter,
  answers: readonly WaitingAnswer[],
  first: number,
): number {
  frame.reserve(roomFor(answers, first));
  let next = first;
  let bytes = 0;
  while (next < answers.length) {
    const answer = answers[next] as WaitingAnswer;
    bytes += answerBytes(answer);
    if (next > first && bytes > FRAME_CUT_BYTES) break;
    next++;
    if (typeof answer === 'number') {
      const start = next;
      const end = start + MAX_BATCH_CALLS - 1;
      while (next < end && answers[next] === answer + 1 + next - start) next++;
      frame.answer({ id: answer, more: next - start });
    } else frame.answer(answer);
  }
  return next;
}

/**
 * Estimates the buffer size for the frame that starts at index `first`. Bare ids take almost no
 * space, and large records are not copied into the buffer.
 */
function roomFor(answers: readonly WaitingAnswer[], first: number): number {
  let bytes = 0;
  let room = 0;
  for (let i = first; i < answers.length; i++) {
    const answer = answers[i] as WaitingAnswer;
    const size = answerBytes(answer);
    bytes += size;
    if (i > first && bytes > FRAME_CUT_BYTES) break;
    if (typeof answer !== 'number') room += size - largeBytesOf(answer.record);
  }
  return room;
}
