import { KvError } from '../../core/errors.js';
import { hash32 } from '../../core/records/hash.js';
import { PARTITION_SET_BYTES } from '../../core/cluster/partition-set.js';
import type { Clock } from '../../io/ports/clock.js';
import type { ReplicaScan, ScanAnswer } from '../../io/messages/peer.js';
import { StoreError, type Store, type StoreCursor } from '../../io/ports/store.js';
import type { Timers } from '../../io/ports/timers.js';
import { describeStoreError, LATE, refused } from '../failure.js';
import type { HorizonTable } from '../tombstones/horizon-table.js';
import { KeyList, KeyLists, type KeyRange } from '../cache/key-lists.js';
import type { KnownRecords } from '../commit/known-records.js';
import { userKeyOf } from '../store/layout.js';
import { PageFiller } from './page-filler.js';
import { PageRecall, type PageKeys } from './page-recall.js';
import { MAX_RECORD_BYTES } from '../cache/record-ring.js';
import { ScanQueue } from './scan-queue.js';

/** Entries read at once. Between two reads the event loop runs, and the deadline is checked. */
const ENTRIES_AT_ONCE = 1_024;

/**
 * How many recent pages are remembered. A power of two. A page that recurs less often would have
 * left the cache before its next use, so caching it would be wasted work.
 */
const PAGES = 256;

/**
 * LevelDB passes over the values even if it returns only keys, and cannot stop by their size. So a
 * read asks for as many keys as would fit these bounds if each record were the largest of the store.
 */
const FIRST_KEY_READ_BYTES = 2 * 1024 * 1024;
const MAX_KEY_READ_BYTES = 64 * 1024 * 1024;

/** What a walk has found. */
interface Walked {
  readonly keys: Uint8Array[];
  readonly records: [key: Uint8Array, keyHash: number, record: Uint8Array][];
  /**
   * False if the walk did not begin at the start of the range, or if a record is too long to be
   * remembered and would be read again each time.
   */
  isForMemory: boolean;
}

/** Why a page has ended: it is full, the range has no more keys, or the deadline has passed. */
type End = 'full' | 'end' | 'late';

/**
 * Reads pages of ranges. A page ends after a bounded amount of work, even if it has found little:
 * a range may be full of keys of other partitions. The page then says how far it has come.
 *
 * A page of heads or a digest needs only keys from the store, because the index has the headers.
 *
 * A record costs several times as much from the store as from memory. So if a page is read
 * repeatedly, its list of keys and its records are kept in memory. They are used as long as no
 * key has been added to the range. Pages that are read once, as by an export, take no memory.
 */
export class RangeScans {
  readonly #queue: ScanQueue;
  readonly #lists: KeyLists;
  readonly #recall: PageRecall;
  /** For recent pages the hash of the key where they began, placed by its lowest bits. */
  readonly #recent = new Uint32Array(PAGES);

  constructor(
    private readonly store: Store,
    private readonly known: KnownRecords,
    private readonly horizons: HorizonTable,
    private readonly clock: Clock,
    timers: Timers,
  ) {
    this.#queue = new ScanQueue(clock, timers);
    this.#lists = new KeyLists(known.newKeys);
    this.#recall = new PageRecall(store, known);
  }

