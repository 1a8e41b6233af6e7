// Parses the table listing, which is the text of LevelDB's property `leveldb.sstables`. The store
// uses it to measure its size, and to choose the key ranges to compact.

import { compareKeys } from '../../../core/scans/key-range.js';

/**
 * The amount of data in one step of a manual compaction. LevelDB runs no other compaction
 * meanwhile, and writers stall once a dozen new tables have accumulated, so steps are small.
 */
const COMPACTION_STEP_BYTES = 32 * 1024 * 1024;

/** The bounds of a range that covers the whole store. */
export const FIRST_KEY = Uint8Array.of(0);
export const LAST_KEY = new Uint8Array(16).fill(0xff);

/**
 * A table in the listing. LevelDB escapes keys ambiguously, so `first` and `last` may be inexact.
 */
export interface LevelTable {
  readonly level: number;
  readonly number: number;
  readonly bytes: number;
  readonly first: Uint8Array;
  readonly last: Uint8Array;
}

/**
 * Matches `--- level N ---`, or ` NUMBER:BYTES['FIRST' @ SEQUENCE : TYPE .. 'LAST' @ SEQUENCE :
 * TYPE]`.
 */
const LISTING_LINE =
  /^(?:--- level (\d)| (\d+):(\d+)\['(.*?)' @ \d+ : \d \.\. '(.*)' @ \d+ : \d\]$)/gm;
const TABLE_SIZE = /^ (\d+):(\d+)\[/gm;
const ESCAPED_BYTE = /\\x([0-9a-f]{2})/g;

/** Returns the tables in the listing, level by level. */
export function parseTables(listing: string): LevelTable[] {
  const tables: LevelTable[] = [];
  let level = 0;
  for (const [, heading, number, bytes, first = '', last = ''] of listing.matchAll(LISTING_LINE)) {
    if (heading !== undefined) level = Number(heading);
    else {
      const range = { first: unescapeKey(first), last: unescapeKey(last) };
      tables.push({ level, number: Number(number), bytes: Number(bytes), ...range });
    }
  }
  return tables;
}

/**
 * Returns the size in bytes of each table, by file number. Much cheaper than {@link parseTables}.
 */
export function parseTableSizes(listing: string): Map<number, number> {
  return new Map(
    Array.from(listing.matchAll(TABLE_SIZE), (found) => [Number(found[1]), Number(found[2])]),
  );
}

/**
 * Returns the key above `from` at which a compaction step should end: the first key of the table
 * that follows `COMPACTION_STEP_BYTES` of tables. Returns undefined for the last step.
 */
export function findCompactionStepEnd(listing: string, from: Uint8Array): Uint8Array | undefined {
  const following = parseTables(listing)
    .filter(({ first }) => compareKeys(first, from) > 0)
    .sort((a, b) => compareKeys(a.first, b.first));
  let sum = 0;
  return following.find(({ bytes }) => {
    const isFull = sum >= COMPACTION_STEP_BYTES;
    sum += bytes;
    return isFull;
  })?.first;
}

/**
 * Returns the total size of the tables in level 1 and deeper, which have few overwritten entries.
 */
export function sumCompactedBytes(listing: string): number {
  const sizesFromLevel1 = parseTableSizes(listing.slice(listing.indexOf('\n--- level 1 ---')));
  return [...sizesFromLevel1.values()].reduce((sum, bytes) => sum + bytes, 0);
}

function unescapeKey(escaped: string): Uint8Array {
  const text = escaped.replace(ESCAPED_BYTE, (_, hex: string) =>
    String.fromCharCode(parseInt(hex, 16)),
  );
  return Buffer.from(text, 'latin1');
}
