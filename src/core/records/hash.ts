// The two hash functions of the storage format, with the constants of the xxHash specification:
// xxHash32 assigns keys to partitions, and xxHash64 computes the digests (checksums) of records.

import { digest64, init64, mem, update64, xxh64 } from '../generated/xxhash.js';
import { readI32, writeU32 } from './version.js';

const PRIME_1 = 0x9e3779b1;
const PRIME_2 = 0x85ebca77;
const PRIME_3 = 0xc2b2ae3d;
const PRIME_4 = 0x27d4eb2f;
const PRIME_5 = 0x165667b1;

/**
 * xxHash32 of `bytes`, as an unsigned 32-bit number. It decides which partition a key belongs to.
 * The hash must never change, or existing data folders could not be read.
 *
 * Keys are short, so this function is written in JavaScript: passing a key to WebAssembly takes
 * longer than hashing it here.
 */
export function hash32(bytes: Uint8Array, seed = 0): number {
  return hash32Between(bytes, 0, bytes.length, seed);
}

/**
 * Returns the {@link hash32} of `bytes.subarray(start, end)`. Creating that view would take longer
 * than hashing it.
 */
export function hash32Between(bytes: Uint8Array, start: number, end: number, seed = 0): number {
  const length = end - start;
  let offset = end - (length % 16);
  let hash = (hashStripes(bytes, start, end, seed) + length) | 0;
  for (; offset <= end - 4; offset += 4) hash = mixWord(hash, readWord(bytes, offset));
  for (; offset < end; offset++) {
    hash = Math.imul(
      rotateLeft((hash + Math.imul(bytes[offset] as number, PRIME_5)) | 0, 11),
      PRIME_1,
    );
  }
  return avalanche(hash) >>> 0;
}

/**
 * Searches for a four-byte suffix that puts a key in a given partition. Returns the lowest number
 * that, stored big-endian in the last four of `bytes`, makes `topByte` the top byte of their {@link
 * hash32}. The bytes before the suffix must be a multiple of 16, and are hashed only once.
 */
export function findSuffix(bytes: Uint8Array, topByte: number): number {
  const start = (hashStripes(bytes, 0, bytes.length, 0) + bytes.length) | 0;
  for (let n = 0; ; n++) {
    // Reverse the bytes of `n`: it is stored big-endian, but the hash reads little-endian words.
    const word = (n << 24) | ((n & 0xff00) << 8) | ((n >>> 8) & 0xff00) | (n >>> 24);
    if (avalanche(mixWord(start, word)) >>> 24 === topByte) return n;
  }
}

function mixWord(hash: number, word: number): number {
  return Math.imul(rotateLeft((hash + Math.imul(word, PRIME_3)) | 0, 17), PRIME_4);
}

function avalanche(hash: number): number {
  const first = Math.imul(hash ^ (hash >>> 15), PRIME_2);
  const second = Math.imul(first ^ (first >>> 13), PRIME_3);
  return second ^ (second >>> 16);
}

/** Consumes all complete stripes of 16 bytes. */
function hashStripes(bytes: Uint8Array, start: number, end: number, seed: number): number {
  if (end - start < 16) return (seed + PRIME_5) | 0;
  let a = (seed + PRIME_1 + PRIME_2) | 0;
  let b = (seed + PRIME_2) | 0;
  let c = seed | 0;
  let d = (seed - PRIME_1) | 0;
  for (let offset = start; offset <= end - 16; offset += 16) {
    a = mixLane(a, bytes, offset);
    b = mixLane(b, bytes, offset + 4);
    c = mixLane(c, bytes, offset + 8);
    d = mixLane(d, bytes, offset + 12);
  }
  return (rotateLeft(a, 1) + rotateLeft(b, 7) + rotateLeft(c, 12) + rotateLeft(d, 18)) | 0;
}

function mixLane(lane: number, bytes: Uint8Array, offset: number): number {
  return Math.imul(
    rotateLeft((lane + Math.imul(readWord(bytes, offset), PRIME_2)) | 0, 13),
    PRIME_1,
  );
}

function rotateLeft(value: number, bits: number): number {
  return (value << bits) | (value >>> (32 - bits));
}

/** Reads a little-endian 32-bit word. */
function readWord(bytes: Uint8Array, offset: number): number {
  return (
    (bytes[offset] as number) |
    ((bytes[offset + 1] as number) << 8) |
    ((bytes[offset + 2] as number) << 16) |
    ((bytes[offset + 3] as number) << 24)
  );
}

/**
 * The memory of the WebAssembly module, 64 KiB. Bytes are copied here to be hashed.
 *
 * The memory must never grow. Growing detaches its buffer, and at the first detached buffer V8
 * discards all optimized code that uses a typed array. The process then runs at a fraction of its
 * speed for seconds.
 */
const memory = new Uint8Array(mem.buffer);
/**
 * Inputs that do not fit in memory are hashed in chunks of this size. The hash state is stored
 * after the chunk.
 */
const CHUNK_BYTES = 32 * 1024;
const STATE_OFFSET = CHUNK_BYTES;
const STATE_BYTES = 88;

/** Holds the latest 64-bit hash. `halves` views it as two 32-bit integers. */
const word = new BigUint64Array(1);
const halves = new Int32Array(word.buffer);
/** The index of the upper half in `halves`, which depends on the byte order of this machine. */
const UPPER = new Uint8Array(new Uint16Array([1]).buffer)[0] === 1 ? 1 : 0;

/**
 * Writes the xxHash64 of all bytes from `from` on into `halves`. The BigInt that WebAssembly
 * returns is used nowhere else.
 */
function hash64(bytes: Uint8Array, from: number, seed: number): void {
  const { length } = bytes;
  if (length > memory.length) return hash64InChunks(bytes, from, seed);
  memory.set(bytes);
  word[0] = xxh64(from, length - from, BigInt(seed));
}

function hash64InChunks(bytes: Uint8Array, from: number, seed: number): void {
  memory.fill(0, STATE_OFFSET, STATE_OFFSET + STATE_BYTES);
  init64(STATE_OFFSET, BigInt(seed));
  for (let offset = from; offset < bytes.length; offset += CHUNK_BYTES) {
    const chunk = bytes.subarray(offset, offset + CHUNK_BYTES);
    memory.set(chunk);
    update64(STATE_OFFSET, 0, chunk.length);
  }
  word[0] = digest64(STATE_OFFSET);
}

/**
 * Hashes `bytes` from index `from` on with xxHash64, and writes the 8 big-endian bytes to `out` at
 * `offset`. `out` may be `bytes` itself. Like {@link hash32}, this must never change.
 */
export function writeHash64(
  bytes: Uint8Array,
  from: number,
  seed: number,
  out: Uint8Array,
  offset: number,
): void {
  hash64(bytes, from, seed);
  writeU32(out, offset, halves[UPPER] as number);
  writeU32(out, offset + 4, halves[1 - UPPER] as number);
}

/** Whether the 8 bytes at `offset` in `expected` are what {@link writeHash64} would write. */
export function matchesHash64(
  bytes: Uint8Array,
  from: number,
  seed: number,
  expected: Uint8Array,
  offset: number,
): boolean {
  hash64(bytes, from, seed);
  return (
    halves[UPPER] === readI32(expected, offset) &&
    halves[1 - UPPER] === readI32(expected, offset + 4)
  );
}
