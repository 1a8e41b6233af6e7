// Records a node's recent starts, so that it can detect commits that it lost between runs. Each
// batch written to disk gets the next *commit counter*, and other nodes remember the last counter
// that they saw. At each start, the counter jumps far ahead. A remembered counter that falls into
// such a gap reveals a lost commit.

import type { NodeStartRecord } from '../../io/messages/peer-rpcs.js';
import type { Random } from '../../io/ports/random.js';

/**
 * The minimum jump: more commits than can be lost unnoticed, yet 48 bits allow millions of starts.
 */
const MIN_COUNTER_JUMP = 2 ** 24;
/** The size of the random number that is added to the jump. */
const JUMP_RANDOM_BYTES = 3;
/**
 * The maximum number of recorded starts. A peer that was away for more starts than this cannot
 * reveal commits that were lost before them.
 */
const MAX_STARTS = 64;

/**
 * Creates the entry for a new start, whose counter is far above `found`, the last one in the
 * folder.
 *
 * The folder may be an old copy, or the disk may have lost commits that it had acknowledged. A torn
 * log looks the same in both cases. Without the gap, new commits would reuse the numbers of the
 * lost ones, and the loss would go unnoticed. The gap's width is random, so that two processes that
 * start from copies of one folder also differ.
 */
export function createStart(found: number, random: Random): NodeStartRecord {
  const jitter = Buffer.from(random.bytes(JUMP_RANDOM_BYTES)).readUIntBE(0, JUMP_RANDOM_BYTES);
  return { found, commitCounter: found + MIN_COUNTER_JUMP + jitter };
}

/** Returns whether a commit that another node remembers was lost before one of these starts. */
export function lacksCommit(starts: readonly NodeStartRecord[], remembered: number): boolean {
  return starts.some(
    ({ found, commitCounter }) => found < remembered && remembered < commitCounter,
  );
}

export function encodeStarts(starts: readonly NodeStartRecord[]): Uint8Array {
  const pairs = starts.slice(-MAX_STARTS).map((start) => [start.found, start.commitCounter]);
  return Buffer.from(JSON.stringify(pairs), 'utf8');
}

export function decodeStarts(encoded: Uint8Array | undefined): readonly NodeStartRecord[] {
  if (encoded === undefined) return [];
  const pairs = JSON.parse(Buffer.from(encoded).toString('utf8')) as [number, number][];
  return pairs.map(([found, commitCounter]) => ({ found, commitCounter }));
}
