// Opens and closes a node's data folder: checks who owns it, loads its metadata, and records each
// start. Other nodes remember the folder's incarnation and commit counter, and so notice when this
// node comes back with an old copy.

import {
  createFixedSettingError,
  requireSameKeyGroups,
  verifyKeyGroups,
} from './key-groups-check.js';
import { findCellsMismatch, hasKeyGroups } from '../../core/cluster/cluster-id.js';
import type { Roster } from '../../core/members/member-list.js';
import { NO_BYTES } from '../../core/bytes.js';
import { KvError } from '../../core/errors.js';
import type { HorizonState } from '../../core/records/horizon.js';
import {
  nextIncarnation,
  INCARNATION_BYTES,
  INCARNATION_NONCE_BYTES,
} from '../../core/cluster/incarnation.js';
import type { ReplicaState, NodeStartRecord } from '../../io/messages/peer-rpcs.js';
import {
  StoreError,
  readCursorPages,
  type Store,
  type StoreBatch,
  type StoreOpener,
  type StoreRange,
} from '../../io/ports/store.js';
import { buildStartupIdentity, type StoredIdentity } from './stored-identity.js';
import { toStoreKvError } from '../failure.js';
import { loadHorizons } from '../store/horizon-table.js';
import { ALL_RECORDS, SENTINEL_KEY, WHOLE_STORE } from '../store/layout.js';
import {
  CLEAN_STOP_KEY,
  CLOCK_BOUND_KEY,
  CLUSTER_KEY,
  COMMIT_COUNTER_KEY,
  FORMAT_KEY,
  IDENTITY_KEY,
  INCARNATION_KEY,
  MEMBER_LIST_KEY,
  PEERS_KEY,
  readMeta,
  readMetaNumber,
  readMetas,
  seal,
  sealNumber,
  SERVING_STATE_KEY,
  STARTS_KEY,
  sealJson,
  readJson,
} from '../store/meta.js';
import { createStart, decodeStarts, encodeStarts } from './starts.js';
import { ReopeningStore } from '../store/reopening-store.js';
import { loadPromises, type StoredEntry } from '../paxos/stored-promises.js';
import type { Stage } from '../stages/stage.js';
import { loadStages } from '../stages/stage-table.js';
import type { Features } from '../../core/cluster/features.js';
import { NOT_FINALIZED, readFormat, writeFormat, addNeedsOfCluster } from './folder-format.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';

/** The cluster and node that own a folder. */
export interface FolderIdentity {
  readonly clusterId: string;
  /** For display only. Folders are matched by `clusterId`. */
  readonly clusterName: string;
  readonly nodeId: string;
}

/**
 * Whether the node may serve from the folder:
 *
 * - `serving`: as far as the folder shows, it has every write that the node has acknowledged.
 *   Another node may still reveal that it is an old copy, by remembering later commits.
 * - `waiting`: the folder was empty, so the node is new or has lost all its data.
 * - `refilling`: the node has lost data, and is being rebuilt.
 */
export interface StoredServingState {
  readonly state: ReplicaState;
  /** Tells operators what happened to the folder. Empty when serving. */
  readonly reason: string;
}

export interface FolderOptions extends Pick<SystemPorts, 'clock' | 'random'> {
  readonly identity: FolderIdentity;
  /** The initial members according to the node's settings. Used only in an error message. */
  readonly firstList: Roster;
  /** The operator confirms that the folder has lost nothing, even if it appears to have. */
  readonly trustFolder: boolean;
  /** The features that this release supports. */
  readonly knows: readonly string[];
}

const ENTRIES_PER_READ = 1_000;
/**
 * The value of a permanent entry just before the stages. It stops LevelDB iterators, which would
 * otherwise step over all deleted stages in search of a live key.
 */
const SENTINEL = seal(SENTINEL_KEY, NO_BYTES);

