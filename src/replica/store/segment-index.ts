// Reads the *segment index*: the LevelDB entries that list the keys in each Merkle tree leaf
// (*segment*) of a partition. Anti-entropy, scrubs and tombstone GC use it to visit a segment's
// records without scanning the whole store. An entry is represented by its store key (see
// layout.ts).

import { hashKey, type KeyHash } from '../../core/cluster/key-groups.js';
import { readCursorPages, type Store } from '../../io/ports/store.js';
import { recordKey, segmentEntryRange, segmentOfEntry, userKeyOfEntry } from './layout.js';
import { lookUp, type Lookup } from './lookup.js';

const ENTRIES_PER_READ = 512;
/** Opening a cursor costs about as much as skipping this many entries. */
const CURSOR_COST_ENTRIES = 64;
/**
 * How many cursors {@link readScattered} uses at a time. Each reads one *run* of nearby segments.
 */
const CONCURRENT_RUNS = 4;
/**
 * The initial and maximum number of records per read. The number doubles after each read, but is
 * halved after one that returned more than `LARGE_READ_BYTES`.
 */
const FIRST_RECORDS = 8;
const MAX_RECORDS = 32;
const LARGE_READ_BYTES = 256 * 1024;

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
  keysPerSegment: number,
): AsyncGenerator<readonly Uint8Array[], void, undefined> {
  const runs = splitIntoRuns(segments, keysPerSegment);
  for (let first = 0; first < runs.length; first += CONCURRENT_RUNS) {
    const chunk = runs.slice(first, first + CONCURRENT_RUNS);
    const entriesByRun = await Promise.all(
      chunk.map((run) =>
        readSegments(store, partition, run[0] as number, (run.at(-1) as number) + 1),
      ),
    );
    for (let i = 0; i < chunk.length; i++) {
      yield* groupBySegment(
        entriesByRun[i] as readonly Uint8Array[],
        chunk[i] as readonly number[],
      );
    }
  }
}

/** Splits the segments into runs that each use one cursor: not too long, and without wide gaps. */
function splitIntoRuns(
  segments: readonly number[],
  keysPerSegment: number,
): readonly (readonly number[])[] {
  const runs: number[][] = [];
  for (const segment of segments) {
    const run = runs.at(-1);
    const isNear =
      run !== undefined &&
      (segment - (run.at(-1) as number)) * keysPerSegment <= CURSOR_COST_ENTRIES &&
      (segment - (run[0] as number)) * keysPerSegment <= ENTRIES_PER_READ;
    if (isNear) run.push(segment);
    else runs.push([segment]);
  }
  return runs;
}

/**
 * Yields the entries of each of `segments` in turn, and skips the entries of segments in between.
 */
function* groupBySegment(
  entries: readonly Uint8Array[],
  segments: readonly number[],
): Generator<readonly Uint8Array[], void, undefined> {
  let index = 0;
  for (const segment of segments) {
    while (index < entries.length && segmentOfEntry(entries[index] as Uint8Array) < segment)
      index++;
    const from = index;
    while (index < entries.length && segmentOfEntry(entries[index] as Uint8Array) === segment)
      index++;
    yield entries.slice(from, index);
  }
}

/**
 * Reads whole segments, from `from` up to `until` (exclusive), and stops early once it has
 * `minEntries` entries. Rejects with a StoreError.
 */
export async function readPage(
  store: Store,
  partition: number,
  from: number,
  until: number,
  minEntries: number,
): Promise<IndexPage> {
  const entries: Uint8Array[] = [];
  const cursor = store.cursor({ ...segmentEntryRange(partition, from, until), values: false });
  let segment = from;
  for await (const chunk of readCursorPages(cursor, ENTRIES_PER_READ)) {
    for (const [entryKey] of chunk) {
      // Stop only at the start of a new segment, so that all returned segments are complete.
      if (segmentOfEntry(entryKey) !== segment && entries.length >= minEntries) {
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
  readonly keyHash: KeyHash;
  /**
   * The record as it is on disk, even if corrupt; or the read error; or undefined if there is none.
   */
  readonly record: Lookup;
}

/** Reads the records of these entries, in order, a few at a time. */
export async function* readIndexedRecords(
  store: Store,
  entries: readonly Uint8Array[],
  keyGroups: boolean,
): AsyncGenerator<IndexedRecord, void, undefined> {
  let batchSize = FIRST_RECORDS;
  for (let from = 0; from < entries.length;) {
    const chunk = entries.slice(from, from + batchSize);
    from += chunk.length;
    const keys = chunk.map(userKeyOfEntry);
    const records = await lookUp(store, keys.map(recordKey));
    let bytes = 0;
    for (const record of records) if (record instanceof Uint8Array) bytes += record.length;
    batchSize =
      bytes > LARGE_READ_BYTES ? Math.ceil(batchSize / 2) : Math.min(2 * batchSize, MAX_RECORDS);
    for (const [i, key] of keys.entries())
      yield {
        entryKey: chunk[i] as Uint8Array,
        key,
        keyHash: hashKey(key, keyGroups),
        record: records[i],
      };
  }
}
