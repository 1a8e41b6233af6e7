import { KvError } from '../../core/errors.js';
import { hash32 } from '../../core/records/hash.js';
import { PARTITION_SET_BYTES } from '../../core/cluster/partition-set.js';
import type { Clock } from '../../io/ports/clock.js';
import type { ReplicaScan, ScanAnswer } from '../../io/messages/peer.js';
import { StoreError, type Store } from '../../io/ports/store.js';
import type { Timers } from '../../io/ports/timers.js';
import { describeStoreError, LATE, refused } from '../failure.js';
import type { HorizonTable } from '../tombstones/horizon-table.js';
import { KeyList, KeyLists, type KeyRange } from '../cache/key-lists.js';
import type { KnownRecords } from '../commit/known-records.js';
import { recordKey, userKeyOf } from '../store/layout.js';
import { PageFiller } from './page-filler.js';
import { MAX_RECORD_BYTES } from '../cache/record-ring.js';
import { ScanQueue } from './scan-queue.js';

/** Entries read at once. Between two reads the event loop runs, and the deadline is checked. */
const ENTRIES_AT_ONCE = 1_024;

/** How many recent pages are remembered. A power of two. */
const PAGES = 4_096;

/** How many records that memory lacks are read by key at once. This bounds their memory. */
const READS_AT_ONCE = 32;
/**
 * A read by key costs twice as much as a step of a walk. So the page is walked if more than these
 * are missing, and more than one key in four.
 */
const FEW_READS = 8;
const KEYS_FOR_A_READ = 4;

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
 * A record costs several times as much from the store as from memory. So if a page is read
 * repeatedly, its list of keys and its records are kept in memory. They are used as long as no
 * key has been added to the range. Pages that are read once, as by an export, take no memory.
 */
export class RangeScans {
  readonly #queue: ScanQueue;
  readonly #lists: KeyLists;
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
      let end = list && (await this.#recall(page, list, start));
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

  /** Continues the page over a snapshot of the store. Adds keys and records to `walked` too. */
  async #walk(page: PageFiller, deadlineMs: number, walked?: Walked): Promise<End> {
    const { moment } = this.known;
    const cursor = this.store.cursor(page.rest);
    try {
      let count = Math.min(page.request.limit + 1, ENTRIES_AT_ONCE);
      for (;;) {
        if (this.clock.monotonicMs() >= deadlineMs) return 'late';
        const entries = await cursor.next(Math.min(count, page.looksLeft));
        count = ENTRIES_AT_ONCE;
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

  /** Fills the page from memory, and reads a few missing records. Undefined: a walk must go on. */
  async #recall(page: PageFiller, list: KeyList, start: number): Promise<End | undefined> {
    let read: ReadRecords | undefined;
    for (let place = 0; place < list.length; place++) {
      if (page.isFull) return 'full';
      const key = list.keyAt(place);
      const keyHash = list.hashAt(place);
      if (!page.covers(keyHash)) {
        page.pass(key);
        continue;
      }
      let known = list.recordAt(place, this.known);
      if (known === undefined && read?.has(place) !== true) {
        read = await this.#readUnknown(page, list, place);
        if (read === undefined) return undefined;
        known = list.recordAt(place, this.known);
      }
      const record = known ?? read?.get(place);
      // The list no longer helps the next reader: it would have to read this key again.
      if (record === undefined || record.length > MAX_RECORD_BYTES) this.#lists.drop(start, list);
      if (record === undefined) page.pass(key);
      else if (!page.add(key, keyHash, record, known !== undefined)) return 'full';
    }
    if (page.looksLeft === 0) return 'full';
    return list.isComplete ? 'end' : undefined;
  }

  /**
   * Reads the next records of the list, beginning at `from`, that memory does not have. Undefined
   * if they are too many or too large, or one is damaged.
   */
  async #readUnknown(
    page: PageFiller,
    list: KeyList,
    from: number,
  ): Promise<ReadRecords | undefined> {
    const places: number[] = [];
    const most = Math.min(READS_AT_ONCE, page.room);
    let place = from;
    for (; place < list.length && places.length < most; place++) {
      const keyHash = list.hashAt(place);
      if (!page.covers(keyHash)) continue;
      if (list.recordAt(place, this.known) !== undefined) continue;
      if (this.known.index.sizeOf(list.keyAt(place)) > MAX_RECORD_BYTES) return undefined;
      places.push(place);
    }
    if (places.length > FEW_READS && places.length * KEYS_FOR_A_READ > place - from)
      return undefined;
    const { moment } = this.known;
    const records = await this.store.getMany(places.map((at) => recordKey(list.keyAt(at))));
    const read = new Map<number, Uint8Array | undefined>();
    for (const [i, at] of places.entries()) {
      const record = records[i];
      const keyHash = list.hashAt(at);
      // The walk that takes over names the damaged key.
      if (!this.known.confirms(list.keyAt(at), keyHash, record, moment)) return undefined;
      read.set(at, record);
      if (record !== undefined) this.known.learn(list.keyAt(at), keyHash, record, moment);
    }
    return read;
  }
}

/** Records by their place in a list of keys; undefined if the key has none. */
type ReadRecords = ReadonlyMap<number, Uint8Array | undefined>;

function checkScan(request: ReplicaScan): string | undefined {
  if (request.limit < 1) return `limit: ${request.limit}, the least is 1`;
  if (request.partitions.length !== PARTITION_SET_BYTES)
    return `partitions: not ${PARTITION_SET_BYTES} bytes`;
  if (request.whole.length !== PARTITION_SET_BYTES)
    return `whole: not ${PARTITION_SET_BYTES} bytes`;
  return undefined;
}
