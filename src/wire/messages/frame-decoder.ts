// A hand-written protobuf decoder for frames, and the counterpart of frame-writer.ts. It exists
// because the generated decoder needs a frame in one piece, and gives each message only the fields
// that were sent. V8 is slow to read objects of so many shapes, so here every message has every
// field.
//
// Both decoders return the same values, which the tests in test/unit/wire verify. They differ only
// on bytes that no encoder of this protocol writes:
//
// - A nested message that occurs twice is replaced here, instead of merged.
// - Protobuf groups and overlong varints are malformed here, even in unknown fields.
// - Lists beyond their limits are refused.
//
// Each `case` is a field's tag: its number × 8, plus 2 if it has a length. proto/quorate.proto
// documents the fields. The functions throw if the bytes are malformed.

import { NO_BYTES } from '../../core/bytes.js';
import { invalidArgument, type KvError } from '../../core/errors.js';
import { FRAME_CUT_BYTES } from '../../core/limits.js';
import { ChunkReader } from './frame-reader.js';
import { checkLists } from './list-limits.js';
import { v1 } from './messages.js';

/**
 * The most calls or responses that a valid frame can have. A sender starts a new frame at
 * `FRAME_CUT_BYTES`, and each message has an id, and so takes at least four bytes. A decoded one
 * takes over 200 bytes, so without this limit a large frame of empty messages could exhaust the
 * heap.
 */
export const MAX_MESSAGES = FRAME_CUT_BYTES / 4;
/** A sender puts all its cancellations into the next frame, so this limit is higher. */
const MAX_CANCELLED = FRAME_CUT_BYTES;

/** Decodes a client's frame. The byte fields of the calls are views into `bytes`. */
export function decodeCallFrame(bytes: Uint8Array): v1.CallFrame {
  const reader = new ChunkReader([bytes]);
  const frame: v1.CallFrame = { hello: null, calls: [], cancelled: [] };
  while (reader.hasMore) {
    const tag = reader.tag();
    // prettier-ignore
    switch (tag) {
      case 10: frame.hello = readHello(reader); break;
      case 18: frame.calls.push(readCall(reader)); break;
      // Repeated numbers may arrive one by one, or packed into one field.
      case 24: frame.cancelled.push(reader.uint32()); break;
      case 26: readCancelledIds(reader, frame.cancelled); break;
      default: reader.skip(tag);
    }
    if (frame.calls.length > MAX_MESSAGES) throw tooManyError('calls');
    if (frame.cancelled.length > MAX_CANCELLED) throw tooManyError('cancelled', MAX_CANCELLED);
  }
  return frame;
}

export function tooManyError(field: string, limit = MAX_MESSAGES): KvError {
  return invalidArgument(field, `too many in one frame, the limit is ${limit}`);
}

function readHello(reader: ChunkReader): v1.Hello {
  const bytes = reader.bytes();
  checkLists(v1.Hello, bytes);
  return v1.Hello.decode(bytes);
}

/**
 * Decodes a server's frame without joining its chunks. A byte field is a view if it lies in one
 * chunk, and otherwise a copy.
 */
export function decodeAnswerFrame(chunks: readonly Uint8Array[]): v1.AnswerFrame {
  const reader = new ChunkReader(chunks);
  const frame: v1.AnswerFrame = {
    welcome: null,
    answers: [],
    commitCounter: 0,
    incarnation: NO_BYTES,
    known: [],
    closing: false,
  };
  while (reader.hasMore) {
    const tag = reader.tag();
    // prettier-ignore
    switch (tag) {
      case 10: frame.welcome = v1.Welcome.decode(reader.bytes()); break;
      case 18: frame.answers.push(readAnswer(reader)); break;
      case 24: frame.commitCounter = reader.uint64(); break;
      case 34: frame.incarnation = reader.bytes(); break;
      case 42: frame.known.push(v1.KnownIncarnation.decode(reader.bytes())); break;
      case 48: frame.closing = reader.bool(); break;
      default: reader.skip(tag);
    }
    if (frame.answers.length > MAX_MESSAGES) throw new RangeError(`over ${MAX_MESSAGES} answers`);
  }
  return frame;
}

