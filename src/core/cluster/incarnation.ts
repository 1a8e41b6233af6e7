import { compareBytesAt } from '../records/version.js';

/**
 * An incarnation is an id of a node and its data folder: 6 bytes of wall time in ms and 2 random
 * bytes. A later one is greater, byte by byte. A node takes a new incarnation when it has
 * forgotten something that it may have acknowledged.
 */
export const INCARNATION_BYTES = 8;
const WALL_BYTES = 6;

/** How many random bytes {@link incarnationAfter} needs. */
export const INCARNATION_CHANCE_BYTES = INCARNATION_BYTES - WALL_BYTES;

/** Negative if `a` is the earlier incarnation, positive if it is the later one. */
export function compareIncarnations(a: Uint8Array, b: Uint8Array): number {
  return compareBytesAt(a, 0, b, 0, INCARNATION_BYTES);
}

/** An incarnation that begins at `wallMs`, or just after `earlier` if the clock has gone back. */
export function incarnationAfter(
  earlier: Uint8Array | undefined,
  wallMs: number,
  nonce: Uint8Array,
): Uint8Array {
  const beganMs = earlier === undefined ? 0 : Buffer.from(earlier).readUIntBE(0, WALL_BYTES);
  const incarnation = Buffer.alloc(INCARNATION_BYTES);
  incarnation.writeUIntBE(Math.max(wallMs, beganMs + 1), 0, WALL_BYTES);
  incarnation.set(nonce, WALL_BYTES);
  return incarnation;
}
