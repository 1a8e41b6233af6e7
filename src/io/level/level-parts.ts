import { compareKeys } from '../../core/scans/key-range.js';

/**
 * LevelDB does no other compaction while it compacts a part. Writers must wait once a dozen new
 * tables have accumulated, so parts are small.
 */
const PART_BYTES = 32 * 1024 * 1024;

export const FIRST_KEY = Uint8Array.of(0);
export const LAST_KEY = new Uint8Array(16).fill(0xff);

/** A table of an open store. LevelDB escapes its keys ambiguously, so they may not be stored keys. */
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

/** The tables in LevelDB's property `leveldb.sstables`, level by level. */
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

/** The bytes of those tables, by their numbers. This is much cheaper than {@link tablesIn}. */
export function sizesIn(listing: string): Map<number, number> {
  return new Map(
    Array.from(listing.matchAll(SIZE), (found) => [Number(found[1]), Number(found[2])]),
  );
}

/** Where the part that begins at `from` ends, which is above `from`; undefined if it is the last. */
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

/** The size of the tables below level 0, which have few overwritten entries. */
export function compactedBytes(listing: string): number {
  const below = sizesIn(listing.slice(listing.indexOf('\n--- level 1 ---')));
  return [...below.values()].reduce((sum, bytes) => sum + bytes, 0);
}

function keyOf(escaped: string): Uint8Array {
  const text = escaped.replace(ESCAPED, (_, hex: string) => String.fromCharCode(parseInt(hex, 16)));
  return Buffer.from(text, 'latin1');
}
