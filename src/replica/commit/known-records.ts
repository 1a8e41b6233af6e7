import { invariant } from '../../core/invariant.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { segmentOf } from '../../core/hash-tree.js';
import { DEFAULT_LIMITS } from '../../core/limits.js';
import {
  keyIndexBytes,
  maxReads,
  BLOCK_CACHE_SHARDS,
  sortedKeyBytes,
  type MemoryPlan,
} from '../../core/memory-plan.js';
import { hashKey, type KeyHash } from '../../core/cluster/key-groups.js';
import {
  hasExpiry,
  hasIntent,
  haveSameHeader,
  HEADER_BYTES,
  isIntact,
  isPlainRecord,
} from '../../core/records/record.js';
import { isDecisionKey } from '../../core/transactions/decision.js';
import type { ApplyCall, ReplicaScan, ScanResponse } from '../../io/messages/peer.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import type { Store } from '../../io/ports/store.js';
import type { GroupKeyState } from './group-key-state.js';
import { ChangeTimes } from './change-times.js';
import type { CorruptKeys } from '../store/corrupt-keys.js';
import { FINGERPRINT_SEED_BYTES } from '../cache/fingerprint.js';
import { KeyIndex, type HeaderLookup } from '../cache/key-index.js';
import { LockAges } from '../paxos/lock-ages.js';
import { NOT_CACHED, RecordRing } from '../cache/record-ring.js';
import { SortedKeys } from '../cache/sorted-keys.js';
import { TableShare } from '../cache/table-share.js';
import { isRecordKey, userKeyOf } from '../store/layout.js';
import { KeyIndexLoader } from '../cache/key-index-loader.js';
import type { Trees } from '../merkle/trees.js';
import type { ChangeBuffer } from './change-buffer.js';
import { OpenRecords } from '../paxos/open-records.js';
import { StageTable } from '../stages/stage-table.js';

/** The assertion message for methods that must not run while a batch is being written. */
const DURING_BATCH = 'the index was taken for the disk while a batch was being written';

/** The keys of a group that is being committed. */
export interface CommittingKeys {
  /** Returns whether the group has a key with this hash. */
  hasKeyHash(keyHash: KeyHash): boolean;
}

/** What commits and scans need from the snapshots (../snapshots/snapshots.ts). */
interface SnapshotHooks {
  beforeBatch(group: { accepted(): readonly ApplyCall[] }): void;
  releaseAll(reason: string): void;
  page(snapshotMs: number, request: ReplicaScan): Promise<ScanResponse>;
}

/**
 * Owns a replica's in-memory view of its records on disk: the index of record headers (digest,
 * flags and version), the record cache, the sorted keys for scans, the Merkle trees, and the set of
 * corrupt keys. Reads, scans and writes consult it before they go to the disk. A key that is marked
 * *unindexed* has no header in the index, and must be read from disk.
 *
 * This view must match the disk exactly, because it decides which writes win (../README.md has the
 * full argument). Reads of a group's keys bypass it from {@link beforeCommit} until
 * {@link finishCommit} or {@link onCommitFailed}.
 *
 * A reader captures {@link changeSeq}, reads the disk, and calls {@link verifyRead} and
 * {@link cacheRead}. The result is cached only if no batch has changed the key in the meantime.
 */
export class KnownRecords {
  /** The point-in-time snapshots that backups read. */
  snapshots: SnapshotHooks | undefined;

  /**
   * True while a batch that removes records is being written. Reads may already miss those records.
   */
  isRemoving = false;
  /**
   * The approximate net number of bytes by which records have shrunk or been removed. The store
   * frees that space only when it compacts. space-reclaimer.ts starts compactions, and subtracts
   * the bytes that they free.
   */
  releasedBytes = 0;

  readonly index: KeyIndex;
  /** Shrinks the key index when LevelDB's tables need more memory. */
  readonly tableShare: TableShare;
  readonly sortedKeys: SortedKeys;
  /** How long ago each SDK lock last changed on this replica. */
  readonly lockAges: LockAges;
  /** The records of unfinished transactions: their intents and decisions. */
  readonly open: OpenRecords;
  readonly stages = new StageTable();
  /** Loads the key index in the background, and reports whether it is complete. */
  readonly indexLoader: KeyIndexLoader;
  readonly #recordCache: RecordRing;
  readonly #peeked = new Uint8Array(HEADER_BYTES);
  /** Tells whether a key has changed since a given {@link changeSeq}. */
  readonly #changeTimes = new ChangeTimes();
  /** The group that is being committed. A read may see its keys before or after the change. */
  #committingKeys: CommittingKeys | undefined;

