// The binary encoding of a key's deduplication table, which lists the results of its most recent
// LINEARIZABLE requests. A retry finds its request here and gets the same result, instead of taking
// effect twice. Request ids are versions: a wall time, a logical counter and a writer id.

import { invariant } from '../invariant.js';
import {
  readU32,
  readVersion,
  readWallMs,
  VERSION_BYTES,
  writeU32,
  writeVersion,
  ZERO_VERSION,
  type Version,
} from '../records/version.js';

// The table is sent and stored with every record that a LINEARIZABLE round writes, and can be
// larger than the value. So it is packed, and this file works on the packed bytes directly.
//
//   offset  bytes
//    0      16     floor: the highest request id that was evicted
//   16       1     number of requests
//   17       1     number of writers
//   18             the requests, in the order of their ids
//                  evicted requests that may be retried, if any (writer-tables.ts)
//                  the writer ids, 8 bytes each, in the order in which requests first name them
//
// Each request:
//
//   signed varint  wall time of the id, minus that of the id before it, or of the floor
//   varint         logical counter of the id
//   1 byte         writer of the id, as an index into the writers
//   1 byte         result code
//   signed varint  wall time of the version in the result, minus that of the id
//   varint         logical counter of that version
//   1 byte         writer of that version, as an index into the writers
//
// Varints are those of protobuf: seven bits per byte, lowest first. A signed one has its sign in
// the lowest bit. Few clients and coordinators write the same key, so a request usually takes eight
// or nine bytes. One unpacked version alone would take sixteen.
const REQUEST_COUNT_OFFSET = VERSION_BYTES;
const WRITER_COUNT_OFFSET = REQUEST_COUNT_OFFSET + 1;
const REQUESTS_OFFSET = WRITER_COUNT_OFFSET + 1;
const WRITER_BYTES = 8;
/**
 * Two signed wall times (up to 7 bytes each), two logical counters (3 each), and 3 single bytes.
 */
const MAX_REQUEST_BYTES = 2 * 7 + 2 * 3 + 3;
/** Varints are below this: a wall time has 48 bits, and its sign takes one more. */
const MAX_VARINT = 2 ** 49;

/**
 * The capacity of a table. Each request names up to two writers, and one byte can index the writers
 * of 127 requests. Failed compare-and-sets count too.
 */
export const MAX_DEDUP_ENTRIES = 127;

/** The possible results of a LINEARIZABLE request. These numbers are stored on disk. */
export const RESULT_CODES = {
  /** The request took effect. The version is that of the change. */
  applied: 1,
  /** A compare-and-set did not match. The version is that of the value that it found. */
  lost: 2,
  /**
   * The request never takes effect: a client asked for its outcome before it arrived, or it is an
   * aborted transaction.
   */
  never: 3,
  /** An addition took effect. The version contains the sum (core/paxos/addition.ts). */
  added: 4,
} as const;

/**
 * Replaces a {@link DedupResultCode} when the result is no longer known. The request can no longer
 * take effect.
 */
export const UNKNOWN_RESULT = 0;

export type DedupResultCode = (typeof RESULT_CODES)[keyof typeof RESULT_CODES];

const CODES: ReadonlySet<number> = new Set(Object.values(RESULT_CODES));

/**
 * A flag in the result of a serial request.
 *
 * When many clients change one key concurrently, the table would soon evict requests that are still
 * being retried, and a retry could not learn its outcome. A client's next serial request proves
 * that it has received the response to the previous one. So it replaces that entry, and each client
 * occupies only one.
 */
export const SERIAL_FLAG = 0x80;

export function isResultCode(code: number): code is DedupResultCode {
  return CODES.has(code);
}

/** A completed request and its result. */
export interface DedupEntry {
  readonly id: Version;
  /**
   * A {@link DedupResultCode}, possibly combined with {@link SERIAL_FLAG}. Later releases may use
   * other values from 0 to 255.
   */
  readonly result: number;
  readonly version: Version;
}