/** The open store, and the metadata that was loaded from it. */
export interface DataFolder {
  readonly store: ReopeningStore;
  readonly incarnation: Uint8Array;
  readonly servingState: StoredServingState;
  /** Whether the folder is empty because no node has ever served from it. */
  readonly isUnused: boolean;
  /**
   * The random id that the members agreed on at the cluster's first start, and this node's votes on
   * it. Unlike `clusterId`, it tells apart two clusters with the same configuration.
   */
  readonly clusterIdentity: StoredIdentity;
  /** The features that this release supports, and those that the folder requires. */
  readonly features: Features;
  /** The encoded membership state (`MemberListStore`). Absent until a membership change is seen. */
  readonly memberList?: Buffer | undefined;
  /** The other nodes' last known incarnations and commit counters, as encoded by `PeerMemory`. */
  readonly peers: Uint8Array | undefined;
  /** False if the node crashed or its disk was taken away. True for a new folder. */
  readonly stoppedCleanly: boolean;
  /** The sequence number of the last batch written to the folder. */
  readonly commitCounter: number;
  /**
   * The commit counter that was on disk before this start. Opening the folder is itself a commit.
   */
  readonly foundCommitCounter: number;
  /** The last starts on this folder, including this one; empty for a new folder. */
  readonly starts: readonly NodeStartRecord[];
  /** The wall time of every version that the node has issued is at most this. */
  readonly clockBoundMs: number;
  /** For each partition, the versions up to which its tombstones are garbage-collected. */
  readonly horizons: readonly HorizonState[];
  /** The Paxos promises that have not ended. */
  readonly promises: readonly StoredEntry[];
  readonly stages: readonly Stage[];
}

/**
 * Opens the folder of this node, and initializes it if it is empty. Rejects with a KvError, without
 * changing anything, if the folder belongs to another node or cluster (WRONG_CLUSTER), has a format
 * that this release does not know (INCOMPATIBLE), is locked by another process (LOCKED), or cannot
 * be read or written (STORE_FAILED).
 *
 * If the write-ahead log is damaged, writes have been lost, so the node gets a new incarnation,
 * which is on disk when this resolves. The same happens at every start of a node that has yet to be
 * rebuilt, because its folder may be an old copy.
 */
export async function openDataFolder(
  opener: StoreOpener,
  options: FolderOptions,
): Promise<DataFolder> {
  const { nodeId } = options.identity;
  let store: ReopeningStore | undefined;
  try {
    const isLogDamaged = (await opener.verify()) === 'damaged';
    store = await ReopeningStore.open(opener);
    const folder = (await isEmpty(store))
      ? await initialize(store, options, isLogDamaged)
      : await loadExisting(store, options, isLogDamaged);
    if (isLogDamaged) await opener.acceptDamage();
    return folder;
  } catch (error) {
    // Report the first error, not one that follows from it.
    await store?.close().catch(() => {});
    throw toStoreKvError(error, nodeId);
  }
}

/**
 * Writes the clean shutdown marker, together with the entries that `fill` adds, and closes the
 * store. If `isStoreHealthy` is false, the store has failed, and nothing is written.
 */
export async function closeDataFolder(
  folder: DataFolder,
  isStoreHealthy: boolean,
  fill: (batch: StoreBatch) => void = () => {},
): Promise<void> {
  try {
    if (isStoreHealthy) {
      const marker = seal(CLEAN_STOP_KEY, NO_BYTES);
      const batch = folder.store.batch().put(CLEAN_STOP_KEY, marker);
      fill(batch);
      await batch.commit({ sync: true });
    }
  } finally {
    await folder.store.close();
  }
}

/** Returns whether the folder is waiting to be rebuilt and has no records yet. Changes nothing. */
export async function awaitsFirstRecord(opener: StoreOpener): Promise<boolean> {
  // Damage to the write-ahead log must be recorded first, because opening the store deletes the
  // log.
  await opener.verify();
  const store = await opener.open();
  try {
    if (await isEmpty(store)) return false;
    return (
      (await readServingState(store)).state === 'refilling' && (await isEmpty(store, ALL_RECORDS))
    );
  } finally {
    await store.close();
  }
}

/**
 * Rewrites the folder's identifying metadata if a salvaged store has lost any of it. Rejects with a
 * StoreError if nothing in the store can be read.
 */
export async function restoreSalvagedMetadata(
  store: ReopeningStore,
  options: FolderOptions,
): Promise<void> {
  if (await isEmpty(store, { ...WHOLE_STORE, lt: SENTINEL_KEY }))
    throw new StoreError('corrupt', 'nothing in it can be read');
  const entries = [FORMAT_KEY, IDENTITY_KEY, INCARNATION_KEY, SERVING_STATE_KEY].map((key) =>
    readMeta(store, key).catch(() => undefined),
  );
  const isAnyMissing = (await Promise.all(entries)).includes(undefined);
  if (!isAnyMissing) return;
  await verifyKeyGroups(options.identity, {
    get: (key) => store.get(key),
    async visitKeys(range, visit) {
      for await (const page of readCursorPages(store.cursor(range), ENTRIES_PER_READ))
        await visit(page.map(([key]) => key));
    },
  });
  await initialize(store, options, /* isLogDamaged */ false);
}

/**
 * Writes the metadata of a new folder. `seal` and `sealJson` prefix each value with a checksum over
 * it and its key.
 */
