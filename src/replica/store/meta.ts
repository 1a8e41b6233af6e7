// The metadata entries in a node's LevelDB store: their keys, and the functions that read and write
// them. Every value is *sealed*, that is, prefixed with a checksum.

import { Buffer } from 'node:buffer';
import { hash32, hash32Between } from '../../core/records/hash.js';
import { readU32, writeU32 } from '../../core/records/version.js';
import { StoreError, type Store } from '../../io/ports/store.js';
import { metaKey } from './layout.js';
import { KvError } from '../../core/errors.js';

/** The number of the folder's format. All later formats must keep this entry as it is. */
export const FORMAT_KEY = metaKey('format');
/** The features that a release must support to open the folder, as JSON. Format 4 lacks it. */
export const NEEDS_KEY = metaKey('needs');
/** The folder's owner: the cluster id, cluster name and node id, as JSON. */
export const IDENTITY_KEY = metaKey('identity');
/**
 * The random id that the members agreed on at the cluster's first start, and this node's votes on
 * it (stored-identity.ts). Earlier releases ignore this entry.
 */
export const CLUSTER_KEY = metaKey('cluster');
/** The id that the node changes whenever it loses data (core/cluster/incarnation.ts). */
export const INCARNATION_KEY = metaKey('incarnation');
/** Whether the node may serve from the folder, and why not, as JSON (serving-state.ts). */
export const SERVING_STATE_KEY = metaKey('standing');
/** The recorded incarnations of other nodes, and their commit counters (peer-memory.ts). */
export const PEERS_KEY = metaKey('peers');
/** The roles and revocations that the node read last (maintenance/access-watch.ts). */
export const SAVED_ACCESS_KEY = metaKey('access');
/** The member list, the votes on the next one, and the partition states (`MemberListStore`). */
export const MEMBER_LIST_KEY = metaKey('member-list');
/** The members' addresses (maintenance/members/address-book.ts). */
export const ADDRESSES_KEY = metaKey('addresses');
// The name `member-features` is taken: folders of 0.6.0 to 0.11.0 have such an entry.
/** About how many bytes a compaction would free, in decimal (space-reclaimer.ts). */
export const RELEASED_KEY = metaKey('released');
/** The snapshot time of the last completed backup, in decimal (snapshots/snapshots.ts). */
export const LAST_BACKUP_KEY = metaKey('last-backup');
/** The snapshot time of the last backup that omitted roles and revocations. */
export const LAST_BACKUP_WITHOUT_ROLES_KEY = metaKey('last-backup-without-roles');
/** A marker that exists from a clean shutdown until the next start. */
export const CLEAN_STOP_KEY = metaKey('clean-stop');
/** The sequence number of the last committed batch; 0 if absent. */
export const COMMIT_COUNTER_KEY = metaKey('commit-counter');
/**
 * The commit counters before and after each recent start, which reveal lost commits (starts.ts).
 */
export const STARTS_KEY = metaKey('starts');
/**
 * The highest wall time that a version issued by this node may have; 0 if absent (clock-bound.ts).
 */
export const CLOCK_BOUND_KEY = metaKey('clock-bound');
/**
 * Describes the Merkle trees saved at the last clean shutdown: the commit counter (6 bytes), and
 * the set of partitions that have a {@link treeKey} entry.
 *
 * Earlier releases used the name `trees`, and that entry is ignored. Their trees may be wrong,
 * because their LevelDB reads could return stale records (io/level/reads/snapshot-gate.ts).
 */
export const TREES_KEY = metaKey('trees-2');

/** Builds the key of one partition's saved tree, whose value comes from `Trees.save`. */
export function treeKey(partition: number): Uint8Array {
  return metaKey(`tree-${partition}`);
}

const SEAL_BYTES = 4;
const NUMBER_BYTES = 6;

/**
 * Prefixes the value with a checksum over it and its key, since LevelDB does not verify its reads.
 */
