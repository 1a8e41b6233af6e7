import type { Start } from '../../io/messages/peer-rpcs.js';
import type { Random } from '../../io/ports/random.js';

/** More commits than can be lost unnoticed, and few enough for millions of starts in 48 bits. */
const LEAP = 2 ** 24;
const LEAP_BYTES = 3;
/**
 * The most starts that are remembered. A peer that was away for more starts than this cannot
 * reveal commits that were lost before them.
 */
const MOST_STARTS = 64;

/**
 * The commit counter continues from far above the last one in the folder.
 *
 * The folder may be an old copy, or the disk may have lost commits that it had acknowledged: a
 * torn log looks the same in both cases. Without the gap, new commits would get the numbers of
 * the lost ones, and nobody would notice. With it, the lost numbers are never used again. If
 * another node remembers one of them, this one knows that it has lost data. The width of the gap
 * is random, so that two processes that start from copies of one folder differ, too.
 */
export function beginAfter(found: number, random: Random): Start {
  const chance = Buffer.from(random.bytes(LEAP_BYTES)).readUIntBE(0, LEAP_BYTES);
  return { found, commitCounter: found + LEAP + chance };
}

/** Whether a commit that another node remembers was lost before one of these starts. */
export function lacksCommit(starts: readonly Start[], remembered: number): boolean {
  return starts.some(
    ({ found, commitCounter }) => found < remembered && remembered < commitCounter,
  );
}

export function encodeStarts(starts: readonly Start[]): Uint8Array {
  const pairs = starts.slice(-MOST_STARTS).map((start) => [start.found, start.commitCounter]);
  return Buffer.from(JSON.stringify(pairs), 'utf8');
}

export function decodeStarts(encoded: Uint8Array | undefined): readonly Start[] {
  if (encoded === undefined) return [];
  const pairs = JSON.parse(Buffer.from(encoded).toString('utf8')) as [number, number][];
  return pairs.map(([found, commitCounter]) => ({ found, commitCounter }));
}