  /** Reads one page when it is its turn. */
  async page(request: ReplicaScan, deadlineMs: number): Promise<ScanAnswer> {
    const problem = checkScan(request);
    if (problem !== undefined) return refused('INVALID_ARGUMENT', problem);
    const { momentMs } = request;
    return this.#queue.run(request.limit, deadlineMs, () =>
      momentMs === undefined
        ? this.#page(request, deadlineMs)
        : this.#pageAt(momentMs, request, deadlineMs),
    );
  }

  async #pageAt(momentMs: number, request: ReplicaScan, deadlineMs: number): Promise<ScanAnswer> {
    const page = await this.known.snapshots?.page(momentMs, request);
    if (page?.kind === 'page' && page.corrupt.length > 0) {
      // Only a present record can be repaired, and it may be intact by now.
      const now = await this.#page(request, deadlineMs);
      if (now.kind === 'page')
        for (const key of now.corrupt) this.known.foundCorrupt(key, hash32(key));
    }
    return page ?? refused('STALE', 'holds no snapshots');
  }

  /** Starts no further page. Resolves when those in progress have ended. */
  stop(): Promise<void> {
    this.known.snapshots?.letGoAll('it is stopping');
    return this.#queue.stop();
  }

  async #page(request: ReplicaScan, deadlineMs: number): Promise<ScanAnswer> {
    const page = new PageFiller(request, this.horizons);
    const start = hash32(request.reverse ? request.lt : request.gte);
    try {
      const list = this.#lists.find(start, request);
      let end = list && (await this.#recallList(page, list));
      if (list !== undefined && end === undefined) this.#lists.drop(start, list);
      end ??= await this.#read(page, request, start, deadlineMs);
      if (end === 'late') return LATE;
      return end === 'end' ? page.end() : page.stop();
    } catch (error) {
      if (error instanceof KvError) return refused(error.code, error.message);
      if (!(error instanceof StoreError)) throw error;
      return refused('STORE_FAILED', describeStoreError(error));
    }
  }

  /** Reads the rest of the page from the store, and remembers its keys if it is a repeated one. */
  async #read(page: PageFiller, range: KeyRange, start: number, deadlineMs: number): Promise<End> {
    const isRepeated = this.#recent[start % PAGES] === start;
    this.#recent[start % PAGES] = start;
    if (!isRepeated) return this.#walk(page, deadlineMs);
    const walked: Walked = { keys: [], records: [], isForMemory: !page.isBegun };
    const { moment } = this.known.newKeys;
    const readAt = this.known.moment;
    const end = await this.#walk(page, deadlineMs, walked);
    const { keys, records, isForMemory } = walked;
    // Only now is it sure that the cursor has skipped no damaged block with newer records.
    for (const found of records) this.known.learn(...found, readAt);
    if (isForMemory && end !== 'late' && keys.length <= ENTRIES_AT_ONCE) {
      this.#lists.keep(start, new KeyList(range, keys, end === 'end', moment));
    }
    return end;
  }

  /** Continues the page from the store. Adds what it finds to `walked` too. */
  async #walk(page: PageFiller, deadlineMs: number, walked?: Walked): Promise<End> {
    const { index, storedKeys } = this.known;
    const usesIndex = !page.hasValues && storedKeys.complete && index.size < index.capacity;
    const end = usesIndex ? await this.#walkKeys(page, deadlineMs, walked) : undefined;
    return end ?? this.#walkRecords(page, deadlineMs, walked);
  }

  /** Reads only keys from the store, and the rest from memory. Undefined: memory lacks too much. */
  async #walkKeys(page: PageFiller, deadlineMs: number, walked?: Walked): Promise<End | undefined> {
    const cursor = this.#openCursor(page, false);
    try {
      for (let bytes = FIRST_KEY_READ_BYTES; ; bytes = Math.min(2 * bytes, MAX_KEY_READ_BYTES)) {
        if (this.clock.monotonicMs() >= deadlineMs) return 'late';
        const fitting = Math.ceil(bytes / this.known.index.largest);
        const entries = await cursor.next(Math.min(page.keysWanted, fitting, ENTRIES_AT_ONCE));
        if (entries.length === 0) return 'end';
        const keys = entries.map((entry) => userKeyOf(entry[0]));
        // Damage can turn one key into another that the index has. Only its checksum tells which.
        if (!page.isContinuedBy(keys)) return undefined;
        const { looksLeft } = page;
        const result = await this.#recall.fill(page, new WalkedKeys(keys));
        if (result === 'missing') keys.length = looksLeft - page.looksLeft;
        walked?.keys.push(...keys);
        if (result !== 'exhausted') return result === 'full' ? result : undefined;
      }
    } finally {
      await cursor.close();
    }
  }

  #openCursor(page: PageFiller, values: boolean): StoreCursor {
    const { gte, lt } = page.rest;
    return this.store.cursor({ gte, lt, reverse: page.request.reverse, values, snapshot: false });
  }

  async #walkRecords(page: PageFiller, deadlineMs: number, walked?: Walked): Promise<End> {
    const { moment } = this.known;
    const cursor = this.#openCursor(page, true);
    try {
      for (;;) {
        if (this.clock.monotonicMs() >= deadlineMs) return 'late';
        const entries = await cursor.next(Math.min(page.keysWanted, ENTRIES_AT_ONCE));
        if (entries.length === 0) return 'end';
        for (const [storeKey, record] of entries) {
          const key = userKeyOf(storeKey);
          walked?.keys.push(key);
          if (page.isFull) return 'full';
          const keyHash = hash32(key);
          if (!page.covers(keyHash)) page.pass(key);
          else if (!this.known.confirms(key, keyHash, record, moment)) page.addCorrupt(key);
          else if (!page.add(key, keyHash, record)) return 'full';
          else if (walked !== undefined) {
            if (record.length > MAX_RECORD_BYTES) walked.isForMemory = false;
            else walked.records.push([key, keyHash, record]);
          }
        }
        if (page.looksLeft === 0) return 'full';
      }
    } finally {
      await cursor.close();
    }
  }

  /** Fills the page from a cached list of its keys. Undefined: a walk must go on. */
  async #recallList(page: PageFiller, list: KeyList): Promise<End | undefined> {
    const result = await this.#recall.fill(page, list);
    if (result === 'full') return result;
    return result === 'exhausted' && list.isComplete ? 'end' : undefined;
  }
}

/** The keys of one read of a cursor. */
class WalkedKeys implements PageKeys {
  readonly isCached = false;
  readonly length: number;

  constructor(private readonly keys: readonly Uint8Array[]) {
    this.length = keys.length;
  }

  keyAt(place: number): Uint8Array {
    return this.keys[place] as Uint8Array;
  }

  hashAt(place: number): number {
    return hash32(this.keyAt(place));
  }

  recordAt(place: number, known: KnownRecords): Uint8Array | undefined {
    return known.record(this.keyAt(place), this.hashAt(place));
  }
}

function checkScan(request: ReplicaScan): string | undefined {
  if (request.limit < 1) return `limit: ${request.limit}, the least is 1`;
  if (request.partitions.length !== PARTITION_SET_BYTES)
    return `partitions: not ${PARTITION_SET_BYTES} bytes`;
  if (request.whole.length !== PARTITION_SET_BYTES)
    return `whole: not ${PARTITION_SET_BYTES} bytes`;
  return undefined;
}
