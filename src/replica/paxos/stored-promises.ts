// The on-disk format of Paxos promises, and their loading at startup. Promises are stored in
// numbered, checksummed *entries*, each of which holds the promises of one disk batch. A promise
// has *ended* once the key's record, or the version up to which its partition drops tombstones (the
// tombstone GC *horizon*), has reached its ballot.

import { compareHorizons, type HorizonState } from '../../core/records/horizon.js';
import { hashKey } from '../../core/cluster/key-groups.js';
import { hash32 } from '../../core/records/hash.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { isIntact, VERSION_OFFSET } from '../../core/records/record.js';
import { compareBytesAt, readU16, VERSION_BYTES, writeU16 } from '../../core/records/version.js';
import { readCursorPages, StoreError, type Store } from '../../io/ports/store.js';
import { ALL_PROMISES, parsePromisesKey, promisesKey, recordKey } from '../store/layout.js';
import { lookUp, type Lookup } from '../store/lookup.js';
import { seal, unseal } from '../store/meta.js';

// The layout of a promise in an entry: in-doubt flag (1 byte), ballot, key length (2 bytes), key.
const BALLOT_AT = 1;
const LENGTH_AT = BALLOT_AT + VERSION_BYTES;
const KEY_AT = LENGTH_AT + 2;

const ENTRIES_PER_READ = 16;
/** This is small, because whole records are read for these keys. */
const KEYS_PER_READ = 64;

export interface StoredPromise {
  readonly key: Uint8Array;
  /** 16 bytes. */
  readonly ballot: Uint8Array;
  /**
   * Whether the key's record was stored by a repair despite this promise, and so must not be read
   * until a new Paxos round. Default: false.
   */
  readonly isInDoubt?: boolean;
}

/** An entry that was found on disk. */
export interface StoredEntry {
  /** Entries are numbered in the order in which they are written, across restarts. */
  readonly number: number;
  /** The number of promises in the entry, including those that have ended. */
  readonly size: number;
  /** The promises that have not ended. */
  readonly promises: readonly StoredPromise[];
}

/** Encodes these promises, with a checksum, as the value of entry `number`. */
export function sealPromises(number: number, promises: readonly StoredPromise[]): Uint8Array {
  let length = 0;
  for (const { key } of promises) length += KEY_AT + key.length;
  const bytes = Buffer.allocUnsafe(length);
  let offset = 0;
  for (const { key, ballot, isInDoubt } of promises) {
    bytes[offset] = isInDoubt === true ? 1 : 0;
    bytes.set(ballot, offset + BALLOT_AT);
    writeU16(bytes, offset + LENGTH_AT, key.length);
    bytes.set(key, offset + KEY_AT);
    offset += KEY_AT + key.length;
  }
  return seal(promisesKey(number), bytes);
}

/**
 * Reads all entries in the order of their numbers. Omits the promises that have ended, because the
 * record on disk or the committed tombstone GC horizon is at or above their ballot. Rejects with
 * a 'corrupt' StoreError if an entry fails its checksum.
 */
export async function loadPromises(
  store: Store,
  horizons: readonly HorizonState[],
  keyGroups: boolean,
): Promise<StoredEntry[]> {
  const entries: StoredEntry[] = [];
  for await (const found of readCursorPages(store.cursor(ALL_PROMISES), ENTRIES_PER_READ)) {
    for (const [storeKey, sealed] of found) {
      const promises = unsealPromises(storeKey, sealed);
      const live = await filterLive(store, horizons, keyGroups, promises);
      entries.push({ number: parsePromisesKey(storeKey), size: promises.length, promises: live });
    }
  }
  return entries;
}

/** Whether `record` is an intact record of the key, at or above the ballot. */
export function isAtOrAbove(key: Uint8Array, record: Lookup, ballot: Uint8Array): boolean {
  return (
    record instanceof Uint8Array &&
    isIntact(hash32(key), record) &&
    compareBytesAt(record, VERSION_OFFSET, ballot, 0, VERSION_BYTES) >= 0
  );
}

async function filterLive(
  store: Store,
  horizons: readonly HorizonState[],
  keyGroups: boolean,
  promises: readonly StoredPromise[],
): Promise<StoredPromise[]> {
  const live: StoredPromise[] = [];
  for (let offset = 0; offset < promises.length; offset += KEYS_PER_READ) {
    const chunk = promises.slice(offset, offset + KEYS_PER_READ).filter(({ key, ballot }) => {
      const horizon = horizons[partitionOf(hashKey(key, keyGroups))];
      return horizon === undefined || compareHorizons(ballot, horizon.committed) > 0;
    });
    const storeKeys = chunk.map(({ key }) => recordKey(key));
    const records = await lookUp(store, storeKeys);
    for (const [i, promise] of chunk.entries()) {
      if (!isAtOrAbove(promise.key, records[i], promise.ballot)) live.push(promise);
    }
  }
  return live;
}

function unsealPromises(storeKey: Uint8Array, sealed: Uint8Array): StoredPromise[] {
  const bytes = unseal(storeKey, sealed);
  if (bytes === undefined)
    throw new StoreError('corrupt', 'a stored Paxos promise fails its checksum');
  const promises: StoredPromise[] = [];
  let offset = 0;
  while (offset < bytes.length) {
    const end = offset + KEY_AT + readU16(bytes, offset + LENGTH_AT);
    promises.push({
      key: bytes.subarray(offset + KEY_AT, end),
      ballot: bytes.subarray(offset + BALLOT_AT, offset + LENGTH_AT),
      isInDoubt: bytes[offset] === 1,
    });
    offset = end;
  }
  return promises;
}