  constructor(
    private readonly store: Store,
    readonly keyGroups: boolean,
    { clock, log, random }: Omit<SystemPorts, 'timers'>,
    private readonly memoryPlan: MemoryPlan,
    readonly trees: Trees,
    readonly corrupt: CorruptKeys,
    /** The recent changes, from which watches read. */
    readonly changeBuffer: ChangeBuffer,
  ) {
    this.lockAges = new LockAges(clock);
    this.open = new OpenRecords(clock);
    const indexBytes = keyIndexBytes(memoryPlan, store.tableMemory?.bytes ?? 0);
    this.index = new KeyIndex(indexBytes, random.bytes(FINGERPRINT_SEED_BYTES));
    this.tableShare = new TableShare(store, memoryPlan, this.index, trees, log);
    this.tableShare.update();
    this.sortedKeys = new SortedKeys(() => sortedKeyBytes(this.index.unusedBytes));
    this.#recordCache = new RecordRing(memoryPlan.recordBytes);
    this.indexLoader = new KeyIndexLoader(
      store,
      keyGroups,
      log,
      this.index,
      trees,
      this.open,
      corrupt,
      (key, keyHash) => this.markCorrupt(key, keyHash),
    );
  }

  /**
   * LevelDB reveals a record's size only by reading it. So a record of unknown size is assumed to
   * be the largest possible.
   */
  get #maxRecordBytes(): number {
    const unseenBytes = this.indexLoader.isComplete ? 0 : DEFAULT_LIMITS.maxValueBytes;
    return Math.max(this.index.maxEntryBytes, unseenBytes);
  }

  /** How many scans the node has memory for. */
  get maxScans(): number {
    return maxReads(this.memoryPlan, this.#maxRecordBytes);
  }

  /**
   * Decides how many of `items[start..limit)` one store read should fetch, and returns the
   * exclusive end index. The read takes at least one key, and stops once the records may fill
   * `storeReadBytes`.
   */
  findReadEnd(
    items: readonly { readonly key: Uint8Array }[],
    start: number,
    limit: number,
  ): number {
    const { index } = this;
    const maxRecordBytes = this.#maxRecordBytes;
    let remainingBytes = this.memoryPlan.storeReadBytes;
    if ((limit - start) * maxRecordBytes <= remainingBytes) return limit;
    let end = start;
    while (end < limit && remainingBytes > 0) {
      const { key } = items[end++] as { key: Uint8Array };
      remainingBytes -= index.recordSize(key) ?? (this.mayHave(key) ? maxRecordBytes : 0);
    }
    return end;
  }

  /**
   * Sets each key's `stored` to its header in the index. Returns the keys that must be read from
   * disk, because the index has no header for them and cannot prove that they are absent.
   */
  loadStoredFromIndex(keyStates: readonly GroupKeyState[]): GroupKeyState[] {
    invariant(this.#committingKeys === undefined, DURING_BATCH);
    const headers = this.index.getMany(keyStates.map(({ key }) => key));
    const keysToRead: GroupKeyState[] = [];
    for (let i = 0; i < keyStates.length; i++) {
      const keyState = keyStates[i] as GroupKeyState;
      const header = headers[i];
      if (typeof header === 'object') keyState.stored = header;
      else if (header !== 'absent' || !this.indexLoader.isComplete) keysToRead.push(keyState);
    }
    return keysToRead;
  }

  /** Returns false only if the key is certainly not on disk. No batch may be in flight. */
  mayHave(key: Uint8Array): boolean {
    return !this.indexLoader.isComplete || this.index.mayHave(key);
  }

  /**
   * Returns the header of the key's record on disk, or undefined if it is unknown.
   *
   * It also returns undefined while a batch with the key is being written. One reader may already
   * have found the new record on disk, and no later reader may then get the old one.
   */
  header(key: Uint8Array, keyHash: KeyHash): Uint8Array | undefined {
    if (this.#committingKeys?.hasKeyHash(keyHash) === true) return undefined;
    return this.index.get(key);
  }

  /**
   * Like {@link header}, but copies the header into `target`. Returns the record's approximate
   * size, or undefined if the header is unknown.
   */
  copyHeader(key: Uint8Array, keyHash: KeyHash, target: Uint8Array): number | undefined {
    if (this.#committingKeys?.hasKeyHash(keyHash) === true) return undefined;
    return this.index.copyHeader(key, target);
  }

  /**
   * Returns the header of the key's newest record that is synced, also in a stage, or undefined if it
   * is not in memory. A batch in flight does not count. The next call overwrites the result.
   */
  peekHeader(key: Uint8Array, keyHash: KeyHash): Uint8Array | undefined {
    const staged = this.stages.findSynced({ key, keyHash });
    if (staged !== undefined) return staged.record;
    return this.index.copyHeader(key, this.#peeked) === undefined ? undefined : this.#peeked;
  }

  /** Like {@link copyHeader}, for a batch of keys. See {@link KeyIndex.copyHeaders}. */
  copyHeaders(lookups: readonly HeaderLookup[], target: DataView): void {
    this.index.copyHeaders(lookups, target);
    const group = this.#committingKeys;
    if (group === undefined) return;
    for (const lookup of lookups) if (group.hasKeyHash(lookup.keyHash)) lookup.size = undefined;
  }

  /**
   * Like {@link header}, but takes a LevelDB key instead of a user key. The store calls this to
   * learn which value a read should find. It does not mark the key as recently used, because
   * background work reads all keys.
   *
   * It returns undefined for a record that exceeds one shard of LevelDB's block cache. Without an
   * expected header, the store reads only that record's block, instead of one block in every
   * LevelDB level.
   */
  expectedHeader(storeKey: Uint8Array): Uint8Array | undefined {
    if (!isRecordKey(storeKey)) return undefined;
    const key = userKeyOf(storeKey);
    const header = new Uint8Array(HEADER_BYTES);
    const bytes = this.copyHeader(key, hashKey(key, this.keyGroups), header);
    const shardBytes = this.memoryPlan.blockCacheBytes / BLOCK_CACHE_SHARDS;
    return bytes === undefined || bytes > shardBytes ? undefined : header;
  }

  /**
   * Returns whether the key is known to have no record. This is safe while a batch is in flight.
   */
  isAbsent(key: Uint8Array, keyHash: KeyHash): boolean {
    return !this.mayHave(key) && this.#committingKeys?.hasKeyHash(keyHash) !== true;
  }

  /**
   * Like {@link header}, for the whole record. The result is a view: copy it before the cache
   * changes.
   */
  record(key: Uint8Array, keyHash: KeyHash): Uint8Array | undefined {
    const header = this.header(key, keyHash);
    return header && this.findRecord(header);
  }

  /** Returns a view of the cached record with this header, if there is one. */
  findRecord(header: Uint8Array): Uint8Array | undefined {
    return this.#recordCache.get(this.#recordCache.find(header));
  }

  /**
   * A counter of changes to the store. Capture it before reading the disk, and pass it to
   * {@link verifyRead} and {@link cacheRead} with the result.
   */
  get changeSeq(): number {
    return this.#changeTimes.now;
  }

  /** Whether the key has not changed since `changeSeq`, and is not being written now. */
  isUnchanged(keyHash: KeyHash, changeSeq: number): boolean {
    return (
      this.#changeTimes.isUnchanged(keyHash, changeSeq) &&
      this.#committingKeys?.hasKeyHash(keyHash) !== true
    );
  }

  /**
   * Checks the result of a read that began at `changeSeq`, and returns true if it can be trusted.
   * Otherwise marks the key as corrupt.
   *
   * The record must pass its checksum. The result must also agree with the index, because damage to
   * a key or to LevelDB's own fields breaks no checksum. Such damage *hides* the record: the read
   * finds an older record, or none.
   */
  verifyRead(
    key: Uint8Array,
    keyHash: KeyHash,
    record: Uint8Array | undefined,
    changeSeq: number,
  ): boolean {
    if (record !== undefined && !isIntact(keyHash, record)) {
      this.markCorrupt(key, keyHash);
      return false;
    }
    // The index can be compared with the result only if no write may have overlapped the read.
    if (this.isRemoving || !this.isUnchanged(keyHash, changeSeq)) return true;
    if (!this.index.contradicts(key, record)) return true;
    // Verify the store's files in the background. The rejection can be ignored, because the store
    // also reports damage to the code that opened it.
    this.store.checkFiles?.().catch(() => {});
    this.invalidate(key, keyHash);
    const isHidden = true;
    this.corrupt.add(key, keyHash, isHidden);
    return false;
  }

  /**
   * Caches an intact record that was read, unless it may have been replaced since the read began.
   */
  cacheRead(key: Uint8Array, keyHash: KeyHash, record: Uint8Array, changeSeq: number): void {
    if (!this.#changeTimes.isUnchanged(keyHash, changeSeq)) return;
    // If a batch is in flight, its record of the key will overwrite this entry afterwards.
    if (!this.index.markUsed(key)) this.index.set(key, record);
    if (this.#recordCache.find(record) === NOT_CACHED)
      this.#recordCache.add(record, this.index.size);
  }

  /**
   * Returns whether the record with this header is known to be on disk. No batch may be in flight.
   *
   * It is always false for a record that expires. Tombstone GC may have passed the expiry time, and
   * the record then counts as absent. A header does not include that time, so it cannot tell.
   */
  isOnDisk(key: Uint8Array, header: Uint8Array): boolean {
    invariant(this.#committingKeys === undefined, DURING_BATCH);
    if (header.length !== HEADER_BYTES || hasExpiry(header)) return false;
    const indexed = this.index.get(key);
    return indexed !== undefined && haveSameHeader(indexed, header);
  }

  /**
   * Call this before writing the batch of `group`, in which `winners` have new records. Afterwards
   * call {@link finishCommit} or {@link onCommitFailed}.
   */
  beforeCommit(group: CommittingKeys, winners: readonly GroupKeyState[]): void {
    this.#committingKeys = group;
    const newKeys: Uint8Array[] = [];
    for (const keyState of winners) if (keyState.stored === undefined) newKeys.push(keyState.key);
    this.sortedKeys.beforeWrite(newKeys);
  }

  /** Invalidates the keys of a failed batch, which may or may not be on disk. */
  onCommitFailed(winners: readonly GroupKeyState[]): void {
    this.snapshots?.releaseAll('a write to its disk failed');
    this.#committingKeys = undefined;
    for (const { key } of winners) this.index.markUnindexed(key);
    this.#invalidateAllKeys();
  }

  /**
   * Reports that the new records are on disk. Call this before responding to the requests, and
   * before {@link finishCommit}.
   */
  onSynced(winners: readonly GroupKeyState[]): void {
    for (const keyState of winners) {
      const winner = keyState.winner as Uint8Array;
      this.trees.replace(keyState.keyHash, keyState.stored, winner);
      this.open.onStored(keyState.key, winner);
      keyState.lockAgeMs = this.lockAges.onStored(keyState.key, winner);
    }
    this.changeBuffer.onWritten(winners);
  }

  /** Caches the records that the group has read or written, and ends the commit. */
  finishCommit(
    keysReadFromDisk: readonly GroupKeyState[],
    winners: readonly GroupKeyState[],
  ): void {
    for (const { key, stored, storedBytes, winner } of keysReadFromDisk) {
      if (stored !== undefined && winner === undefined) this.index.set(key, stored, storedBytes);
    }
    const keys = winners.map(({ key }) => key);
    const records = winners.map(({ winner }) => winner as Uint8Array);
    // For each key: by how many bytes its record has shrunk, or undefined if it was not indexed.
    const indexedShrinkBytes = this.index.setMany(keys, records);
    for (let i = 0; i < winners.length; i++) {
      const { key, keyHash, stored, storedBytes = stored?.length } = winners[i] as GroupKeyState;
      const record = records[i] as Uint8Array;
      // For a key that was not indexed, `storedBytes` is the size of the old record. A new key has
      // none, and so releases 0 bytes.
      const oldBytes = storedBytes ?? record.length;
      this.#addReleasedBytes(indexedShrinkBytes[i] ?? oldBytes - record.length);
      // If the old record was cached, cache the new one, so that a frequently read key stays in
      // memory.
      const keyCount = this.index.size;
      const wasCached = stored !== undefined && this.#recordCache.replace(stored, record, keyCount);
      if (!wasCached && isReadByNextRound(key, record)) this.#recordCache.add(record, keyCount);
      this.#changeTimes.recordChange(keyHash);
    }
    this.tableShare.update();
    this.sortedKeys.afterWrite();
    this.#committingKeys = undefined;
  }

  /** Reports that the key's record, which had this header, has been deleted from the disk. */
  onRemoved(key: Uint8Array, keyHash: KeyHash, header: Uint8Array): void {
    this.#addReleasedBytes(this.index.remove(key) ?? header.length);
    this.sortedKeys.remove(key);
    // A load of the index reads from an earlier snapshot, and could add the deleted record back.
    // Marking the key prevents that, because the load skips unindexed keys.
    if (!this.indexLoader.isComplete) this.index.markUnindexed(key);
    this.#changeTimes.recordChange(keyHash);
    this.trees.replace(keyHash, header, undefined);
    this.open.onStored(key, undefined);
  }

  /** Reports that the key's record on disk is corrupt. */
  markCorrupt(key: Uint8Array, keyHash: KeyHash): void {
    this.invalidate(key, keyHash);
    this.corrupt.add(key, keyHash);
  }

  /**
   * Reports that the key has been repaired, and that the digest of its Merkle tree leaf (segment)
   * has been recomputed. `record` is undefined if the key now has none.
   */
  onRepaired(key: Uint8Array, keyHash: KeyHash, record?: Uint8Array): void {
    this.changeBuffer.onRepaired(key, keyHash, record);
    this.invalidate(key, keyHash);
    this.lockAges.clear();
    this.corrupt.delete(key);
    // If the record is a tombstone or expires, note when tombstone GC can drop it.
    if (record) this.trees.dropTimes(partitionOf(keyHash)).track(segmentOf(keyHash), record);
    this.open.onStored(key, record);
  }

  /** Forgets everything, because the disk may have changed. */
  clear(): void {
    // Watches may have missed changes, so end the recording from which they read.
    this.changeBuffer.endEpoch();
    this.#invalidateAllKeys();
    this.#changeTimes.invalidateReads();
    this.indexLoader.clear();
    this.trees.clear();
    this.corrupt.clear();
  }

  /** Empties the index, and starts reloading it in the background. No batch may be in flight. */
  reloadIndex(): void {
    invariant(this.#committingKeys === undefined, DURING_BATCH);
    this.#changeTimes.recordAllChanged();
    this.sortedKeys.clear();
    this.indexLoader.startLoad();
  }

  /** Like {@link reloadIndex}, but also discards and rebuilds the Merkle trees. */
  rebuild(): void {
    this.#invalidateAllKeys();
    this.trees.clear();
    this.reloadIndex();
  }

  /** Invalidates the key's cached state, and stops reads in flight from caching an older record. */
  invalidate(key: Uint8Array, keyHash: KeyHash): void {
    this.index.markUnindexed(key);
    // The key may or may not exist on disk now, so scans must look at it.
    this.sortedKeys.add(key);
    this.#changeTimes.recordChange(keyHash);
  }

  #addReleasedBytes(bytes: number): void {
    this.releasedBytes = Math.max(this.releasedBytes + bytes, 0);
  }

  #invalidateAllKeys(): void {
    this.lockAges.clear();
    this.#changeTimes.recordAllChanged();
    this.sortedKeys.clear();
  }
}

/**
 * Predicts whether a record is worth caching. A key that has had a Paxos round is likely to have
 * another, whose prepare reads the whole record. Transaction intents and decisions are usually
 * replaced without a prepare.
 */
function isReadByNextRound(key: Uint8Array, record: Uint8Array): boolean {
  return !isPlainRecord(record) && !hasIntent(record) && !isDecisionKey(key);
}
