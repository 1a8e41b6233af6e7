/**
 * The version of a record: a hybrid logical clock timestamp (Kulkarni et al. 2014) and a writer ID.
 *
 * Versions are totally ordered by `wallMs`, then `logical`, then writer ID. The writer ID is 8
 * random bytes, stored as two unsigned 32-bit integers because it does not fit in a JavaScript
 * number and BigInt is too slow for the hot path.
 */
export interface Version {
  /** The wall-clock time in Unix milliseconds (48 bits). */
  readonly wallMs: number;
  /** A counter from 0 to 65,535 that orders one clock's timestamps within a millisecond. */
  readonly logical: number;
  readonly writerHi: number;
  readonly writerLo: number;
}

export const VERSION_BYTES = 16;
export const MAX_WALL_MS = 2 ** 48 - 1;
export const MAX_LOGICAL = 0xffff;

/** Below every version that a clock can issue. Stands for "never written" in comparisons. */
export const ZERO_VERSION: Version = { wallMs: 0, logical: 0, writerHi: 0, writerLo: 0 };

/**
 * Returns a negative number if `a` is older than `b`, a positive one if it is newer, or 0 if they
 * are equal.
 */
export function compareVersions(a: Version, b: Version): number {
  return (
    a.wallMs - b.wallMs ||
    a.logical - b.logical ||
    a.writerHi - b.writerHi ||
    a.writerLo - b.writerLo
  );
}

export function higherVersion(a: Version, b: Version): Version {
  return compareVersions(a, b) >= 0 ? a : b;
}

/**
 * Returns the lowest version above this one. A record with that version cannot hide any later
 * write.
 */
export function successorOf(version: Version): Version {
  const bytes = encodeVersion(version);
  // Add 1 to the 16 bytes as one big-endian integer: trailing 0xff bytes carry over and become 0.
  const offset = bytes.findLastIndex((byte) => byte < 0xff);
  bytes[offset] = (bytes[offset] as number) + 1;
  return readVersion(bytes.fill(0, offset + 1), 0);
}

/** Subtracts `steps` from a version, treating its 16 bytes as one big-endian integer. */
export function versionBelow(version: Version, steps: number): Version {
  const bytes = encodeVersion(version);
  for (let offset = VERSION_BYTES - 1, borrow = steps; borrow > 0 && offset >= 0; offset--) {
    const rest = (bytes[offset] as number) - borrow;
    bytes[offset] = rest & 0xff;
    // If `rest` is negative, this is how many times 256 must be borrowed from the next byte.
    borrow = -(rest >> 8);
  }
  return readVersion(bytes, 0);
}

/** Writes 16 bytes, big-endian, so that the bytes sort as the versions do. */
export function writeVersion(version: Version, out: Uint8Array, offset: number): void {
  const wallHi = Math.floor(version.wallMs / 0x1_0000_0000);
  writeU16(out, offset, wallHi);
  writeU32(out, offset + 2, version.wallMs >>> 0);
  writeU16(out, offset + 6, version.logical);
  writeU32(out, offset + 8, version.writerHi);
  writeU32(out, offset + 12, version.writerLo);
}

/** Reads what {@link writeVersion} wrote. The caller has checked that there are 16 bytes. */
export function readVersion(bytes: Uint8Array, offset: number): Version {
  return {
    wallMs: readU16(bytes, offset) * 0x1_0000_0000 + readU32(bytes, offset + 2),
    logical: readU16(bytes, offset + 6),
    writerHi: readU32(bytes, offset + 8),
    writerLo: readU32(bytes, offset + 12),
  };
}

export function encodeVersion(version: Version): Uint8Array {
  const bytes = new Uint8Array(VERSION_BYTES);
  writeVersion(version, bytes, 0);
  return bytes;
}

/** The wall time of an encoded version, without decoding the rest. */
export function readWallMs(bytes: Uint8Array, offset: number): number {
  return readU16(bytes, offset) * 0x1_0000_0000 + readU32(bytes, offset + 2);
}

/**
 * Compares `length` bytes as unsigned big-endian numbers. The caller checks that both arrays are
 * long enough.
 */
export function compareBytesAt(
  a: Uint8Array,
  aOffset: number,
  b: Uint8Array,
  bOffset: number,
  length: number,
): number {
  for (let i = 0; i < length; i++) {
    const difference = (a[aOffset + i] as number) - (b[bOffset + i] as number);
    if (difference !== 0) return difference;
  }
  return 0;
}

/**
 * Formats a version for display and user input, as a 34-character `wall-logical-writer` string in
 * hexadecimal. The strings sort in version order.
 */
export function formatVersion(version: Version): string {
  const bytes = Buffer.allocUnsafe(VERSION_BYTES);
  writeVersion(version, bytes, 0);
  const hex = bytes.toString('hex');
  return `${hex.slice(0, 12)}-${hex.slice(12, 16)}-${hex.slice(16)}`;
}

/** Parses the output of {@link formatVersion}. Returns undefined if the string is invalid. */
export function parseVersion(text: string): Version | undefined {
  const match = /^([0-9a-f]{12})-([0-9a-f]{4})-([0-9a-f]{8})([0-9a-f]{8})$/.exec(text);
  if (match === null) return undefined;
  const [, wall = '', logical = '', hi = '', lo = ''] = match;
  return {
    wallMs: Number.parseInt(wall, 16),
    logical: Number.parseInt(logical, 16),
    writerHi: Number.parseInt(hi, 16),
    writerLo: Number.parseInt(lo, 16),
  };
}

export function readU16(bytes: Uint8Array, offset: number): number {
  return ((bytes[offset] as number) << 8) | (bytes[offset + 1] as number);
}

export function readU32(bytes: Uint8Array, offset: number): number {
  return readI32(bytes, offset) >>> 0;
}

/**
 * As {@link readU32}, but signed. Use it for XOR and equality: V8 allocates memory for unsigned
 * numbers above 2^31.
 */
export function readI32(bytes: Uint8Array, offset: number): number {
  return (
    ((bytes[offset] as number) << 24) |
    ((bytes[offset + 1] as number) << 16) |
    ((bytes[offset + 2] as number) << 8) |
    (bytes[offset + 3] as number)
  );
}

export function writeU16(out: Uint8Array, offset: number, value: number): void {
  out[offset] = value >>> 8;
  out[offset + 1] = value;
}

export function writeU32(out: Uint8Array, offset: number, value: number): void {
  out[offset] = value >>> 24;
  out[offset + 1] = value >>> 16;
  out[offset + 2] = value >>> 8;
  out[offset + 3] = value;
}

/** Whether one process or connection has issued both versions. */
export function haveSameWriter(a: Version, b: Version): boolean {
  return a.writerHi === b.writerHi && a.writerLo === b.writerLo;
}