/** Encodes a deduplication table. The requests must be in the order of their ids. */
export function encodeDedupTable(floor: Version, entries: readonly DedupEntry[] = []): Uint8Array {
  const builder = new DedupTableBuilder(floor);
  for (const request of entries) builder.add(request);
  return builder.finish();
}

/** Whether the size of these bytes fits a deduplication table. Their content is not checked. */
export function mayBeDedupTable(bytes: Uint8Array): boolean {
  return (
    bytes.length >= REQUESTS_OFFSET &&
    (bytes[REQUEST_COUNT_OFFSET] as number) <= MAX_DEDUP_ENTRIES &&
    bytes.length >= REQUESTS_OFFSET + (bytes[WRITER_COUNT_OFFSET] as number) * WRITER_BYTES
  );
}

/** Returns the table's floor: the highest request id that it has evicted. */
export function floorOf(dedupTable: Uint8Array): Version {
  return readVersion(dedupTable, 0);
}

/** Returns `dedupTable` with the encoded writer tables inserted. It must not have any yet. */
export function withWriterTables(dedupTable: Uint8Array, writerTables: Uint8Array): Uint8Array {
  if (writerTables.length === 0) return dedupTable;
  const offset = dedupTable.length - (dedupTable[WRITER_COUNT_OFFSET] as number) * WRITER_BYTES;
  return Buffer.concat([dedupTable.subarray(0, offset), writerTables, dedupTable.subarray(offset)]);
}

type MutableVersion = Record<keyof Version, number>;

/**
 * Iterates over the requests of a table. On bytes that are not a table it yields meaningless
 * requests, but it always ends.
 */
export class DedupTableReader implements DedupEntry {
  /** The current request. The next call of {@link next} overwrites it. */
  readonly id: MutableVersion = { ...ZERO_VERSION };
  readonly version: MutableVersion = { ...ZERO_VERSION };
  result = 0;
  /** How many requests follow the current one. */
  remaining: number;
  #offset = REQUESTS_OFFSET;
  readonly #writersOffset: number;
  /**
   * The current writer indexes of `id` and `version`, cached because they seldom change between
   * requests.
   */
  #idWriter = -1;
  #versionWriter = -1;

  constructor(private readonly dedupTable: Uint8Array) {
    this.remaining = dedupTable[REQUEST_COUNT_OFFSET] as number;
    this.#writersOffset =
      dedupTable.length - (dedupTable[WRITER_COUNT_OFFSET] as number) * WRITER_BYTES;
    this.id.wallMs = readWallMs(dedupTable, 0);
  }

