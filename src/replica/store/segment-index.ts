// Reads the *segment index*: the LevelDB entries that list the keys in each Merkle tree leaf
// (*segment*) of a partition. Anti-entropy, scrubs and tombstone GC use it to visit a segment's
// records without scanning the whole store. An entry is represented by its store key (see
// layout.ts).

import { hash32 } from '../../core/records/hash.js';
import { pagesOf, type Store } from '../../io/ports/store.js';
import { recordKey, segmentEntries, segmentOfEntry, userKeyOfEntry } from './layout.js';
import { lookUp, type Lookup } from './lookup.js';

const ENTRIES_AT_ONCE = 512;
/** Opening a cursor costs about as much as skipping this many entries. */
const ENTRIES_FOR_A_CURSOR = 64;
const RUNS_AT_ONCE = 4;
/**
 * The initial and maximum number of records per read. It is halved after a read above LARGE_BYTES.
 */
const FIRST_RECORDS = 8;
const MAX_RECORDS = 32;
const LARGE_BYTES = 256 * 1024;

/** Reads all entries of the segments from `from` to `until` (exclusive). */
export async function readSegments(
  store: Store,
  partition: number,
  from: number,
  until: number,
): Promise<readonly Uint8Array[]> {
  return (await readPage(store, partition, from, until, Infinity)).entries;
}

/** The entries of complete segments, in order, up to segment `until` (exclusive). */
export interface IndexPage {
  readonly entries: readonly Uint8Array[];
  readonly until: number;
}

/**
 * Yields the entries of each of these segments, which must be in ascending order. Opening a cursor
 * costs as much as reading many entries, so nearby segments are read with one cursor, along with
 * everything between them. `keysPerSegment` is the estimated average. Rejects with a StoreError.
 */
export async function* readScattered(
  store: Store,
  partition: number,
  segments: readonly number[],
  density: number,
): AsyncGenerator<readonly Uint8Array[], void, undefined> {
  const runs = runsOf(segments, density);
  for (let first = 0; first < runs.length; first += RUNS_AT_ONCE) {
    const some = runs.slice(first, first + RUNS_AT_ONCE);
    const read = await Promise.all(
      some.map((run) =>
        readSegments(store, partition, run[0] as number, (run.at(-1) as number) + 1),
      ),
    );
    for (let i = 0; i < some.length; i++) {
      yield* bySegment(read[i] as readonly Uint8Array[], some[i] as readonly number[]);
    }
  }
}

/** Splits the segments into runs that each use one cursor: not too long, and without wide gaps. */
function runsOf(segments: readonly number[], density: number): readonly (readonly number[])[] {
  const runs: number[][] = [];
  for (const segment of segments) {
    const run = runs.at(-1);
    const isNear =
      run !== undefined &&
      (segment - (run.at(-1) as number)) * density <= ENTRIES_FOR_A_CURSOR &&
      (segment - (run[0] as number)) * density <= ENTRIES_AT_ONCE;
    if (isNear) run.push(segment);
    else runs.push([segment]);
  }
  return runs;
}

function* bySegment(
  entries: readonly Uint8Array[],
  segments: readonly number[],
): Generator<readonly Uint8Array[], void, undefined> {
  let at = 0;
  for (const segment of segments) {
    while (at < entries.length && segmentOfEntry(entries[at] as Uint8Array) < segment) at++;
    const from = at;
    while (at < entries.length && segmentOfEntry(entries[at] as Uint8Array) === segment) at++;
    yield entries.slice(from, at);
  }
}

/**
 * Reads whole segments, from `from` up to `until` (exclusive), and stops early once it has `enough`
 * entries. Rejects with a StoreError.
 */
export async function readPage(
  store: Store,
  partition: number,
  from: number,
  until: number,
  enough: number,
): Promise<IndexPage> {
  const entries: Uint8Array[] = [];
  const cursor = store.cursor({ ...segmentEntries(partition, from, until), values: false });
  let segment = from;
  for await (const some of pagesOf(cursor, ENTRIES_AT_ONCE)) {
    for (const [entryKey] of some) {
      if (segmentOfEntry(entryKey) !== segment && entries.length >= enough) {
        return { entries, until: segmentOfEntry(entryKey) };
      }
      segment = segmentOfEntry(entryKey);
      entries.push(entryKey);
    }
  }
  return { entries, until };
}

/** An entry of the segment index, with its record. */
export interface IndexedRecord {
  readonly entryKey: Uint8Array;
  readonly key: Uint8Array;
  readonly keyHash: number;
  /**
   * The record as it is on disk, even if corrupt; or the read error; or undefined if there is none.
   */
  readonly record: Lookup;
}

/** Reads the records of these entries, in order, a few at a time. */
export async function* indexedRecords(
  store: Store,
  entries: readonly Uint8Array[],
): AsyncGenerator<IndexedRecord, void, undefined> {
  let atOnce = FIRST_RECORDS;
  for (let from = 0; from < entries.length;) {
    const some = entries.slice(from, from + atOnce);
    from += some.length;
    const keys = some.map(userKeyOfEntry);
    const records = await lookUp(store, keys.map(recordKey));
    let bytes = 0;
    for (const record of records) if (record instanceof Uint8Array) bytes += record.length;
    atOnce = bytes > LARGE_BYTES ? Math.ceil(atOnce / 2) : Math.min(2 * atOnce, MAX_RECORDS);
    for (const [i, key] of keys.entries())
      yield { entryKey: some[i] as Uint8Array, key, keyHash: hash32(key), record: records[i] };
  }
}
