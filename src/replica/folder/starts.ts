// Records a node's recent starts, so that it can detect commits that it lost between runs. Each
// batch written to disk gets the next *commit counter*, and other nodes remember the last counter
// that they saw. At each start, the counter jumps far ahead. A remembered counter that falls into
// such a gap reveals a lost commit.
//
// For example, a node reaches commit 120, but is restored from a copy made at commit 100. It starts
// with `found` = 100, and jumps to about 17 million. A peer that remembers 120 then proves the
// loss.

import type { NodeStartRecord } from '../../io/messages/peer-rpcs.js';
import type { Random } from '../../io/ports/random.js';

/**
 * The minimum jump. It exceeds the number of commits that could be lost unnoticed, and still leaves
 * room for millions of starts in the 48-bit counter.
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
 * Every start jumps, because the node cannot tell whether it has lost commits. The folder may be an
 * old copy, or the disk may have lost acknowledged writes, which looks like an ordinary crash.
 * Without the gap, new commits would reuse the numbers of the lost ones, and the loss would go
 * unnoticed. The gap's width is random, so that two processes that start from copies of one folder
 * also differ.
 */
export function createStart(found: number, random: Random): NodeStartRecord {
  const jitter = Buffer.from(random.bytes(JUMP_RANDOM_BYTES)).readUIntBE(0, JUMP_RANDOM_BYTES);
  return { found, commitCounter: found + MIN_COUNTER_JUMP + jitter };
}

/** Returns whether a commit that another node remembers was lost before one of these starts. */
export function lacksCommit(
  starts: readonly NodeStartRecord[],
  rememberedCounter: number,
): boolean {
  return starts.some(
    ({ found, commitCounter }) => found < rememberedCounter && rememberedCounter < commitCounter,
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
