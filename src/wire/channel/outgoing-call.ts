import type { ErrorCode } from '../../core/errors.js';
import type { KeyRecord } from '../../core/records/key-record.js';
import type { v1 } from '../messages/messages.js';
import type { OutgoingMessage } from './frame-writer.js';

/** Bytes of a call besides its data: tags, lengths, numbers and the trace parent. */
const CALL_OVERHEAD_BYTES = 128;

/**
 * One call over a channel. The subclass holds the request and receives the answer, so no closure is
 * needed. After `send`, exactly one of `answered` and `failed` is called, and never before `send`
 * returns.
 */
export abstract class OutgoingCall {
  /** The channel's id for the call while it is in flight, otherwise 0. */
  id = 0;
  /** Whether the call was written to the stream, so that the other side may have it. */
  written = false;
  /** An upper bound of its size in a frame. */
  readonly frameBytes: number;

  constructor(
    /** On the monotonic clock. */
    readonly deadlineMs: number,
    payloadBytes: number,
  ) {
    this.frameBytes = payloadBytes + CALL_OVERHEAD_BYTES;
  }

  /** Called at most once, when the call is written. Of a batch, only the first call is asked. */
  abstract message(id: number, timeoutMs: number): OutgoingMessage;
  /** The key and record of `next`, if it is otherwise alike, and so can share this message. */
  batchedWith(_next: OutgoingCall): KeyRecord | undefined {
    return undefined;
  }
  /** Takes the answer. Its bytes are views of the frame: copy what is kept for long. */
  abstract answered(answer: v1.Answer): void;
  /** Takes a failure. If `sent`, the other side may have the call, and may still carry it out. */
  abstract failed(code: ErrorCode, message: string, sent: boolean): void;
}
