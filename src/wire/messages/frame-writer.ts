// A hand-written protobuf encoder for frames. A frame carries a batch of calls (`CallFrame`) or of
// responses (`AnswerFrame`). The fields mirror proto/quorate.proto. The less obvious ones are:
//
// - `fence`: a horizon.
// - `expect`: what a compare-and-set expects the key to hold.
// - `above`: the version with which a replica refused an earlier Paxos ballot.
// - `seenCommit`: the receiver's commit counter, as the sender last saw it.
// - `receipt`: a report of how each replica responded, or in a call, the request for that report.
// - `more`: how many calls with the next ids get the same response.
// - `mayGoBack`: the reader accepts that a later read returns an older value.
//
// The helpers come from protobuf-fields.ts. `putBytes` and `putNumber` write one field at an
// offset, and return the next offset. As in proto3, they omit a zero or empty value. `putElement`
// writes an element of a repeated field, even an empty one. Each `...Size` helper returns the size
// that the matching `put...` writes.

import { Buffer } from 'node:buffer';
import { NO_BYTES } from '../../core/bytes.js';
import { writeU32 } from '../../core/records/version.js';
import type { RareOptions } from '../../io/messages/link.js';
import type { Incarnations } from '../../io/messages/peer.js';
import { pickRareOptions, type Exhaustive } from './call-options.js';
import { v1 } from './messages.js';
import {
  bytesSize,
  elementSize,
  numberSize,
  putBytes,
  putElement,
  putNumber,
  putVarint,
} from './protobuf-fields.js';

/** A message body that writes itself directly into the frame, which saves a copy of a large one. */
export interface FrameBody {
  readonly length: number;
  /** Writes `length` bytes, starting at `offset`. */
  writeTo(out: Uint8Array, offset: number): void;
}

/** A call to be written into a frame. */
export interface OutgoingMessage extends Omit<v1.Call.$Properties, 'body' | keyof RareOptions> {
  /**
   * Rarely used options, present only if one of them is set. The generated encoder encodes them.
   */
  rare?: RareOptions | undefined;
  body?: Uint8Array | FrameBody | null;
}

// The fields that `FrameWriter.addCall` encodes. Its `Exhaustive` parameter type stops compiling if
// a field is missing here. List a new field only after `addCall` writes it.
type Envelope = 'id' | 'kind' | 'timeoutMs' | 'traceparent' | '$unknowns';
type Payload = 'key' | 'record' | 'version' | 'body' | 'expect';
type ClientOption = 'consistency' | 'zone' | 'receipt' | 'fresh' | 'mayRestamp' | 'rare';
type ReplicaOption = 'placementVersion' | 'fence' | 'above' | 'seenCommit' | 'mayGoBack';

/** A response to be written into a frame. Its data must not change until it has been written. */
export interface OutgoingResponse extends Omit<v1.Answer.$Properties, 'body'> {
  body?: Uint8Array | FrameBody | null;
}

/**
 * Returns a response to be filled in. Frequent responses start from here, so that they share one
 * object shape: V8 takes several times as long to read from objects of many shapes.
 */
export function createResponse(id: number): OutgoingResponse {
  return {
    id,
    code: null,
    outcome: null,
    record: null,
    header: null,
    message: null,
    body: null,
    receipt: null,
    fence: null,
    version: null,
    result: null,
    more: null,
    lockAgeMs: null,
    restarted: null,
  };
}

/**
 * The size of the prefix that gRPC puts before each message: a compression flag and a 4-byte
 * length.
 */
export const MESSAGE_PREFIX_BYTES = 5;
/** Enough for a few responses, or for an SDK's handshake. */
const INITIAL_CAPACITY_BYTES = 512;
/**
 * A record of at least this size is not copied into its frame, but is sent from its own buffer.
 * Large buffers count against the heap limit, so each copy brings the next full garbage collection
 * closer.
 */
export const LARGE_RECORD_BYTES = 8 * 1024;
/** The maximum size of a field's tag and length. */
const FIELD_PREFIX_BYTES = 6;
/** The maximum size of the commit counter field: a tag and a 64-bit varint. */
const COUNTER_BYTES = 11;