export function seal(key: Uint8Array, value: Uint8Array): Uint8Array {
  const sealed = Buffer.allocUnsafe(SEAL_BYTES + value.length);
  sealed.set(value, SEAL_BYTES);
  return sealInPlace(key, sealed);
}

/** Writes the checksum into the first bytes of `sealed`, whose remainder holds the value. */
function sealInPlace(key: Uint8Array, sealed: Uint8Array): Uint8Array {
  writeU32(sealed, 0, hash32Between(sealed, SEAL_BYTES, sealed.length, hash32(key)));
  return sealed;
}

export function sealJson(key: Uint8Array, value: object): Uint8Array {
  return seal(key, Buffer.from(JSON.stringify(value)));
}

/** Like {@link readMeta}, for a value written with {@link sealJson}. */
export async function readJson<T>(store: Store, key: Uint8Array): Promise<T | undefined> {
  const bytes = await readMeta(store, key);
  return bytes && (JSON.parse(bytes.toString()) as T);
}

/** Seals an unsigned integer of up to 48 bits. */
export function sealNumber(key: Uint8Array, value: number): Uint8Array {
  const sealed = Buffer.allocUnsafe(SEAL_BYTES + NUMBER_BYTES);
  sealed.writeUIntBE(value, SEAL_BYTES, NUMBER_BYTES);
  return sealInPlace(key, sealed);
}

/** The value of `key`, if there is one. Rejects with a StoreError if it fails its checksum. */
export async function readMeta(store: Store, key: Uint8Array): Promise<Buffer | undefined> {
  return unsealOrThrow(key, await store.get(key));
}

/** As {@link readMeta}, for several keys in one read. */
export async function readMetas(
  store: Store,
  keys: readonly Uint8Array[],
): Promise<(Buffer | undefined)[]> {
  const found = await store.getMany(keys);
  return keys.map((key, index) => unsealOrThrow(key, found[index]));
}

function unsealOrThrow(key: Uint8Array, sealed: Uint8Array | undefined): Buffer | undefined {
  if (sealed === undefined) return undefined;
  const value = unseal(key, sealed);
  if (value === undefined) throw checksumError(key);
  return value;
}

/** Returns a view of the value in `sealed`, or undefined if it fails its checksum. */
export function unseal(key: Uint8Array, sealed: Uint8Array): Buffer | undefined {
  const value = sealed.subarray(SEAL_BYTES);
  if (sealed.length < SEAL_BYTES || readU32(sealed, 0) !== hash32(value, hash32(key))) {
    return undefined;
  }
  return Buffer.from(value.buffer, value.byteOffset, value.length);
}

/** The number stored under `key`; 0 if there is none. Rejects as {@link readMeta} does. */
export async function readMetaNumber(store: Store, key: Uint8Array): Promise<number> {
  const bytes = await readMeta(store, key);
  if (bytes === undefined) return 0;
  if (bytes.length !== NUMBER_BYTES) throw checksumError(key);
  return bytes.readUIntBE(0, NUMBER_BYTES);
}

function checksumError(key: Uint8Array): StoreError {
  // The name follows the one-byte prefix of all metadata keys.
  const name = Buffer.from(key.subarray(1)).toString('ascii');
  return new StoreError('corrupt', `its entry '${name}' fails its checksum`);
}

/**
 * Returns the commit counter of a reopened store, and throws if it is below `syncedCounter`, the
 * number of the last batch known to be synced. A store that lacks synced batches must not serve:
 * its folder was removed, its volume is not mounted, or its write-ahead log was damaged.
 */
export async function requireCommits(store: Store, syncedCounter: number): Promise<number> {
  const commitCounter = await readMetaNumber(store, COMMIT_COUNTER_KEY);
  if (commitCounter >= syncedCounter) return commitCounter;
  throw new KvError(
    'STORE_FAILED',
    `the store has lost synced writes: it is at commit ${commitCounter}, and ${syncedCounter} was synced`,
  );
}
