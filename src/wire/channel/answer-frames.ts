import { FRAME_CUT_BYTES } from '../../core/limits.js';
import { largeBytesOf, type FrameWriter, type OutgoingAnswer } from './frame-writer.js';
import { MAX_BATCH_CALLS } from './batch-frame.js';

/** An answer that waits to be sent. A number is the id of a call that succeeded without data. */
export type WaitingAnswer = OutgoingAnswer | number;

/** Bytes of an answer besides its data: tags, lengths and numbers. */
const OVERHEAD_BYTES = 64;
/** A rough size of receipts, which are rare. */
const RECEIPT_BYTES = 1_024;

/** An upper bound of the answer's size in a frame. */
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
 * Writes answers into the frame, from `first` on, until it is full; at least one. Returns the index
 * of the first that is left. Successful calls with consecutive ids share one answer message, since
 * a group commit usually completes them together.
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

/** About how much of its writer the frame that begins at `first` takes. Numbers take almost none. */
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