// Protobuf tags of the frame's fields: field number × 8 + wire type. The numeric literals in
// `addCall` and `addResponse` are the tags of the fields of `Call` and `Answer`.
const CALLS_TAG = 18;
const RESPONSES_TAG = 18;
const COMMIT_COUNTER_TAG = 24;
/**
 * The encoding of `Call.fresh = true` (a two-byte tag and the value 1), which states that no
 * earlier attempt of the write can take effect. Most puts set it.
 */
const ENCODED_FRESH_FIELD = Uint8Array.of(0x98, 1, 1);
/** The encoding of `Call.mayGoBack = true`, in the same form. */
const ENCODED_MAY_GO_BACK_FIELD = Uint8Array.of(0xd0, 1, 1);
/** The encoding of `Call.mayRestamp = true`, in the same form. */
const ENCODED_MAY_RESTAMP_FIELD = Uint8Array.of(0xd8, 1, 1);
const NO_FIELDS: OutgoingMessage = {};
/** The size of a boolean field that is true: a one-byte tag and the value 1. */
const TRUE_FIELD_BYTES = 2;

/**
 * Builds one frame incrementally. The result is identical to the generated encoder's output for the
 * whole frame, which the tests in test/unit/wire verify.
 *
 * Calls and responses make up nearly all traffic, so they are encoded by hand. The generated
 * encoder takes about eight times as long: it learns the length of a message only after writing it,
 * and must then move the message to insert the length.
 */
export class FrameWriter {
  #bytes: Buffer;
  /** The write position in `#bytes`. The first bytes are reserved for the gRPC prefix. */
  #length = MESSAGE_PREFIX_BYTES;
  /** The large records, each with the offset in `#bytes` at which it belongs. */
  #largeRecords: { readonly offset: number; readonly record: Uint8Array }[] | undefined;
  #largeBytes = 0;

  /** `capacityBytes` is the expected size of the frame, excluding its large records. */
  constructor(capacityBytes = INITIAL_CAPACITY_BYTES) {
    this.#bytes = Buffer.allocUnsafe(MESSAGE_PREFIX_BYTES + capacityBytes);
  }

  get empty(): boolean {
    return this.size === 0;
  }

  get size(): number {
    return this.#length - MESSAGE_PREFIX_BYTES + this.#largeBytes;
  }

  /**
   * Reserves space for this many more bytes. Growing step by step would copy the frame repeatedly.
   */
  reserve(bytes: number): void {
    this.#ensureCapacity(bytes);
  }

  /** Adds the client's half of the handshake. */
  hello(hello: v1.Hello.$Properties): this {
    return this.#append(v1.CallFrame.encode({ hello }).finish());
  }

  /** Adds the server's half of the handshake. */
  welcome(welcome: v1.Welcome.$Properties): this {
    return this.#append(v1.AnswerFrame.encode({ welcome }).finish());
  }