function readCall(reader: ChunkReader): v1.Call {
  const call: v1.Call = {
    id: 0,
    kind: 0,
    timeoutMs: 0,
    key: NO_BYTES,
    record: NO_BYTES,
    version: NO_BYTES,
    consistency: 0,
    receipt: false,
    zone: '',
    traceparent: NO_BYTES,
    body: NO_BYTES,
    placementVersion: 0,
    fence: NO_BYTES,
    expect: NO_BYTES,
    above: NO_BYTES,
    add: 0,
    lockAge: false,
    fresh: false,
    inTurn: false,
    maxLagMs: 0,
    openMs: 0,
    probe: false,
    addWithTtl: 0,
    seenCommit: 0,
    mayGoBack: false,
    mayRestamp: false,
    minIsChange: false,
  };
  const bytesAfter = reader.enter();
  while (reader.hasMore) {
    const tag = reader.tag();
    // prettier-ignore
    switch (tag) {
      case 8: call.id = reader.uint32(); break;
      case 16: call.kind = reader.int32(); break;
      case 24: call.timeoutMs = reader.uint32(); break;
      case 34: call.key = reader.bytes(); break;
      case 42: call.record = reader.bytes(); break;
      case 50: call.version = reader.bytes(); break;
      case 56: call.consistency = reader.int32(); break;
      case 64: call.receipt = reader.bool(); break;
      case 74: call.zone = reader.string(); break;
      case 82: call.traceparent = reader.bytes(); break;
      case 90: call.body = reader.bytes(); break;
      case 96: call.placementVersion = reader.uint32(); break;
      case 106: call.fence = reader.bytes(); break;
      case 114: call.expect = reader.bytes(); break;
      case 122: call.above = reader.bytes(); break;
      case 136: call.add = reader.sint64(); break;
      case 144: call.lockAge = reader.bool(); break;
      case 152: call.fresh = reader.bool(); break;
      case 160: call.inTurn = reader.bool(); break;
      case 168: call.maxLagMs = reader.uint32(); break;
      case 176: call.openMs = reader.uint32(); break;
      case 184: call.probe = reader.bool(); break;
      case 192: call.addWithTtl = reader.sint64(); break;
      case 200: call.seenCommit = reader.uint64(); break;
      case 208: call.mayGoBack = reader.bool(); break;
      case 216: call.mayRestamp = reader.bool(); break;
      case 224: call.minIsChange = reader.bool(); break;
      default: reader.skip(tag);
    }
  }
  reader.leave(bytesAfter);
  return call;
}

function readAnswer(reader: ChunkReader): v1.Answer {
  const answer: v1.Answer = {
    id: 0,
    code: 0,
    outcome: 0,
    record: NO_BYTES,
    header: NO_BYTES,
    message: '',
    body: NO_BYTES,
    receipt: null,
    fence: NO_BYTES,
    version: NO_BYTES,
    result: 0,
    more: 0,
    lockAgeMs: 0,
    restarted: false,
  };
  const bytesAfter = reader.enter();
  while (reader.hasMore) {
    const tag = reader.tag();
    // prettier-ignore
    switch (tag) {
      case 8: answer.id = reader.uint32(); break;
      case 16: answer.code = reader.int32(); break;
      case 24: answer.outcome = reader.int32(); break;
      case 34: answer.record = reader.bytes(); break;
      case 42: answer.header = reader.bytes(); break;
      case 50: answer.message = reader.string(); break;
      case 58: answer.body = reader.bytes(); break;
      case 66: answer.receipt = v1.Receipt.decode(reader.bytes()); break;
      case 74: answer.fence = reader.bytes(); break;
      case 82: answer.version = reader.bytes(); break;
      case 88: answer.result = reader.uint32(); break;
      case 96: answer.more = reader.uint32(); break;
      case 112: answer.lockAgeMs = reader.uint32(); break;
      case 120: answer.restarted = reader.bool(); break;
      default: reader.skip(tag);
    }
  }
  reader.leave(bytesAfter);
  return answer;
}

function readCancelledIds(reader: ChunkReader, ids: number[]): void {
  const bytesAfter = reader.enter();
  while (reader.hasMore)
    if (ids.push(reader.uint32()) > MAX_CANCELLED) throw tooManyError('cancelled', MAX_CANCELLED);
  reader.leave(bytesAfter);
}

/**
 * Decodes the message `More`, which lists the further writes of a batch as alternating keys and
 * records. They are views into `bytes`.
 */
export function decodeMore(bytes: Uint8Array): Uint8Array[] {
  const reader = new ChunkReader([bytes]);
  const writes: Uint8Array[] = [];
  while (reader.hasMore) {
    const tag = reader.tag();
    if (tag === 10) writes.push(reader.bytes());
    else reader.skip(tag);
    // Two bytes of input can take over 100 bytes of heap, so a long list must be refused early.
    // The caller checks the exact limit of a batch, which is lower.
    if (writes.length > MAX_MESSAGES) throw new RangeError(`over ${MAX_MESSAGES} keys and records`);
  }
  return writes;
}
