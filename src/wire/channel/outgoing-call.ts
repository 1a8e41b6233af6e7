import type { ErrorCode } from '../../core/errors.js';
import type { KeyRecord } from '../../core/records/key-record.js';
import type { v1 } from '../messages/messages.js';
import type { OutgoingMessage } from '../messages/frame-writer.js';

/** The bytes of a call other than its data: tags, lengths, numbers and the trace parent. */
const CALL_OVERHEAD_BYTES = 128;

/**
 * The base class of a call that a client sends over a channel. A subclass holds the request and
 * receives the response, so a call needs no closure.
 *
 * After `ChannelClient.send`, exactly one of `onResponse` and `onFailure` is called, and never
 * before `send` returns.
 */
export abstract class OutgoingCall {
  /** The channel's id for the call while it is in flight, otherwise 0. */
  id = 0;
  /** Whether the call was written to the stream, so that the server may have received it. */
  written = false;
  /** An upper bound on the call's size in a frame. */
  readonly frameBytes: number;

  constructor(
    /** On the monotonic clock. */
    readonly deadlineMs: number,
    payloadBytes: number,
  ) {
    this.frameBytes = payloadBytes + CALL_OVERHEAD_BYTES;
  }

  /**
   * Builds the call's message when it is written. It is called at most once, and in a batch of
   * writes only for the first call.
   */
  abstract message(id: number, timeoutMs: number): OutgoingMessage;
  /**
   * Returns the key and record of `next` if all its other fields match this call's, so that both
   * can share one message. Otherwise returns undefined.
   */
  tryBatch(_next: OutgoingCall): KeyRecord | undefined {
    return undefined;
  }
  /**
   * Receives the response. Its byte fields may be views into the frame, so copy any that are
   * retained.
   */
  abstract onResponse(response: v1.Answer): void;
  /**
   * Receives a failure. If `sent` is true, the server may have received the call, and may still
   * execute it.
   */
  abstract onFailure(code: ErrorCode, message: string, sent: boolean): void;
}
