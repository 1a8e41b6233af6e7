// A hand-written protobuf encoder for frames. A frame is one message on a channel (a gRPC stream
// that multiplexes calls), and carries a batch of calls (`CallFrame`) or of responses
// (`AnswerFrame`). See proto/quorate.proto for the fields. Its `fence` is the tombstone GC horizon.

import { NO_BYTES } from '../../core/bytes.js';
import { writeU32 } from '../../core/records/version.js';
import type { RareOptions } from '../../io/messages/link.js';
import type { Incarnations } from '../../io/messages/peer.js';
import { rareOptionsOf, type Exhaustive } from '../messages/call-options.js';
import { v1 } from '../messages/messages.js';
import {
  bytesSize,
  elementSize,
  numberSize,
  putBytes,
  putElement,
  putNumber,
  putVarint,
} from '../messages/protobuf-fields.js';

/** A message body that writes itself directly into the frame, which saves a copy of a large one. */
export interface Body {
  readonly length: number;
  /** Writes `length` bytes, starting at `offset`. */
  writeTo(out: Uint8Array, at: number): void;
}

/** A call to be written into a frame. */
export interface OutgoingMessage extends Omit<v1.Call.$Properties, 'body' | keyof RareOptions> {
  /**
   * Rarely used options, present only if one of them is set. The generated encoder encodes them.
   */
  rare?: RareOptions | undefined;
  body?: Uint8Array | Body | null;
}

// The fields that `FrameWriter.addCall` encodes. A field that is missing here causes a compile
// error. List a new field only after `addCall` writes it.
type Envelope = 'id' | 'kind' | 'timeoutMs' | 'traceparent' | '$unknowns';
type Payload = 'key' | 'record' | 'version' | 'body' | 'expect';
type ClientOption = 'consistency' | 'zone' | 'receipt' | 'fresh' | 'rare';
type ReplicaOption = 'placementVersion' | 'fence' | 'above' | 'seenCommit';

/** A response to be written into a frame. Its data must not change until it has been written. */
export interface OutgoingAnswer extends Omit<v1.Answer.$Properties, 'body'> {
  body?: Uint8Array | Body | null;
}

/**
 * The size of the prefix that gRPC puts before each message: a compression flag and a 4-byte
 * length.
 */
export const MESSAGE_PREFIX_BYTES = 5;
/** Enough for a few responses, or for an SDK's handshake. */
const FIRST_ROOM_BYTES = 512;
/**
 * A record of at least this size is not copied into its frame, but is sent from its own buffer.
 * Large buffers count against the heap limit, so each copy brings the next full garbage collection
 * closer.
 */
export const LARGE_RECORD_BYTES = 8 * 1024;
/** The maximum size of a field's tag and length. */
const PREFIX_BYTES = 6;
/** The maximum size of the commit counter field: a tag and a 64-bit varint. */
const COUNTER_BYTES = 11;

// Protobuf tags of the frame's fields: field number × 8 + wire type. The numeric literals in
// `addCall` and `addResponse` are the tags of the fields of `Call` and `Answer`.
const CALLS_TAG = 18;
const ANSWERS_TAG = 18;
const COMMIT_COUNTER_TAG = 24;
/**
 * The encoding of `Call.fresh = true`: no earlier attempt of the write can take effect. Most puts
 * set it.
 */
