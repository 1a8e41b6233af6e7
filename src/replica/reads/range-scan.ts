// Serves range scans on a replica, one page per call. It tries the cheapest source first, and each
// source continues where the previous one stopped:
//
// 1. `#fromSortedKeys`: keys from the sorted key cache, which holds them in *blocks*, and headers
//    or records from memory.
// 2. `#fromStoreKeys`: keys from LevelDB, and headers from memory. Only for pages without values.
// 3. `#fromStoreRecords`: whole records from LevelDB.
//
// A page is *repeated* if a recent page began at the same key, as when a client polls a range.
// Repeated pages get more caching.
//
// Loading a block of keys into the cache costs more than reading a short page. So a range's keys
// are loaded only when it is scanned for the second time.

import { KvError } from '../../core/errors.js';
import { hashKey, type KeyHash } from '../../core/cluster/key-groups.js';
import { hash32 } from '../../core/records/hash.js';
import { PARTITION_SET_BYTES } from '../../core/cluster/partition-set.js';
import type { Clock } from '../../io/ports/clock.js';
import type { ReplicaScan, ScanResponse } from '../../io/messages/peer.js';
import { StoreError, type Store, type StoreEntry } from '../../io/ports/store.js';
import { nextTurn, type Timers } from '../../io/ports/timers.js';
import { describeStoreError, DEADLINE_PASSED, refused } from '../failure.js';
import type { HorizonTable } from '../store/horizon-table.js';
import type { KeyRange, KeyRun } from '../cache/sorted-keys.js';
import type { KnownRecords } from '../commit/known-records.js';
import { recordRange, userKeyOf } from '../store/layout.js';
import { KeyCursor } from './key-cursor.js';
import { loadKeys } from './load-keys.js';
import { PageFiller } from './page-filler.js';
import { CachedPageReader } from './cached-page-reader.js';
import { MAX_RECORD_BYTES } from '../cache/record-ring.js';
import { RecentHashes } from '../cache/recent-hashes.js';
import { ScanQueue } from './scan-queue.js';

/** The entries per read. Between reads, the event loop runs and the deadline is checked. */
const ENTRIES_PER_READ = 1_024;

/**
 * How many recent pages are tracked to detect repeats; a power of two. A page that recurs less
 * often would be evicted from the cache before its next use, so caching it would be wasted work.
 */
const RECENT_PAGES = 256;

/**
 * How many *positions* are remembered to detect a second scan, which takes 256 KiB. A position is
 * the start of a page's range, or a key that a short page has read.
 */
const SCANNED_POSITIONS = 65_536;

/**
 * A page of up to this many records is likely a lookup rather than part of a bulk export, so its
 * records are cached.
 */
const SHORT_PAGE_RECORDS = 256;

type FoundRecord = [key: Uint8Array, keyHash: KeyHash, record: Uint8Array];

/**
 * Why a page has ended: it is full, the range has no more keys, or the deadline has passed. A
 * source that cannot finish the page returns 'no keys' instead if it lacks the next keys, and 'no
 * records' if it has the keys but cannot supply their records.
 */
type PageEnd = 'full' | 'end' | 'timed out';

/**
 * A page ends after a bounded amount of work even if it has found little, because a range may be
 * full of keys from partitions that were not requested. The page then reports how far it got.
 * ../README.md describes what is cached.
 */
export class RangeScans {
  readonly #queue: ScanQueue;
  readonly #cachedReader: CachedPageReader;
  readonly #recentStarts = new RecentHashes(RECENT_PAGES);
  readonly #scannedPositions = new RecentHashes(SCANNED_POSITIONS);

  constructor(
    private readonly store: Store,
    private readonly knownRecords: KnownRecords,
    private readonly horizons: HorizonTable,
    private readonly clock: Clock,
    private readonly timers: Timers,
  ) {
    this.#queue = new ScanQueue(clock, timers, () => knownRecords.maxScans);
    this.#cachedReader = new CachedPageReader(store, knownRecords);
  }

