// Encodes and decodes batched writes on a channel.
//
// Concurrent writes often differ only in key and record. So the first write's message carries the
// common fields, and its body lists the keys and records of the others (the tail). Each write is
// still a separate call with its own id, response and cancellation. The ids are consecutive.

import { invalidArgument } from '../../core/errors.js';
import type { KeyRecord } from '../../core/records/key-record.js';
import { decodeMore } from '../messages/frame-decoder.js';
import { LARGE_RECORD_BYTES, type FrameBody } from '../messages/frame-writer.js';
import type { v1 } from '../messages/messages.js';
import type { OutgoingCall } from './outgoing-call.js';
import { elementSize, putElement } from '../messages/protobuf-fields.js';

/**
 * The tag of `writes`, the only field of the protobuf message `More`: field 1, length-delimited.
 */
const WRITES_TAG = 10;
/** The maximum number of calls that one request or response message can represent. */
export const MAX_BATCH_CALLS = 4_096;
/** Call ids are unsigned 32-bit integers. */
const MAX_ID = 0xffff_ffff;
/**
 * All calls in a batch get the deadline of the first call, so a call that joins loses some time. It
 * may lose at most 10 ms, and at most 1/16 of the time that the first call has left.
 */
const MAX_DEADLINE_SPREAD_MS = 10;
const MAX_DEADLINE_SPREAD_FRACTION = 1 / 16;

/**
 * The writes that follow the first one in a batch. It is encoded as the protobuf message `More`,
 * which is a flat list: key, record, key, record, and so on.
 */
export class BatchTail implements FrameBody {
  readonly #writes: KeyRecord[] = [];
  /** The encoded size of the tail, in bytes. */
  length = 0;
  /** An upper bound on the size that these calls would have in a frame if they were not batched. */
  frameBytes = 0;

  get callCount(): number {
    return this.#writes.length;
  }

  add(call: OutgoingCall, write: KeyRecord): void {
    this.#writes.push(write);
    this.length += elementSize(write.key) + elementSize(write.record);
    this.frameBytes += call.frameBytes;
  }

  writeTo(out: Uint8Array, start: number): void {
    let offset = start;
    for (const { key, record } of this.#writes) {
      offset = putElement(out, offset, WRITES_TAG, key);
      offset = putElement(out, offset, WRITES_TAG, record);
    }
  }
}

/**
 * Collects the calls that directly follow `queue[firstIndex]` and can share its message, up to a
 * total of `maxBytes`. `remainingMs` is the time until the first call's deadline. Returns undefined
 * if there are no such calls.
 */
export function collectBatchTail(
  queue: readonly OutgoingCall[],
  firstIndex: number,
  remainingMs: number,
  maxBytes: number,
): BatchTail | undefined {
  const call = queue[firstIndex] as OutgoingCall;
  const latestDeadlineMs =
    call.deadlineMs + Math.min(remainingMs * MAX_DEADLINE_SPREAD_FRACTION, MAX_DEADLINE_SPREAD_MS);
  let tail: BatchTail | undefined;
  const end = Math.min(queue.length, firstIndex + MAX_BATCH_CALLS);
  for (let i = firstIndex + 1; i < end; i++) {
    const next = queue[i] as OutgoingCall;
    const { deadlineMs } = next;
    // The tail carries no ids, so they must be consecutive. A large record stays out of the tail,
    // because a message of its own can send it without copying it.
    if (next.id !== call.id + i - firstIndex || next.frameBytes >= LARGE_RECORD_BYTES) break;
    if (deadlineMs < call.deadlineMs || deadlineMs > latestDeadlineMs) break;
    // `tryBatch` returns the key and record of `next` if all its other fields match those of
    // `call`.
    const write = call.tryBatch(next);
    if (write === undefined || (tail?.frameBytes ?? 0) + next.frameBytes > maxBytes) break;
    tail ??= new BatchTail();
    tail.add(next, write);
  }
  return tail;
}

/**
 * Decodes the tail of a batch as alternating keys and records, which are views into the body.
 * Throws INVALID_ARGUMENT if the body is malformed.
 */
export function decodeBatchTail({ id, body }: v1.Call): readonly Uint8Array[] {
  let writes: readonly Uint8Array[];
  try {
    writes = decodeMore(body);
  } catch (cause) {
    throw invalidBodyError(`not a valid quorate.v1.More (${String(cause)})`);
  }
  if (writes.length % 2 !== 0)
    throw invalidBodyError(`${writes.length} keys and records, they must come in pairs`);
  const callCount = 1 + writes.length / 2;
  if (callCount > MAX_BATCH_CALLS)
    throw invalidBodyError(`a batch of ${callCount} calls, the limit is ${MAX_BATCH_CALLS}`);
  if (id + callCount - 1 > MAX_ID) {
    const problem = `a batch of ${callCount} calls from id ${id} exceeds the highest id, ${MAX_ID}`;
    throw invalidArgument('calls.id', problem);
  }
  return writes;
}

function invalidBodyError(problem: string): Error {
  return invalidArgument('calls.body', problem);
}