  /** Advances to the next request. Returns false at the end, or if the bytes are truncated. */
  next(): boolean {
    if (this.remaining === 0) return false;
    this.remaining -= 1;
    const { id, version } = this;
    id.wallMs += this.#readSigned();
    id.logical = this.#readVarint();
    this.#idWriter = this.#readWriter(id, this.#idWriter);
    this.result = this.dedupTable[this.#offset++] as number;
    version.wallMs = id.wallMs + this.#readSigned();
    version.logical = this.#readVarint();
    this.#versionWriter = this.#readWriter(version, this.#versionWriter);
    return this.#offset <= this.#writersOffset;
  }

  /**
   * The tables of evicted requests (writer-tables.ts), which lie between the requests and the
   * writer ids. Reading them skips the remaining requests.
   */
  get encodedWriterTables(): Uint8Array {
    while (this.next());
    return this.dedupTable.subarray(this.#offset, this.#writersOffset);
  }

  /**
   * Reads a writer index and returns it. Copies that writer's id into `version`, unless the index
   * is `previousIndex`, in which case `version` has it already.
   */
  #readWriter(version: MutableVersion, previousIndex: number): number {
    const index = this.dedupTable[this.#offset++] as number;
    if (index === previousIndex) return index;
    const offset = this.#writersOffset + index * WRITER_BYTES;
    version.writerHi = readU32(this.dedupTable, offset);
    version.writerLo = readU32(this.dedupTable, offset + 4);
    return index;
  }

  #readSigned(): number {
    const number = this.#readVarint();
    // `&` keeps the lowest bit of any integer, and is much faster than `%` on a double.
    return (number & 1) === 0 ? number / 2 : -(number + 1) / 2;
  }

  #readVarint(): number {
    const { dedupTable } = this;
    let byte = dedupTable[this.#offset++] ?? 0;
    let number = byte & 0x7f;
    for (let unit = 0x80; byte >= 0x80 && unit < MAX_VARINT; unit *= 0x80) {
      byte = dedupTable[this.#offset++] ?? 0;
      number += (byte & 0x7f) * unit;
    }
    return number;
  }
}

/**
 * Scratch buffers for the requests and the writers, shared by all {@link DedupTableBuilder}
 * instances.
 */
const REQUEST_BUFFER = new Uint8Array(MAX_DEDUP_ENTRIES * MAX_REQUEST_BYTES);
/** Each request names up to two writers, and each writer id takes two words. */
const WRITER_WORDS = new Uint32Array(4 * MAX_DEDUP_ENTRIES);

/** Builds a table. Only one builder may be in use at a time, because they share buffers. */
export class DedupTableBuilder {
  #offset = 0;
  #requestCount = 0;
  #writerCount = 0;
  /** The wall time of the previous id. Each id is stored as the difference from it. */
  #previousWallMs: number;

  constructor(private readonly floor: Version) {
    this.#previousWallMs = floor.wallMs;
  }

  /** Requests must be added in the order of their ids. */
  add({ id, result, version }: DedupEntry): void {
    this.#requestCount += 1;
    this.#addSigned(id.wallMs - this.#previousWallMs);
    this.#previousWallMs = id.wallMs;
    this.#addVarint(id.logical);
    this.#addWriter(id);
    REQUEST_BUFFER[this.#offset++] = result;
    this.#addSigned(version.wallMs - id.wallMs);
    this.#addVarint(version.logical);
    this.#addWriter(version);
  }

  finish(): Uint8Array {
    // Writes beyond the end of the buffers are ignored without an error. A request would be
    // missing from the table, and its retry could take effect twice.
    invariant(
      this.#requestCount <= MAX_DEDUP_ENTRIES && this.#offset <= REQUEST_BUFFER.length,
      'a deduplication table got more requests than it has room for',
    );
    const writersOffset = REQUESTS_OFFSET + this.#offset;
    const dedupTable = Buffer.allocUnsafe(writersOffset + this.#writerCount * WRITER_BYTES);
    writeVersion(this.floor, dedupTable, 0);
    dedupTable[REQUEST_COUNT_OFFSET] = this.#requestCount;
    dedupTable[WRITER_COUNT_OFFSET] = this.#writerCount;
    dedupTable.set(REQUEST_BUFFER.subarray(0, this.#offset), REQUESTS_OFFSET);
    for (let word = 0; word < 2 * this.#writerCount; word++)
      writeU32(dedupTable, writersOffset + 4 * word, WRITER_WORDS[word] as number);
    return dedupTable;
  }

  /**
   * Appends the index of the version's writer, and first adds the writer to the list if it is new.
   */
  #addWriter({ writerHi, writerLo }: Version): void {
    let index = 0;
    for (; index < this.#writerCount; index++) {
      if (WRITER_WORDS[2 * index] === writerHi && WRITER_WORDS[2 * index + 1] === writerLo) break;
    }
    if (index === this.#writerCount) {
      this.#writerCount += 1;
      WRITER_WORDS[2 * index] = writerHi;
      WRITER_WORDS[2 * index + 1] = writerLo;
    }
    REQUEST_BUFFER[this.#offset++] = index;
  }

  #addSigned(number: number): void {
    this.#addVarint(number < 0 ? -2 * number - 1 : 2 * number);
  }

  #addVarint(number: number): void {
    let rest = number;
    for (; rest >= 0x80; rest = Math.floor(rest / 0x80)) {
      REQUEST_BUFFER[this.#offset++] = (rest & 0x7f) | 0x80;
    }
    REQUEST_BUFFER[this.#offset++] = rest;
  }
}
