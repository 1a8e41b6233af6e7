import { createMemoryStoreOpener } from '../../../src/io/memory-store.js';
import {
  StoreError,
  type Store,
  type StoreBatch,
  type StoreCursor,
  type StoreOpener,
} from '../../../src/io/ports/store.js';

/** A disk in memory that fails when the test says so. */
export interface FaultyDisk extends StoreOpener {
  /** The next commit rejects. Its batch is on disk (`written`) or not (`lost`). */
  failNextCommit: 'written' | 'lost' | undefined;
  /** The next put into a batch throws. */
  failNextPut: boolean;
  /** How many batches were discarded, as each batch that is not committed must be. */
  readonly discarded: number;
  /** How many of the next attempts to open the store fail. */
  openFailures: number;
  /** The result of `hasSpaceToOpen`. */
  hasSpace: boolean;
  /** Reads of this key fail, as LevelDB's do on a damaged block. */
  damagedKey: Uint8Array | undefined;
  /** While set, commits wait for it before they write. */
  commitGate: Promise<void> | undefined;
  /** While set, commits wait for it after their batch can be read, before they resolve. */
  commitResultGate: Promise<void> | undefined;
  /**
   * While set, reads wait for it before they return their result, which may be outdated by then.
   */
  readResultGate: Promise<void> | undefined;
  /** While set, the scan that loads the key index waits for it. */
  indexLoadGate: Promise<void> | undefined;
  /** How many keys have been read by point reads. */
  readonly keysRead: number;
  /** How many commits have begun. */
  readonly commits: number;
  /** How many entries cursors have returned: with values (`records`), and without (`keys`). */
  readonly scanned: { records: number; keys: number };
  /** The open store, for direct access by the test. */
  readonly store: Store;
}

export function createFaultyDisk(): FaultyDisk {
  const opener = createMemoryStoreOpener();
  let open: Store | undefined;
  const disk = {
    failNextCommit: undefined as FaultyDisk['failNextCommit'],
    failNextPut: false,
    discarded: 0,
    openFailures: 0,
    hasSpace: true,
    damagedKey: undefined as Uint8Array | undefined,
    commitGate: undefined as Promise<void> | undefined,
    commitResultGate: undefined as Promise<void> | undefined,
    readResultGate: undefined as Promise<void> | undefined,
    indexLoadGate: undefined as Promise<void> | undefined,
    keysRead: 0,
    commits: 0,
    scanned: { records: 0, keys: 0 },
    get store(): Store {
      if (open === undefined) throw new Error('the disk is not open');
      return open;
    },
    async open(): Promise<Store> {
      if (disk.openFailures > 0) {
        disk.openFailures -= 1;
        throw new StoreError('failed', 'the disk is still sick');
      }
      open = await opener.open();
      return withFaults(open);
    },
    hasSpaceToOpen: async () => disk.hasSpace,
    verify: () => opener.verify(),
    acceptDamage: () => opener.acceptDamage(),
    setAside: (reason: string) => opener.setAside(reason),
    salvage: () => opener.salvage(),
  };

  const checkKey = (key: Uint8Array) => {
    disk.keysRead += 1;
    if (disk.damagedKey !== undefined && Buffer.compare(key, disk.damagedKey) === 0) {
      throw new StoreError('corrupt', 'Corruption: block checksum mismatch');
    }
  };

  const withFaults = (store: Store): Store => ({
    async get(key) {
      checkKey(key);
      return store.get(key);
    },
    async getMany(keys) {
      for (const key of keys) checkKey(key);
      const records = await store.getMany(keys);
      await disk.readResultGate;
      return records;
    },
    batch: () => faultyBatch(store.batch()),
    cursor: (range) => gated(store.cursor(range), 'readResultGate'),
    sizeBytes: () => store.sizeBytes(),
    view(end) {
      const view = store.view(end);
      return {
        cursor: (range) => gated(view.cursor(range), 'indexLoadGate'),
        close: () => view.close(),
      };
    },
    compact: (from) => store.compact(from),
    close: () => store.close(),
  });

  const gated = (cursor: StoreCursor, gate: 'readResultGate' | 'indexLoadGate'): StoreCursor => ({
    async next(count) {
      await disk[gate];
      const entries = await cursor.next(count);
      for (const [, value] of entries) disk.scanned[value.length > 0 ? 'records' : 'keys']++;
      return entries;
    },
    close: () => cursor.close(),
  });

  const faultyBatch = (batch: StoreBatch): StoreBatch => ({
    put(key, value) {
      if (disk.failNextPut) {
        disk.failNextPut = false;
        throw new StoreError('failed', 'the batch takes nothing');
      }
      batch.put(key, value);
      return this;
    },
    del(key) {
      batch.del(key);
      return this;
    },
    get length() {
      return batch.length;
    },
    async commit(options) {
      disk.commits += 1;
      // A defect of the caller, so not a StoreError.
      if (!options.sync) throw new Error('a commit without sync');
      await disk.commitGate;
      const fault = disk.failNextCommit;
      disk.failNextCommit = undefined;
      if (fault !== 'lost') await batch.commit(options);
      await disk.commitResultGate;
      if (fault !== undefined) throw new StoreError('failed', 'Input/output error');
    },
    discard() {
      disk.discarded += 1;
      return batch.discard();
    },
  });

  return disk;
}

/** Makes the operations that wait for this gate block until the returned function is called. */
export function closeGate(
  disk: FaultyDisk,
  gate: 'commitGate' | 'commitResultGate' | 'readResultGate' | 'indexLoadGate' = 'commitGate',
): () => void {
  let release: (() => void) | undefined;
  disk[gate] = new Promise((resolve) => {
    release = resolve;
  });
  return () => {
    disk[gate] = undefined;
    release?.();
  };
}