  /**
   * Queues the request, and reads one page. If `snapshotMs` is set, it reads the backup snapshot
   * that was taken at that time.
   */
  async page(request: ReplicaScan, deadlineMs: number): Promise<ScanResponse> {
    const problem = findScanProblem(request);
    if (problem !== undefined) return refused('INVALID_ARGUMENT', problem);
    const { snapshotMs } = request;
    return this.#queue.run(request.limit, deadlineMs, () =>
      snapshotMs === undefined
        ? this.#readPage(request, deadlineMs)
        : this.#readSnapshotPage(snapshotMs, request, deadlineMs),
    );
  }

  async #readSnapshotPage(
    snapshotMs: number,
    request: ReplicaScan,
    deadlineMs: number,
  ): Promise<ScanResponse> {
    const page = await this.knownRecords.snapshots?.page(snapshotMs, request);
    if (page?.kind === 'page' && page.corrupt.length > 0) {
      // Only a key's live record can be repaired, not the snapshot's, and the live one may be
      // intact. So read the same page from the live data, and mark the keys that are corrupt there.
      const livePage = await this.#readPage(request, deadlineMs);
      if (livePage.kind === 'page')
        for (const key of livePage.corrupt)
          this.knownRecords.markCorrupt(key, hashKey(key, this.knownRecords.keyGroups));
    }
    return page ?? refused('STALE', 'holds no snapshots');
  }

  /** Rejects further pages, and resolves when those in flight have finished. */
  stop(): Promise<void> {
    this.knownRecords.snapshots?.releaseAll('it is stopping');
    return this.#queue.stop();
  }

  async #readPage(request: ReplicaScan, deadlineMs: number): Promise<ScanResponse> {
    const page = new PageFiller(request, this.horizons);
    try {
      const end = await this.#fill(page, deadlineMs);
      if (end === 'timed out') return DEADLINE_PASSED;
      return end === 'end' ? page.buildFinalPage() : page.buildPartialPage();
    } catch (error) {
      if (error instanceof KvError) return refused(error.code, error.message);
      if (!(error instanceof StoreError)) throw error;
      return refused('STORE_FAILED', describeStoreError(error));
    }
  }

  /** Fills the page, and loads its keys into the cache if its range has been scanned before. */
  async #fill(page: PageFiller, deadlineMs: number): Promise<PageEnd> {
    const { request } = page;
    const { sortedKeys } = this.knownRecords;
    const startHash = hash32(request.reverse ? request.lt : request.gte);
    const isRepeated = this.#recentStarts.testAndAdd(startHash);
    // A range often starts exactly at its first key. The start's hash is inverted so that it
    // differs from that key's hash. Otherwise a first scan would count as its own second scan.
    const isNewStart =
      !isRepeated &&
      !sortedKeys.startsInBlock(request) &&
      !this.#scannedPositions.testAndAdd(~startHash);
    if (!isNewStart || !this.#canLoad) return this.#fromAnySource(page, isRepeated, deadlineMs);

    const keys: Uint8Array[] = (page.examinedKeys = []);
    const end = await this.#fromNewStart(page, deadlineMs);
    const [firstKey] = keys;
    // Do not remember the keys of a long page, as in an export. They would evict all other
    // positions.
    if (end === 'timed out' || firstKey === undefined || keys.length > SHORT_PAGE_RECORDS)
      return end;
    // Remember all keys of the page. If its first key was known already, this is a second scan.
    const [wasFirstKeyScanned] = keys.map((key) => this.#scannedPositions.testAndAdd(hash32(key)));
    // The range's start may lie outside a block although its first key is cached, as in every
    // reverse scan from the current time. A load would then add no key.
    if (wasFirstKeyScanned === true && !sortedKeys.hasBlockFor(firstKey))
      await loadKeys(this.store, this.knownRecords, request, keys.length);
    return end;
  }

  /**
   * Fills a page whose start has not been seen before. A short page caches no keys. A long page
   * without values has to read its further keys anyway, so it caches those.
   */
  async #fromNewStart(page: PageFiller, deadlineMs: number): Promise<PageEnd> {
    if (!page.hasValues) {
      const isRepeated = false;
      const end = await this.#fromStoreKeys(page, isRepeated, SHORT_PAGE_RECORDS, deadlineMs);
      if (end === 'no keys') return this.#fromAnySource(page, isRepeated, deadlineMs);
      if (end !== 'no records') return end;
    }
    const maxCached = page.hasValues ? SHORT_PAGE_RECORDS : 0;
    return this.#fromStoreRecords(page, maxCached, deadlineMs);
  }

  /**
   * Fills the page from each source in turn.
   */
  async #fromAnySource(
    page: PageFiller,
    isRepeated: boolean,
    deadlineMs: number,
  ): Promise<PageEnd> {
    const end = await this.#fromSortedKeys(page, isRepeated, deadlineMs);
    if (end !== 'no keys' && end !== 'no records') return end;
    if (end === 'no keys' && !page.hasValues && this.#hasAllHeaders) {
      const keysResult = await this.#fromStoreKeys(
        page,
        isRepeated,
        /* maxKeys */ Infinity,
        deadlineMs,
      );
      if (keysResult !== 'no keys' && keysResult !== 'no records') return keysResult;
    }
    // Decide how many records to cache. The default is none: if the range's keys did not fit in
    // memory, its records are unlikely to.
    const wereKeysInMemory = end === 'no records';
    let maxCached = 0;
    if (isRepeated) maxCached = ENTRIES_PER_READ;
    else if (wereKeysInMemory) maxCached = SHORT_PAGE_RECORDS;
    return this.#fromStoreRecords(page, maxCached, deadlineMs);
  }

  /** Whether more keys fit in the cache, and the index has their headers. */
  get #canLoad(): boolean {
    return this.#hasAllHeaders && this.knownRecords.sortedKeys.hasCapacity;
  }

  /** Whether the key index is fully loaded, and has capacity for every key. */
  get #hasAllHeaders(): boolean {
    const { index, indexLoader } = this.knownRecords;
    return indexLoader.isComplete && index.size < index.capacity;
  }

  /**
   * Takes the keys from the sorted key cache, loading blocks as needed, and the rest from memory.
   */
  async #fromSortedKeys(
    page: PageFiller,
    isRepeated: boolean,
    deadlineMs: number,
  ): Promise<PageEnd | 'no keys' | 'no records'> {
    const { sortedKeys } = this.knownRecords;
    let hasLoaded = false;
    let keysSinceYield = 0;
    for (let range: KeyRange | undefined = page.rest; range !== undefined;) {
      if (keysSinceYield >= ENTRIES_PER_READ) {
        keysSinceYield = 0;
        await nextTurn(this.timers);
      }
      if (this.clock.monotonicMs() >= deadlineMs) return 'timed out';
      // A *run* is the next cached keys of the range. `run.rest` is the range after them, if any.
      let run: KeyRun | undefined = sortedKeys.read(range, page.keysWanted);
      if (run === undefined) {
        const isLoadWorthwhile = this.#canLoad;
        // Even if loading is not worthwhile, a repeated page loads one block of keys per request,
        // so that a polled range ends up in memory.
        const isFirstLoadOfRepeat = isRepeated && !hasLoaded;
        if (!isLoadWorthwhile && !isFirstLoadOfRepeat) return 'no keys';
        // With 0, `loadKeys` loads only its minimum. That suits a page of values, which will have
        // to iterate over the records anyway.
        const wantedKeys = isLoadWorthwhile && !page.hasValues ? page.keysWanted : 0;
        await loadKeys(this.store, this.knownRecords, range, wantedKeys);
        hasLoaded = true;
        run = sortedKeys.read(range, page.keysWanted);
      }
      if (run === undefined) return 'no keys';
      const result = await this.#cachedReader.fill(page, run.keys, isRepeated);
      // 'exhausted' means that all these keys were used, and the page can take more.
      if (result !== 'exhausted') return result === 'full' ? result : 'no records';
      keysSinceYield += run.keys.length;
      range = run.rest;
    }
    return 'end';
  }

  /** Reads up to `maxKeys` keys from the store, and the rest from memory. */
  async #fromStoreKeys(
    page: PageFiller,
    isRepeated: boolean,
    maxKeys: number,
    deadlineMs: number,
  ): Promise<PageEnd | 'no keys' | 'no records'> {
    const cursor = new KeyCursor(this.store, this.knownRecords.index, page.rest);
    try {
      for (let keysLeft = maxKeys; keysLeft > 0;) {
        if (this.clock.monotonicMs() >= deadlineMs) return 'timed out';
        const keys = await cursor.next(Math.min(page.keysWanted, keysLeft, ENTRIES_PER_READ));
        // The keys were out of order, which indicates corruption.
        if (keys === undefined) return 'no records';
        if (keys.length === 0) return 'end';
        const result = await this.#cachedReader.fill(page, keys, isRepeated);
        if (result !== 'exhausted') return result === 'full' ? result : 'no records';
        keysLeft -= keys.length;
      }
      return 'no keys';
    } finally {
      await cursor.close();
    }
  }

  /** Reads records from the store, and caches them if there are at most `maxCached`. */
  async #fromStoreRecords(
    page: PageFiller,
    maxCached: number,
    deadlineMs: number,
  ): Promise<PageEnd> {
    // The change counter lets `verifyRead` and `cacheRead` detect writes that overlap this read.
    const { changeSeq } = this.knownRecords;
    const { gte, lt } = recordRange(page.rest.gte, page.rest.lt);
    const cursor = this.store.cursor({ gte, lt, reverse: page.request.reverse, snapshot: false });
    const recordsToCache: FoundRecord[] = [];
    let end: PageEnd | undefined;
    try {
      while (end === undefined) {
        if (this.clock.monotonicMs() >= deadlineMs) return 'timed out';
        const entries = await cursor.next(Math.min(page.keysWanted, ENTRIES_PER_READ));
        if (entries.length === 0) end = 'end';
        else if (!this.#addRecords(page, entries, changeSeq, recordsToCache, maxCached))
          end = 'full';
      }
    } finally {
      await cursor.close();
    }
    // Cache only now. Closing the cursor throws if it has skipped a corrupt block, which may have
    // held newer records than those that were found.
    if (recordsToCache.length > maxCached) return end;
    for (const [key, keyHash, record] of recordsToCache)
      this.knownRecords.cacheRead(key, keyHash, record, changeSeq);
    return end;
  }

  /**
   * Adds records to the page, and returns false if the page is full. Also collects the records that
   * are small enough to cache in `recordsToCache`. It collects up to `maxCached + 1`, so that the
   * caller can tell that there were too many.
   */
  #addRecords(
    page: PageFiller,
    entries: readonly StoreEntry[],
    changeSeq: number,
    recordsToCache: FoundRecord[],
    maxCached: number,
  ): boolean {
    for (const [storeKey, record] of entries) {
      if (page.isFull) return false;
      const key = userKeyOf(storeKey);
      const keyHash = hashKey(key, this.knownRecords.keyGroups);
      if (!page.isRequested(keyHash)) {
        page.markExamined(key);
        continue;
      }
      if (!this.knownRecords.verifyRead(key, keyHash, record, changeSeq)) {
        page.addCorrupt(key);
        continue;
      }
      const wasAdded = page.add(key, keyHash, record);
      if (!wasAdded) return false;
      if (recordsToCache.length <= maxCached && record.length <= MAX_RECORD_BYTES)
        recordsToCache.push([key, keyHash, record]);
    }
    return page.examineBudget > 0;
  }
}

/** Returns what is wrong with the request, or undefined if it is valid. */
function findScanProblem(request: ReplicaScan): string | undefined {
  if (request.limit < 1) return `limit: ${request.limit}, the minimum is 1`;
  if (request.partitions.length !== PARTITION_SET_BYTES)
    return `partitions: not ${PARTITION_SET_BYTES} bytes`;
  if (request.whole.length !== PARTITION_SET_BYTES)
    return `whole: not ${PARTITION_SET_BYTES} bytes`;
  return undefined;
}