  addCall(
    message: Exhaustive<OutgoingMessage, Envelope | Payload | ClientOption | ReplicaOption>,
  ): void {
    // Messages have many shapes, so each field is read only once.
    const { id, kind, timeoutMs, key, record, version, consistency, receipt, body } = message;
    const { traceparent, placementVersion, fence, expect, above, rare } = message;
    // With rare options, the generated encoder writes these fields too, because their numbers mingle.
    const { fresh, seenCommit, mayGoBack, mayRestamp } = rare ? NO_FIELDS : message;
    const zone = message.zone ? Buffer.from(message.zone) : undefined;
    // The pre-encoded `fresh` flag and rare options, which are copied into the message as they are.
    let extraFields: ArrayLike<number> = fresh === true ? ENCODED_FRESH_FIELD : NO_BYTES;
    if (rare) extraFields = encodeWithRareOptions(message, rare);
    const size =
      numberSize(id) +
      numberSize(kind) +
      numberSize(timeoutMs) +
      bytesSize(key) +
      bytesSize(record) +
      bytesSize(version) +
      numberSize(consistency) +
      (receipt === true ? TRUE_FIELD_BYTES : 0) +
      bytesSize(zone) +
      bytesSize(traceparent) +
      bytesSize(body) +
      numberSize(placementVersion) +
      bytesSize(fence) +
      bytesSize(expect) +
      bytesSize(above) +
      // The extra byte is for this field's two-byte tag.
      (seenCommit ? 1 + numberSize(seenCommit) : 0) +
      (mayGoBack === true ? ENCODED_MAY_GO_BACK_FIELD.length : 0) +
      (mayRestamp === true ? ENCODED_MAY_RESTAMP_FIELD.length : 0) +
      extraFields.length;
    const out = this.#ensureCapacity(FIELD_PREFIX_BYTES + size - uncopiedBytesOf(record));
    let offset = this.#length;
    out[offset++] = CALLS_TAG;
    offset = putVarint(out, offset, size);
    offset = putNumber(out, offset, 8, id);
    offset = putNumber(out, offset, 16, kind);
    offset = putNumber(out, offset, 24, timeoutMs);
    offset = putBytes(out, offset, 34, key);
    offset = this.#putRecord(out, offset, 42, record);
    offset = putBytes(out, offset, 50, version);
    offset = putNumber(out, offset, 56, consistency);
    offset = putNumber(out, offset, 64, receipt === true ? 1 : 0);
    offset = putBytes(out, offset, 74, zone);
    offset = putBytes(out, offset, 82, traceparent);
    offset = putBody(out, offset, 90, body);
    offset = putNumber(out, offset, 96, placementVersion);
    offset = putBytes(out, offset, 106, fence);
    offset = putBytes(out, offset, 114, expect);
    offset = putBytes(out, offset, 122, above);
    for (let i = 0; i < extraFields.length; i++) out[offset++] = extraFields[i] as number;
    if (seenCommit) {
      // The tag of field 25 takes two bytes, 200 and 1. `putNumber` writes the second.
      out[offset++] = 200;
      offset = putNumber(out, offset, 1, seenCommit);
    }
    if (mayGoBack === true) {
      out.set(ENCODED_MAY_GO_BACK_FIELD, offset);
      offset += ENCODED_MAY_GO_BACK_FIELD.length;
    }
    if (mayRestamp === true) {
      out.set(ENCODED_MAY_RESTAMP_FIELD, offset);
      offset += ENCODED_MAY_RESTAMP_FIELD.length;
    }
    this.#length = offset;
  }

  addCancelledIds(ids: number[]): void {
    this.#append(v1.CallFrame.encode({ cancelled: ids }).finish());
  }

  addResponse(response: OutgoingResponse): void {
    const { id, code, outcome, record, header, body, fence, version, result, more } = response;
    const { lockAgeMs, restarted } = response;
    const message = response.message ? Buffer.from(response.message) : undefined;
    const receipt = response.receipt ? v1.Receipt.encode(response.receipt).finish() : undefined;
    const receiptSize = receipt === undefined ? 0 : elementSize(receipt);
    const size =
      numberSize(id) +
      numberSize(code) +
      numberSize(outcome) +
      bytesSize(record) +
      bytesSize(header) +
      bytesSize(message) +
      bytesSize(body) +
      receiptSize +
      bytesSize(fence) +
      bytesSize(version) +
      numberSize(result) +
      numberSize(more) +
      numberSize(lockAgeMs) +
      (restarted === true ? TRUE_FIELD_BYTES : 0);
    const out = this.#ensureCapacity(FIELD_PREFIX_BYTES + size - uncopiedBytesOf(record));
    let offset = this.#length;
    out[offset++] = RESPONSES_TAG;
    offset = putVarint(out, offset, size);
    offset = putNumber(out, offset, 8, id);
    offset = putNumber(out, offset, 16, code);
    offset = putNumber(out, offset, 24, outcome);
    offset = this.#putRecord(out, offset, 34, record);
    offset = putBytes(out, offset, 42, header);
    offset = putBytes(out, offset, 50, message);
    offset = putBody(out, offset, 58, body);
    // An empty receipt is written too, because its presence is significant.
    if (receipt !== undefined) offset = putElement(out, offset, 66, receipt);
    offset = putBytes(out, offset, 74, fence);
    offset = putBytes(out, offset, 82, version);
    offset = putNumber(out, offset, 88, result);
    offset = putNumber(out, offset, 96, more);
    offset = putNumber(out, offset, 112, lockAgeMs);
    this.#length = putNumber(out, offset, 120, restarted === true ? 1 : 0);
  }

