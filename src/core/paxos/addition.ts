// Encodings for atomic counter additions: the counter's stored value, and the resulting sum as it
// is kept in the key's deduplication table, which gives a retried request its original result.

import { toLatin1 } from '../bytes.js';
import type { Version } from '../records/version.js';

const UINT32_RANGE = 0x1_0000_0000;

/** Encodes a counter's value as decimal digits. */
export function encodeCount(count: number): Uint8Array {
  return Buffer.from(String(count), 'latin1');
}

/**
 * Returns undefined if the value is not a counter, or is too large for an exact JavaScript number.
 */
export function decodeCount(value: Uint8Array): number | undefined {
  const text = toLatin1(value);
  const count = /^-?\d{1,16}$/.test(text) ? Number(text) : Number.NaN;
  return Number.isSafeInteger(count) ? count : undefined;
}

/**
 * Packs an addition's sum into a version, so that a retry gets the same sum. A version is a
 * timestamp plus an 8-byte writer id, and is the only result that a deduplication table entry can
 * hold. An addition does not need the writer id, so the sum replaces it, as a signed 64-bit
 * integer.
 */
export function withSum({ wallMs, logical }: Version, sum: number): Version {
  return { wallMs, logical, writerHi: Math.floor(sum / UINT32_RANGE) >>> 0, writerLo: sum >>> 0 };
}

/** Extracts the sum that {@link withSum} packed into a version. */
export function unpackSum({ writerHi, writerLo }: Version): number {
  // `| 0` reads the upper half as signed, which restores a negative sum.
  return (writerHi | 0) * UINT32_RANGE + writerLo;
}

/**
 * Returns the version that users see for an addition, with zeros in place of the packed sum. It is
 * at most the addition's real version, and above the key's earlier versions.
 */
export function withoutSum({ wallMs, logical }: Version): Version {
  return { wallMs, logical, writerHi: 0, writerLo: 0 };
}
