import { encodeVersion, readVersion } from '../../../src/core/records/version.js';
import type { Store } from '../../../src/io/ports/store.js';
import { ALL_PROMISES } from '../../../src/replica/store/layout.js';
import { bytes, START_WALL_MS } from './fixtures.js';

export const KEYS = Array.from({ length: 4 }, (_, i) => bytes(`key ${i}`));

/** Builds the ballot with the time `atMs` after the start of the virtual wall clock. */
export const ballotAt = (atMs: number): Uint8Array =>
  encodeVersion({ wallMs: START_WALL_MS + atMs, logical: 0, writerHi: 1, writerLo: 1 });

/** The inverse of {@link ballotAt}. Returns 0 if there is no ballot. */
export const timeOfBallot = (ballot: Uint8Array | undefined): number =>
  ballot === undefined || ballot.length === 0 ? 0 : readVersion(ballot, 0).wallMs - START_WALL_MS;

/** Returns the store keys of the promise entries on disk. */
export async function entriesIn(store: Store): Promise<readonly Uint8Array[]> {
  const cursor = store.cursor(ALL_PROMISES);
  const entries = await cursor.next(10_000);
  await cursor.close();
  return entries.map(([key]) => key);
}
