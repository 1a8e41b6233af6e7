// An incarnation is an id that a node changes whenever it may have lost writes that it
// acknowledged, for example with its disk. Coordinators use it to discard responses from before the
// loss, which must not count toward a quorum.

import { compareBytesAt } from '../records/version.js';

/**
 * An incarnation is 6 bytes of wall time in milliseconds, followed by 2 random bytes. Later
 * incarnations are greater in byte order.
 */
export const INCARNATION_BYTES = 8;
const WALL_BYTES = 6;

/** The number of random bytes that {@link nextIncarnation} needs. */
export const INCARNATION_NONCE_BYTES = INCARNATION_BYTES - WALL_BYTES;

/** Negative if `a` is the earlier incarnation, positive if it is the later one. */
export function compareIncarnations(a: Uint8Array, b: Uint8Array): number {
  return compareBytesAt(a, 0, b, 0, INCARNATION_BYTES);
}

/**
 * Creates an incarnation that starts at `wallMs`, or just after `earlier` if the clock has gone
 * backwards.
 */
export function nextIncarnation(
  earlier: Uint8Array | undefined,
  wallMs: number,
  nonce: Uint8Array,
): Uint8Array {
  const earlierMs = earlier === undefined ? 0 : Buffer.from(earlier).readUIntBE(0, WALL_BYTES);
  const incarnation = Buffer.alloc(INCARNATION_BYTES);
  incarnation.writeUIntBE(Math.max(wallMs, earlierMs + 1), 0, WALL_BYTES);
  incarnation.set(nonce, WALL_BYTES);
  return incarnation;
}