  addCommitCounter(count: number): void {
    const out = this.#ensureCapacity(COUNTER_BYTES);
    out[this.#length++] = COMMIT_COUNTER_TAG;
    this.#length = putVarint(out, this.#length, count);
  }

  /** Adds the sender's incarnation, and the incarnations that it knows of other nodes. */
  addIncarnations({ incarnation, known }: Incarnations): void {
    const wire = { incarnation, known: known.map((one) => ({ ...one })) };
    this.#append(v1.AnswerFrame.encode(wire).finish());
  }

  /** Tells the client that the server is shutting down. */
  addClosing(): void {
    this.#append(v1.AnswerFrame.encode({ closing: true }).finish());
  }

  /** Returns the finished frame. Nothing may be added afterwards. */
  finish(): Buffer {
    return Buffer.concat(this.toGrpcChunks()).subarray(MESSAGE_PREFIX_BYTES);
  }

  /**
   * Like {@link finish}, but includes the gRPC message prefix, and returns chunks without copying
   * them.
   */
  toGrpcChunks(): Uint8Array[] {
    // Fill in the prefix: 0 for "not compressed", then the message's length.
    this.#bytes[0] = 0;
    writeU32(this.#bytes, 1, this.size);
    if (this.#largeRecords === undefined) return [this.#bytes.subarray(0, this.#length)];
    const pieces: Uint8Array[] = [];
    let from = 0;
    for (const { offset, record } of this.#largeRecords) {
      pieces.push(this.#bytes.subarray(from, offset), record);
      from = offset;
    }
    if (from < this.#length) pieces.push(this.#bytes.subarray(from, this.#length));
    return pieces;
  }

  /**
   * Writes a record field. For a large record, writes only its tag and length, and keeps a
   * reference.
   */
  #putRecord(out: Uint8Array, offset: number, tag: number, record?: Uint8Array | null): number {
    if (!record || record.length < LARGE_RECORD_BYTES) return putBytes(out, offset, tag, record);
    out[offset] = tag;
    const end = putVarint(out, offset + 1, record.length);
    (this.#largeRecords ??= []).push({ offset: end, record });
    this.#largeBytes += record.length;
    return end;
  }

  #append(bytes: Uint8Array): this {
    this.#ensureCapacity(bytes.length).set(bytes, this.#length);
    this.#length += bytes.length;
    return this;
  }

  /** Returns the buffer, grown if necessary to hold this many bytes after `#length`. */
  #ensureCapacity(bytes: number): Buffer {
    const needed = this.#length + bytes;
    if (needed > this.#bytes.length) {
      const grown = Buffer.allocUnsafe(Math.max(needed, 2 * this.#bytes.length));
      grown.set(this.#bytes.subarray(0, this.#length));
      this.#bytes = grown;
    }
    return this.#bytes;
  }
}

/**
 * Returns how many bytes of the record are not copied into the writer: all of a large record,
 * otherwise 0.
 */
export function uncopiedBytesOf(record: Uint8Array | null | undefined): number {
  return record && record.length >= LARGE_RECORD_BYTES ? record.length : 0;
}

function putBody(
  out: Uint8Array,
  offset: number,
  tag: number,
  body: OutgoingResponse['body'],
): number {
  if (!body || body.length === 0) return offset;
  if (ArrayBuffer.isView(body)) return putBytes(out, offset, tag, body);
  out[offset] = tag;
  const start = putVarint(out, offset + 1, body.length);
  body.writeTo(out, start);
  return start + body.length;
}

export function addGrpcPrefix(bytes: Uint8Array): Buffer {
  const prefix = Buffer.alloc(MESSAGE_PREFIX_BYTES);
  prefix.writeUInt32BE(bytes.length, 1);
  return Buffer.concat([prefix, bytes]);
}

/** Encodes the fields from number 17 on. */
function encodeWithRareOptions(message: OutgoingMessage, rare: RareOptions): Uint8Array {
  const { fresh = null, seenCommit = null, mayGoBack = null, mayRestamp = null } = message;
  const fields = { ...pickRareOptions(rare), fresh, seenCommit, mayGoBack, mayRestamp };
  return v1.Call.encode(fields).finish();
}
