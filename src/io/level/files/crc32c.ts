// CRC32C, the checksum in LevelDB's tables, write-ahead logs and manifests. The store uses it to
// verify those files itself, and to locate single-byte errors in them. A CRC is the remainder of
// dividing the data's bits by a fixed polynomial.

/** Castagnoli's polynomial with its bits reversed, as in iSCSI (RFC 3720) and LevelDB. */
const POLYNOMIAL = 0x82f63b78;

/**
 * Eight lookup tables of 256 entries, for processing eight bytes at a time (slicing-by-8). Table n
 * holds the remainder of each byte value when n zero bytes follow it.
 */
const TABLES = new Int32Array(8 * 256);
for (let offset = 0; offset < TABLES.length; offset++) {
  let remainder = offset < 256 ? offset : (TABLES[offset - 256] as number);
  for (let bit = 0; bit < 8; bit++)
    remainder = (remainder >>> 1) ^ (remainder & 1 ? POLYNOMIAL : 0);
  TABLES[offset] = remainder;
}

/**
 * Returns the remainder of the four bytes of `word`, lowest first, when `zeros` zero bytes follow
 * them.
 */
function computeRemainder(word: number, zeros: number): number {
  return (
    (TABLES[(zeros + 3) * 256 + (word & 0xff)] as number) ^
    (TABLES[(zeros + 2) * 256 + ((word >>> 8) & 0xff)] as number) ^
    (TABLES[(zeros + 1) * 256 + ((word >>> 16) & 0xff)] as number) ^
    (TABLES[zeros * 256 + (word >>> 24)] as number)
  );
}

/** Returns the unsigned CRC32C of `bytes` from `start` up to, but excluding, `end`. */
export function crc32c(bytes: Uint8Array, start = 0, end = bytes.length): number {
  const words = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  // The CRC starts with all 32 bits set, and is inverted at the end.
  let crc = -1;
  let i = start;
  // Take eight bytes at a time, as two little-endian words. Four bytes follow the first word.
  for (; i + 8 <= end; i += 8) {
    crc =
      computeRemainder(crc ^ words.getInt32(i, true), 4) ^
      computeRemainder(words.getInt32(i + 4, true), 0);
  }
  for (; i < end; i++) crc = (crc >>> 8) ^ (TABLES[(crc ^ (bytes[i] as number)) & 0xff] as number);
  return ~crc >>> 0;
}

/**
 * LevelDB stores a CRC masked (rotated, plus this constant), because the data may itself contain
 * CRCs.
 */
const MASK_DELTA = 0xa282ead8;

export function maskCrc(crc: number): number {
  return (((crc >>> 15) | (crc << 17)) + MASK_DELTA) >>> 0;
}

function unmaskCrc(masked: number): number {
  const rotated = (masked - MASK_DELTA) >>> 0;
  return (rotated >>> 17) | (rotated << 15);
}

/**
 * Finds every single-byte error that would explain why `data` does not match the `stored` (masked)
 * CRC. Returns the offset of each such byte, and a mask of its wrong bits. The four bytes of the
 * CRC have the offsets just after the data.
 *
 * Wider damage can look like a single-byte error by chance: in 4 KiB, once in 4,000 times. In up to
 * 256 MiB, two wrong bits never look like one.
 */
export function findSingleByteErrors(
  data: Uint8Array,
  stored: number,
): [at: number, bits: number][] {
  const found: [number, number][] = [];
  const crc = crc32c(data);
  // The wrong byte may be in the stored CRC itself. The two CRCs then differ only in byte `i`.
  const difference = maskCrc(crc) ^ stored;
  for (let i = 0; i < 4; i++) {
    const areOtherBytesEqual = (difference & ~(0xff << (8 * i))) === 0;
    if (areOtherBytesEqual) found.push([data.length + i, difference >>> (8 * i)]);
  }
  // A CRC is linear. The XOR of the actual and the stored CRC is therefore the remainder of the
  // error alone: the wrong bits, followed by zero bytes up to the end of the data.
  let remainder = crc ^ unmaskCrc(stored);
  for (let offset = data.length - 1; offset >= 0 && remainder !== 0; offset--) {
    // Run the CRC backward by one byte. A negative remainder has its top bit set, which shows that
    // the forward step applied the polynomial.
    for (let bit = 0; bit < 8; bit++)
      remainder = remainder < 0 ? ((remainder ^ POLYNOMIAL) << 1) | 1 : remainder << 1;
    // If only one byte is left, flipping its bits at `offset` explains the mismatch.
    if (remainder >>> 8 === 0) found.push([offset, remainder]);
  }
  return found;
}
