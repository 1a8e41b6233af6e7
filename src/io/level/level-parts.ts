import { compareKeys } from '../../core/scans/key-range.js';

/**
 * LevelDB does no other compaction while it compacts a part. Writers must wait once a dozen new
 * tables have accumulated, so parts are small.
 */
const PART_BYTES = 32 * 1024 * 1024;

export const FIRST_KEY = Uint8Array.of(0);
export const LAST_KEY = new Uint8Array(16).fill(0xff);

/**
 * Matches ` NUMBER:BYTES['KEY' @ SEQUENCE : TYPE .. `, where KEY is the smallest key of the table.
 */
const TABLE = /^ \d+:(\d+)\['(.*?)' @ \d+ : \d \.\. /gm;
const ESCAPED = /\\x([0-9a-f]{2})/g;

/**
 * Where the part that begins at `from` ends; undefined if it is the last part. `tables` is
 * LevelDB's property `leveldb.sstables`. LevelDB escapes keys ambiguously there, so the result may
 * not be a stored key. It is always above `from`.
 */
export function nextPart(tables: string, from: Uint8Array): Uint8Array | undefined {
  const following = [...tables.matchAll(TABLE)]
    .map(([, bytes, key = '']) => ({ bytes: Number(bytes), key: keyOf(key) }))
    .filter(({ key }) => compareKeys(key, from) > 0)
    .sort((a, b) => compareKeys(a.key, b.key));
  let sum = 0;
  return following.find(({ bytes }) => {
    const isFull = sum >= PART_BYTES;
    sum += bytes;
    return isFull;
  })?.key;
}

/** The size of the tables below level 0, which have few overwritten entries. */
export function compactedBytes(tables: string): number {
  const below = tables.slice(tables.indexOf('\n--- level 1 ---'));
  return [...below.matchAll(TABLE)].reduce((sum, [, bytes]) => sum + Number(bytes), 0);
}

function keyOf(escaped: string): Uint8Array {
  const text = escaped.replace(ESCAPED, (_, hex: string) => String.fromCharCode(parseInt(hex, 16)));
  return Buffer.from(text, 'latin1');
}