const FRESH = Uint8Array.of(0x98, 1, 1);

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
  #length = MESSAGE_PREFIX_BYTES;
  /** The large records, each with the offset in `#bytes` at which it belongs. */
  #large: { readonly at: number; readonly record: Uint8Array }[] | undefined;
  #largeBytes = 0;

  /** `capacityBytes` is the expected size of the frame, excluding its large records. */
  constructor(roomBytes = FIRST_ROOM_BYTES) {
    this.#bytes = Buffer.allocUnsafe(MESSAGE_PREFIX_BYTES + roomBytes);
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
    this.#roomFor(bytes);
  }

  hello(hello: v1.Hello.$Properties): this {
    return this.#append(v1.CallFrame.encode({ hello }).finish());
  }

  welcome(welcome: v1.Welcome.$Properties): this {
    return this.#append(v1.AnswerFrame.encode({ welcome }).finish());
  }

  call(call: Exhaustive<OutgoingMessage, Envelope | Payload | ClientOption | ReplicaOption>): void {
    const zone = call.zone ? Buffer.from(call.zone) : undefined;
    const { rare, fresh = false } = call;
    let rest: ArrayLike<number> = fresh ? FRESH : NO_BYTES;
    if (rare) rest = v1.Call.encode({ ...rareOptionsOf(rare), fresh }).finish();
    const size =
      numberSize(call.id) +
      numberSize(call.kind) +
      numberSize(call.timeoutMs) +
      bytesSize(call.key) +
      bytesSize(call.record) +
      bytesSize(call.version) +
      numberSize(call.consistency) +
      (call.receipt === true ? 2 : 0) +
      bytesSize(zone) +
      bytesSize(call.traceparent) +
      bytesSize(call.body) +
      numberSize(call.placementVersion) +
      bytesSize(call.fence) +
      bytesSize(call.expect) +
      bytesSize(call.above) +
      (call.seenCommit ? 1 + numberSize(call.seenCommit) : 0) +
      rest.length;
    const out = this.#roomFor(PREFIX_BYTES + size - largeBytesOf(call.record));
    let at = this.#length;
    out[at++] = CALLS_TAG;
    at = putVarint(out, at, size);
    at = putNumber(out, at, 8, call.id);
    at = putNumber(out, at, 16, call.kind);
    at = putNumber(out, at, 24, call.timeoutMs);
    at = putBytes(out, at, 34, call.key);
    at = this.#putRecord(out, at, 42, call.record);
    at = putBytes(out, at, 50, call.version);
    at = putNumber(out, at, 56, call.consistency);
    at = putNumber(out, at, 64, call.receipt === true ? 1 : 0);
    at = putBytes(out, at, 74, zone);
    at = putBytes(out, at, 82, call.traceparent);
    at = putBody(out, at, 90, call.body);
    at = putNumber(out, at, 96, call.placementVersion);
    at = putBytes(out, at, 106, call.fence);
    at = putBytes(out, at, 114, call.expect);
    at = putBytes(out, at, 122, call.above);
    out.set(rest, at);
    at += rest.length;
    if (call.seenCommit) {
      // The tag of field 25 takes two bytes, 200 and 1. `putNumber` writes the second.
      out[at++] = 200;
      at = putNumber(out, at, 1, call.seenCommit);
    }
    this.#length = at;
  }

  cancelled(ids: number[]): void {
    this.#append(v1.CallFrame.encode({ cancelled: ids }).finish());
  }

  answer(answer: OutgoingAnswer): void {
    const message = answer.message ? Buffer.from(answer.message) : undefined;
    const receipt = answer.receipt ? v1.Receipt.encode(answer.receipt).finish() : undefined;
    const receiptSize = receipt === undefined ? 0 : elementSize(receipt);
    const size =
      numberSize(answer.id) +
      numberSize(answer.code) +
      numberSize(answer.outcome) +
      bytesSize(answer.record) +
      bytesSize(answer.header) +
      bytesSize(message) +
      bytesSize(answer.body) +
      receiptSize +
      bytesSize(answer.fence) +
      bytesSize(answer.version) +
      numberSize(answer.result) +
      numberSize(answer.more) +
      numberSize(answer.lockAgeMs);
    const out = this.#roomFor(PREFIX_BYTES + size - largeBytesOf(answer.record));
    let at = this.#length;
    out[at++] = ANSWERS_TAG;
    at = putVarint(out, at, size);
    at = putNumber(out, at, 8, answer.id);
    at = putNumber(out, at, 16, answer.code);
    at = putNumber(out, at, 24, answer.outcome);
    at = this.#putRecord(out, at, 34, answer.record);
    at = putBytes(out, at, 42, answer.header);
    at = putBytes(out, at, 50, message);
    at = putBody(out, at, 58, answer.body);
    // An empty receipt is written too, because its presence is significant.
    if (receipt !== undefined) at = putElement(out, at, 66, receipt);
    at = putBytes(out, at, 74, answer.fence);
    at = putBytes(out, at, 82, answer.version);
    at = putNumber(out, at, 88, answer.result);
    at = putNumber(out, at, 96, answer.more);
    this.#length = putNumber(out, at, 112, answer.lockAgeMs);
  }

  /** Adds the number of the sender's last group commit. */
  commitCounter(count: number): void {
    const out = this.#roomFor(COUNTER_BYTES);
    out[this.#length++] = COMMIT_COUNTER_TAG;
    this.#length = putVarint(out, this.#length, count);
  }

  /**
   * Adds the sender's incarnation (an id that changes when a node loses writes), and those that it
   * knows of other nodes.
   */
  incarnations({ incarnation, known }: Incarnations): void {
    const wire = { incarnation, known: known.map((one) => ({ ...one })) };
    this.#append(v1.AnswerFrame.encode(wire).finish());
  }

  /** Tells the client that the server is shutting down. */
  closing(): void {
    this.#append(v1.AnswerFrame.encode({ closing: true }).finish());
  }

  /** Returns the finished frame. Nothing may be added afterwards. */
  finish(): Buffer {
    return Buffer.concat(this.asMessage()).subarray(MESSAGE_PREFIX_BYTES);
  }

  /**
   * Like {@link finish}, but includes the gRPC message prefix, and returns chunks without copying
   * them.
   */
  asMessage(): Uint8Array[] {
    this.#bytes[0] = 0;
    writeU32(this.#bytes, 1, this.size);
    if (this.#large === undefined) return [this.#bytes.subarray(0, this.#length)];
    const pieces: Uint8Array[] = [];
    let from = 0;
    for (const { at, record } of this.#large) {
      pieces.push(this.#bytes.subarray(from, at), record);
      from = at;
    }
    if (from < this.#length) pieces.push(this.#bytes.subarray(from, this.#length));
    return pieces;
  }

  #putRecord(out: Uint8Array, at: number, tag: number, record?: Uint8Array | null): number {
    if (!record || record.length < LARGE_RECORD_BYTES) return putBytes(out, at, tag, record);
    out[at] = tag;
    const end = putVarint(out, at + 1, record.length);
    (this.#large ??= []).push({ at: end, record });
    this.#largeBytes += record.length;
    return end;
  }

  #append(bytes: Uint8Array): this {
    this.#roomFor(bytes.length).set(bytes, this.#length);
    this.#length += bytes.length;
    return this;
  }

  /** Returns the buffer, grown if necessary to hold this many bytes after `#length`. */
  #roomFor(bytes: number): Buffer {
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
export function largeBytesOf(record: Uint8Array | null | undefined): number {
  return record && record.length >= LARGE_RECORD_BYTES ? record.length : 0;
}

function putBody(out: Uint8Array, at: number, tag: number, body: OutgoingAnswer['body']): number {
  if (!body || body.length === 0) return at;
  if (ArrayBuffer.isView(body)) return putBytes(out, at, tag, body);
  out[at] = tag;
  const start = putVarint(out, at + 1, body.length);
  body.writeTo(out, start);
  return start + body.length;
}
