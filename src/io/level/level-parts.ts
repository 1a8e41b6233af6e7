// Parses the table listing, which is the text of LevelDB's property `leveldb.sstables`. The store
// uses it to measure its size, and to choose the key ranges to compact.

import { compareKeys } from '../../core/scans/key-range.js';

/**
 * The amount of data in one step of a manual compaction. LevelDB runs no other compaction
 * meanwhile, and writers stall once a dozen new tables have accumulated, so steps are small.
 */
const PART_BYTES = 32 * 1024 * 1024;

/** The bounds of a range that covers the whole store. */
export const FIRST_KEY = Uint8Array.of(0);
export const LAST_KEY = new Uint8Array(16).fill(0xff);

/**
 * A table in the listing. LevelDB escapes keys ambiguously, so `first` and `last` may be inexact.
 */
export interface Table {
  readonly level: number;
  readonly number: number;
  readonly bytes: number;
  readonly first: Uint8Array;
  readonly last: Uint8Array;
}

/** Matches `--- level N ---`, or ` NUMBER:BYTES['FIRST' @ SEQUENCE : TYPE .. 'LAST' @ SEQUENCE : TYPE]`. */
const LINE = /^(?:--- level (\d)| (\d+):(\d+)\['(.*?)' @ \d+ : \d \.\. '(.*)' @ \d+ : \d\]$)/gm;
const SIZE = /^ (\d+):(\d+)\[/gm;
const ESCAPED = /\\x([0-9a-f]{2})/g;

/** Returns the tables in the listing, level by level. */
export function tablesIn(listing: string): Table[] {
  const tables: Table[] = [];
  let level = 0;
  for (const [, heading, number, bytes, first = '', last = ''] of listing.matchAll(LINE)) {
    if (heading !== undefined) level = Number(heading);
    else {
      const range = { first: keyOf(first), last: keyOf(last) };
      tables.push({ level, number: Number(number), bytes: Number(bytes), ...range });
    }
  }
  return tables;
}

/**
 * Returns the size in bytes of each table, by file number. Much cheaper than {@link parseTables}.
 */
export function sizesIn(listing: string): Map<number, number> {
  return new Map(
    Array.from(listing.matchAll(SIZE), (found) => [Number(found[1]), Number(found[2])]),
  );
}

/**
 * Returns the key above `from` at which a compaction step should end, or undefined for the last
 * step.
 */
export function nextPart(listing: string, from: Uint8Array): Uint8Array | undefined {
  const following = tablesIn(listing)
    .filter(({ first }) => compareKeys(first, from) > 0)
    .sort((a, b) => compareKeys(a.first, b.first));
  let sum = 0;
  return following.find(({ bytes }) => {
    const isFull = sum >= PART_BYTES;
    sum += bytes;
    return isFull;
  })?.first;
}

/**
 * Returns the total size of the tables in level 1 and deeper, which have few overwritten entries.
 */
export function compactedBytes(listing: string): number {
  const below = sizesIn(listing.slice(listing.indexOf('\n--- level 1 ---')));
  return [...below.values()].reduce((sum, bytes) => sum + bytes, 0);
}

function keyOf(escaped: string): Uint8Array {
  const text = escaped.replace(ESCAPED, (_, hex: string) => String.fromCharCode(parseInt(hex, 16)));
  return Buffer.from(text, 'latin1');
}