async function initialize(
  store: ReopeningStore,
  options: FolderOptions,
  isLogDamaged: boolean,
): Promise<DataFolder> {
  const { clusterId, clusterName, nodeId } = options.identity;
  const incarnation = newIncarnation(undefined, options);
  const foundState = isLogDamaged ? LOG_DAMAGED : FOUND_EMPTY;
  const servingState = options.trustFolder ? SERVING : foundState;
  const history = options.trustFolder ? 'trusted' : HISTORY_BY_STATE[foundState.state];
  const clusterIdentity = buildStartupIdentity(undefined, history, incarnation);
  const finalized = addNeedsOfCluster(NOT_FINALIZED, clusterId);
  await writeFormat(store.batch(), finalized)
    .put(IDENTITY_KEY, sealJson(IDENTITY_KEY, { clusterId, clusterName, nodeId }))
    .put(INCARNATION_KEY, seal(INCARNATION_KEY, incarnation))
    .put(SERVING_STATE_KEY, sealJson(SERVING_STATE_KEY, servingState))
    .put(CLUSTER_KEY, sealJson(CLUSTER_KEY, clusterIdentity))
    .put(SENTINEL_KEY, SENTINEL)
    .commit({ sync: true });
  return {
    store,
    incarnation,
    servingState,
    isUnused: !isLogDamaged,
    clusterIdentity,
    features: { ...finalized, knows: options.knows },
    peers: undefined,
    stoppedCleanly: true,
    commitCounter: 0,
    foundCommitCounter: 0,
    starts: [],
    clockBoundMs: 0,
    horizons: [],
    promises: [],
    stages: [],
  };
}

/** Validates and loads a folder that has been used before, and records this start in it. */
async function loadExisting(
  store: ReopeningStore,
  options: FolderOptions,
  isLogDamaged: boolean,
): Promise<DataFolder> {
  const { clusterId } = options.identity;
  const finalized = addNeedsOfCluster(await readFormat(store, options.knows), clusterId);
  const features = { ...finalized, knows: options.knows };
  await requireFolderOwner(store, options);
  const previousIncarnation = await readMeta(store, INCARNATION_KEY);
  if (previousIncarnation?.length !== INCARNATION_BYTES) throw missingEntryError('incarnation');
  const storedServingState = isLogDamaged ? LOG_DAMAGED : await readServingState(store);
  const servingState = options.trustFolder ? SERVING : storedServingState;
  // A folder that is being rebuilt, or that the operator had to vouch for, may be an old copy, so
  // it gets a new incarnation.
  const keepsIncarnation = !options.trustFolder && storedServingState.state !== 'refilling';
  const incarnation = keepsIncarnation
    ? previousIncarnation
    : newIncarnation(previousIncarnation, options);
  const history = options.trustFolder ? 'trusted' : HISTORY_BY_STATE[storedServingState.state];
  const storedClusterIdentity = await readJson<StoredIdentity>(store, CLUSTER_KEY);
  const clusterIdentity = buildStartupIdentity(
    storedClusterIdentity,
    history,
    incarnation,
    previousIncarnation,
  );
  const foundCommitCounter = await readMetaNumber(store, COMMIT_COUNTER_KEY);
  const earlierStarts = decodeStarts(await readMeta(store, STARTS_KEY));
  // Each start makes the commit counter jump ahead, so that lost commits can be detected later.
  const starts = [...earlierStarts, createStart(foundCommitCounter, options.random)];
  const { commitCounter } = starts.at(-1) as NodeStartRecord;
  const clockBoundMs = await readMetaNumber(store, CLOCK_BOUND_KEY);
  const horizons = await loadHorizons(store);
  const keyGroups = hasKeyGroups(clusterId);
  const promises = await loadPromises(store, horizons, keyGroups);
  const stages = await loadStages(store, keyGroups);
  const [peers, memberList] = await readMetas(store, [PEERS_KEY, MEMBER_LIST_KEY]);
  const stoppedCleanly = !isLogDamaged && (await readMeta(store, CLEAN_STOP_KEY)) !== undefined;
  const hasSentinel = (await store.get(SENTINEL_KEY)) !== undefined;
  const batch = writeFormat(store.batch(), features);
  // Write the sentinel only if it is missing. It sorts after nearly all keys, so a block that held
  // both it and this batch's metadata would span the whole store. Damage to that block would put
  // every key in question.
  if (!hasSentinel) batch.put(SENTINEL_KEY, SENTINEL);
  // The commit also shows that the folder can be written, before the node reports that it is ready.
  await batch
    .del(CLEAN_STOP_KEY)
    .put(INCARNATION_KEY, seal(INCARNATION_KEY, incarnation))
    .put(SERVING_STATE_KEY, sealJson(SERVING_STATE_KEY, servingState))
    .put(COMMIT_COUNTER_KEY, sealNumber(COMMIT_COUNTER_KEY, commitCounter))
    .put(STARTS_KEY, seal(STARTS_KEY, encodeStarts(starts)))
    .put(CLUSTER_KEY, sealJson(CLUSTER_KEY, clusterIdentity))
    .commit({ sync: true });
  return {
    store,
    incarnation,
    servingState,
    isUnused: storedServingState.state === 'waiting',
    clusterIdentity,
    features,
    memberList,
    peers,
    stoppedCleanly,
    commitCounter,
    foundCommitCounter,
    starts,
    clockBoundMs,
    horizons,
    promises,
    stages,
  };
}

export const SERVING: StoredServingState = { state: 'serving', reason: '' };
const FOUND_EMPTY: StoredServingState = { state: 'waiting', reason: 'its data folder was empty' };
const LOG_DAMAGED: StoredServingState = {
  state: 'refilling',
  reason: 'its data folder was damaged',
};
/**
 * The folder's history for each serving state. The history tells `buildStartupIdentity` whether the
 * node may have lost votes that it cast on the cluster identity:
 *
 * - 'whole': the folder is intact.
 * - 'new': the folder was empty.
 * - 'forgot': the folder has lost data.
 *
 * A fourth history, 'trusted', has no serving state: the operator vouches for the folder.
 */
const HISTORY_BY_STATE = { serving: 'whole', waiting: 'new', refilling: 'forgot' } as const;

async function readServingState(store: Store): Promise<StoredServingState> {
  const servingState = await readJson<StoredServingState>(store, SERVING_STATE_KEY);
  if (servingState === undefined) throw missingEntryError('serving state');
  // An unknown state may mean that the replica has lost data and must not serve.
  if (Object.hasOwn(HISTORY_BY_STATE, servingState.state)) return servingState;
  throw new KvError(
    'INCOMPATIBLE',
    `the data folder has a replica in the state '${servingState.state}', which this release does not know; use the release that wrote it`,
  );
}

/** Creates the incarnation that follows `previousIncarnation`, or the first one. */
export function newIncarnation(
  previousIncarnation: Uint8Array | undefined,
  options: FolderOptions,
): Uint8Array {
  const nonce = options.random.bytes(INCARNATION_NONCE_BYTES);
  return nextIncarnation(previousIncarnation, options.clock.wallMs(), nonce);
}

async function isEmpty(store: Store, range: StoreRange = WHOLE_STORE): Promise<boolean> {
  const cursor = store.cursor(range);
  try {
    return (await cursor.next(1)).length === 0;
  } finally {
    // One entry settles the question, so damage beyond it does not matter here.
    await cursor.close().catch(() => {});
  }
}

async function requireFolderOwner(store: Store, options: FolderOptions): Promise<void> {
  const { identity: expected, firstList } = options;
  const found = await readJson<FolderIdentity>(store, IDENTITY_KEY);
  if (found === undefined) throw missingEntryError('identity');
  if (found.clusterId !== expected.clusterId) {
    if (found.clusterName === expected.clusterName) requireSameKeyGroups(found, expected);
    const cells = findCellsMismatch(found.clusterId, expected.clusterName, firstList);
    if (cells)
      throw createFixedSettingError(
        expected.nodeId,
        cells,
        'To add cells, see `kvctl cluster add --help`.',
      );
    throw new KvError(
      'WRONG_CLUSTER',
      found.clusterName === expected.clusterName
        ? `the data folder belongs to a cluster of the same name '${found.clusterName}' with another member list or replication factor (its id is ${found.clusterId}, this one's is ${expected.clusterId})`
        : `the data folder belongs to cluster '${found.clusterName}' (${found.clusterId}), not to '${expected.clusterName}' (${expected.clusterId})`,
      {
        node: expected.nodeId,
        advice:
          'The flags for name, members, replication and cells are fixed at the first start. Use the original values, or another data folder. To change members, see `kvctl cluster --help`.',
      },
    );
  }
  if (found.nodeId !== expected.nodeId) {
    throw new KvError(
      'WRONG_CLUSTER',
      `the data folder belongs to node '${found.nodeId}', not to '${expected.nodeId}'`,
      {
        node: expected.nodeId,
        advice: 'Each node has its own data folder: correct the node id or the folder.',
      },
    );
  }
}

function missingEntryError(what: string): StoreError {
  return new StoreError('corrupt', `its ${what} is missing`);
}
