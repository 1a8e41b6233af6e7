import type { KeyHash } from '../core/cluster/key-groups.js';
import { hasKeyGroups } from '../core/cluster/cluster-id.js';
import { NO_BYTES } from '../core/bytes.js';
import type { HybridClock } from '../core/clocks/hlc.js';
import type { ResponseTimes } from '../core/load/response-times.js';
import { SMALL_MEMORY } from '../core/memory-plan.js';
import type { Version } from '../core/records/version.js';
import {
  ForwardingPeer,
  type ApplyCall,
  type Incarnations,
  type Peer,
  type PingResponse,
  type PingRequest,
  type PrepareCall,
  type ReplicaFailure,
} from '../io/messages/peer.js';
import type { RpcKind } from '../io/messages/peer-rpcs.js';
import { RpcDispatcher, type RpcHandlers } from './rpc-dispatcher.js';
import type { KeyIndex } from './cache/key-index.js';
import type { ClusterIdentity } from './membership/cluster-identity.js';
import type { ClockBound } from './commit/clock-bound.js';
import { closeDataFolder, type DataFolder } from './folder/data-folder.js';
import { STOPPING, toStoreKvError } from './failure.js';
import { Horizons } from './tombstones/horizons.js';
import type { CorruptKey } from './store/corrupt-keys.js';
import type { GroupCommit } from './commit/group-commit.js';
import type { Introductions } from './membership/introductions.js';
import type { PeerMemory } from './membership/peer-memory.js';
import { Hints } from './hints/hints.js';
import type { KnownRecords } from './commit/known-records.js';
import { RangeScans } from './reads/range-scan.js';
import { PEERS_KEY, readMeta, seal } from './store/meta.js';
import { NextTurn, ReplicaCalls } from './replica-calls.js';
import { PromiseTransfer } from './repair/promise-transfer.js';
import type { PromisedBallots } from './paxos/promised-ballots.js';
import { ReadBatching } from './reads/read-batching.js';
import { ReadGate } from './reads/read-gate.js';
import { TrailingAccepts } from './paxos/trailing-accepts.js';
import { saveTrees, loadTrees } from './merkle/saved-trees.js';
import { buildMembershipParts, buildStorageParts } from './replica-parts.js';
import type { DriftCheck } from './commit/drift-check.js';
import { ReplicaValidator } from './replica-validation.js';
import type { ServingState } from './membership/serving-state.js';
import { samplePartition, type PartitionSample } from './store/partition-sample.js';
import { checkDisk, type DiskCheck } from './repair/disk-check.js';
import { StoreError, type StoreSpace } from '../io/ports/store.js';
import { Sweeper } from './repair/sweep.js';
import { TreeRpcHandler } from './repair/tree-rpc-handler.js';
import { Trees } from './merkle/trees.js';
import type { NodeFeatures } from './membership/node-features.js';
import type { LocalReplicaOptions } from './replica-options.js';
import type { ChangeBuffer } from './commit/change-buffer.js';
import type { MemberListStore } from './membership/member-list-store.js';
import type { PlacementGate } from './membership/placement-gate.js';
import { Snapshots } from './snapshots/snapshots.js';
import type { LockAges } from './paxos/lock-ages.js';
import type { OpenRecords } from './paxos/open-records.js';
import { openOrReplaceFolder } from './folder/damaged-folder.js';
import { allPartitions } from '../core/cluster/partition-set.js';
import { STAGED_COMMITS_FEATURE } from '../core/transactions/stages/stage-body.js';
import type { StageTable } from './stages/stage-table.js';
import { PARTITIONS } from '../core/cluster/placement.js';

/**
 * The storage side of a node: the records in its data folder, and the clock that assigns versions
 * to writes. This class builds the parts in this folder in order, starts them, and exposes them to
 * the rest of the node.
 *
 * Coordinators call it through the same `Peer` interface as a remote replica.
 * Unless its {@link ServingState} is `serving`, the replica responds only to the requests by which
 * nodes find out whether they have lost data.
 */
export class LocalReplica extends ForwardingPeer {
  readonly nodeId: string;
  readonly keyGroups: boolean;
  /** Whether the replica may serve requests, which depends on whether it has lost data. */
  readonly servingState: ServingState;
  /**
   * The last disk write that each other node is known to have made. A node that comes back without
   * that write has lost data.
   */
  readonly peerMemory: PeerMemory;
  /** Handles the handshake between nodes. */
  readonly introductions: Introductions;
  /** The random id that tells this cluster from others. */
  readonly clusterIdentity: ClusterIdentity;
  /** The release features that this node supports and may use, for rolling upgrades. */
  readonly features: NodeFeatures;
  /** The member list, and this node's state for each partition. */
  readonly memberList: MemberListStore;
  /** Rejects calls that were routed with an outdated member list. */
  readonly placementGate: PlacementGate;
  /**
   * The `Peer` through which this node rebuilds its own data. It responds in every serving state.
   */
  readonly whileRebuilding: Peer;
  /** The node's clock. It has observed the version of every record that was written here. */
  readonly hlc: HybridClock;
  /** The random id that makes this process's versions unique, as 16 hexadecimal characters. */
  readonly writer: string;
  /** Handles anti-entropy requests, from other nodes and from this node's own comparisons. */
  readonly treeRpcs: TreeRpcHandler;
  /** The keys whose writes other replicas have missed, and which this one must deliver. */
  readonly hints: Hints;
  /** Walks over the records of a partition, to check, repair or remove them. */
  readonly sweeper: Sweeper;
  /** The tombstone GC horizons. */
  readonly horizons: Horizons;
  /** The Paxos ballots that this replica has promised. */
  readonly promises: PromisedBallots;
  /** Copies Paxos promises from and to other replicas, after a data loss. */
  readonly promiseTransfer: PromiseTransfer;
  /** The recently changed keys, which are recorded for watches. */
  readonly changes: ChangeBuffer;
  /** The point-in-time snapshots that backups read. */
  readonly snapshots: Snapshots;
  /**
   * The in-memory index of record sizes and headers (checksum, version and flags). It may not cover
   * every key.
   */
  readonly index: KeyIndex;
  /** The provisional writes and commit decisions of transactions that have not finished. */
  readonly openRecords: OpenRecords;
  readonly stages: StageTable;
  /** Delays a read until earlier acknowledged writes to its key are visible here. */
  readonly readGate: ReadGate;
  /** How long ago each client lock was last renewed. */
  readonly lockAges: LockAges;
  /** The accepts of this node's own rounds that the replica has yet to store. */
  readonly trailingAccepts = new TrailingAccepts();
  /** The node's memory budget. */
  readonly memoryBytes: number;
  /** Counts the writes and prepares that a client waits for. Copies for repair are excluded. */
  foregroundWrites = 0;
  readonly #options: LocalReplicaOptions;
  readonly #folder: DataFolder;
  /** The store's only writer. It batches concurrent writes into one sync, a *group commit*. */
  readonly #commit: GroupCommit;
  /** Everything that is kept in memory about the stored records: index, caches and corrupt keys. */
  readonly #knownRecords: KnownRecords;
  readonly #reads: ReadBatching;
  /** Keeps an upper bound of `hlc` on disk, so that versions do not go back after a restart. */
  readonly #clockBound: ClockBound;
  readonly #scans: RangeScans;
  readonly #rpcs = new RpcDispatcher();
  readonly #driftCheck: DriftCheck;
  /** Checks and executes the calls of the `Peer` interface. */
  protected readonly inner: ReplicaCalls;
  #stopping = false;
  #closing: Promise<void> | undefined;

  constructor(
    options: LocalReplicaOptions,
    folder: DataFolder,
    /** The Merkle trees of the records on disk. */
    readonly trees: Trees,
  ) {
    super();
    const { clock, timers, log, memory = SMALL_MEMORY } = options;
    const { store } = folder;
    this.nodeId = options.identity.nodeId;
    this.keyGroups = hasKeyGroups(options.identity.clusterId);
    this.memoryBytes = memory.totalBytes;
    this.#options = options;
    this.#folder = folder;

    // 1. Storage.
    const storage = buildStorageParts(options, folder, trees);
    const { known, commit, promises, horizonTable, driftCheck, clockBound } = storage;
    this.writer = storage.writer;
    this.hlc = storage.hlc;
    this.changes = storage.changes;
    this.promises = promises;
    this.index = known.index;
    this.openRecords = known.open;
    this.stages = known.stages;
    this.lockAges = known.lockAges;
    this.#knownRecords = known;
    this.#commit = commit;
    this.#driftCheck = driftCheck;
    this.#clockBound = clockBound;

    // 2. Membership.
    const membership = buildMembershipParts(options, folder, storage, this.#rpcs);
    const { memberList, placementGate } = membership;
    this.peerMemory = membership.peerMemory;
    this.servingState = membership.servingState;
    this.clusterIdentity = membership.clusterIdentity;
    this.features = membership.features;
    this.introductions = membership.introductions;
    this.memberList = memberList;
    this.placementGate = placementGate;

    // 3. Reads and background work. Parts that get `this` use only storage and membership.
    const records = { store, commit, known };
    this.readGate = new ReadGate(known.stages, this.trailingAccepts, commit.times, timers);
    this.#reads = new ReadBatching(store, clock, timers, horizonTable, known);
    this.#scans = new RangeScans(store, known, horizonTable, clock, timers);
    this.snapshots = new Snapshots(options, this, {
      store,
      commit,
      corrupt: known.corrupt,
      lateBytes: memory.lateBytes,
      latestMs: () => clockBound.latestMs(),
      serves: (partition) => memberList.serves(partition),
      placementVersion: () => memberList.layout.placement.version,
    });
    this.sweeper = new Sweeper(store, commit, known, options);
    this.treeRpcs = new TreeRpcHandler({
      store,
      known,
      replica: this,
      horizons: horizonTable,
      clock,
    });
    this.promiseTransfer = new PromiseTransfer(this, commit, store, known.open);
    this.horizons = new Horizons({ ...options, ...records, table: horizonTable, promises });
    this.horizons.registerHandlers(this);
    const addToNextBatch: GroupCommit['addToNextBatch'] = (fill) => commit.addToNextBatch(fill);
    this.hints = new Hints({ store, addToNextBatch, timers, log });

    // 4. The entry points for calls.
    const callDeps = {
      ...records,
      replica: this,
      validator: new ReplicaValidator({ driftCheck, corrupt: known.corrupt, gate: placementGate }),
      gate: this.readGate,
      reads: this.#reads,
      scans: this.#scans,
      rpcs: this.#rpcs,
      nextTurn: new NextTurn(timers),
      isStopping: () => this.#stopping,
    };
    this.inner = new ReplicaCalls(callDeps, /* isForRebuild */ false);
    this.whileRebuilding = new ReplicaCalls(callDeps, /* isForRebuild */ true);
  }

  /**
   * Starts the parts. Storage is built before membership, but depends on it while it runs: a write
   * must match the member list, for example. So storage gets those dependencies only here.
   */
  start(): void {
    const { memberList, placementGate, horizons, stages } = this;
    const commit = this.#commit;
    this.#knownRecords.snapshots = this.snapshots;
    this.changes.start({
      servedPartitions: () => memberList.servedPartitions,
      horizonOf: (partition) => horizons.of(partition).committed,
      isHealthy: () => this.connected && this.problem === undefined,
      whenReported: async () => {
        const failure = await stages.whenReleased();
        if (failure !== undefined) throw new Error(failure.message);
        // An empty exclusive task runs after the batch in flight.
        await commit.runExclusive(async () => undefined);
      },
    });
    commit.start({
      recheck: (call) => placementGate.recheck(call),
      checkPlacement: (call) => placementGate.checkCall(call, 'write'),
      mayStage: () => this.mayStage,
    });
    if (this.#options.trustFolder) memberList.serveLackingPartitions();
    this.hints.start();
  }

  /** The keys with corrupt records. The replica does not serve them until they are repaired. */
  get corruptKeys(): readonly CorruptKey[] {
    return this.#knownRecords.corrupt.list();
  }

  /** An id that changes whenever this replica loses data. */
  get incarnation(): Uint8Array {
    return this.servingState.incarnation;
  }

  /**
   * Whether the replica is serving. A local replica is always reachable, so this is what
   * `connected` means for it.
   */
  override get connected(): boolean {
    return this.servingState.state === 'serving';
  }

  /**
   * This node's incarnation and those it knows of other nodes. They are sent with every response.
   */
  get incarnations(): Incarnations {
    return this.introductions.incarnations;
  }

  /** Returns the header of the key's newest record, if it is in memory. The next call overwrites it. */
  peekHeader(key: Uint8Array, keyHash: KeyHash): Uint8Array | undefined {
    return this.#knownRecords.peekHeader(key, keyHash);
  }

  /** Whether the replica takes new stages. A membership change waits until it has none. */
  get mayStage(): boolean {
    return (
      this.connected &&
      !this.memberList.layout.isChanging &&
      this.features.report.final.includes(STAGED_COMMITS_FEATURE)
    );
  }

  /** How long group commits take. */
  get diskTimes(): ResponseTimes {
    return this.#commit.times;
  }

  /** The sequence number of the last group commit. */
  get commitCounter(): number {
    return this.#commit.commitCounter;
  }

  /**
   * Returns whether the current group commit has taken longer than usual, and longer than `minMs`.
   */
  isDiskOverdue(minMs: number): boolean {
    return this.#commit.times.isSilent(this.#options.clock.monotonicMs(), minMs);
  }

  /**
   * Issues a version for a request that has none. Rejects with a KvError whose outcome is 'none'
   * (no effect).
   */
  stamp(): Promise<Version> {
    return this.#clockBound.stamp();
  }

  override apply(call: ApplyCall, slot: number): void {
    if (call.source !== 'copy') this.foregroundWrites += 1;
    this.inner.apply(call, slot);
  }

  override prepare(call: PrepareCall, slot: number): void {
    this.foregroundWrites += 1;
    this.inner.prepare(call, slot);
  }

  /** Registers the handler for RPCs of this kind. Until then, they are rejected. */
  registerHandler<K extends RpcKind>(kind: K, handler: RpcHandlers[K]): void {
    this.#rpcs.registerHandler(kind, handler);
  }

  override async ping(request: PingRequest): Promise<PingResponse | ReplicaFailure> {
    if (this.#stopping) return STOPPING;
    return {
      kind: 'pong',
      ...(this.isFull && { diskFull: true }),
      nodeId: this.nodeId,
      wallMs: this.#options.clock.wallMs(),
      hlc: this.hlc.latest,
      quarantined: this.#options.quarantined(),
      commitCounter: this.#commit.commitCounter,
      incarnation: this.servingState.incarnation,
      placementVersion: this.memberList.layout.list.version,
      gossipUpdates: this.#options.gossip(request),
      // Identifies this process, to tell it from another one with the same node id.
      start: this.writer,
    };
  }

  /** Why the replica accepts no writes; undefined while it accepts them. */
  get problem(): string | undefined {
    return this.#commit.problem;
  }

  get space(): StoreSpace | undefined {
    return this.#folder.store.space;
  }

  /** Whether the replica rejects new data, because only the reserved space on its disk is left. */
  get isFull(): boolean {
    return this.space?.isFull === true;
  }

  /**
   * The approximate disk space that compaction could free, because records were removed or have
   * shrunk. The code that starts a compaction lowers it.
   */
  get releasedBytes(): number {
    return this.#knownRecords.releasedBytes;
  }

  set releasedBytes(bytes: number) {
    this.#knownRecords.releasedBytes = bytes;
  }

  /**
   * Verifies the checksums of subset number `part` of the store's files, out of `parts` subsets.
   */
  checkFiles(part: number, parts: number): Promise<void> {
    return this.#folder.store.checkFiles(part, parts);
  }

  /**
   * Reads a metadata entry that is safe to lose. Returns undefined if it is absent or unreadable.
   */
  loadMeta(key: Uint8Array): Promise<Uint8Array | undefined> {
    return readMeta(this.#folder.store, key).catch(() => undefined);
  }

  async saveMeta(key: Uint8Array, value: Uint8Array): Promise<void> {
    await this.#commit.addToNextBatch((batch) => void batch.put(key, seal(key, value)));
  }

  /**
   * Compacts a small key range that starts at `from`, to free the space of deleted entries. Returns
   * where the next range starts, or undefined after the last. Rejects with a StoreError.
   */
  compact(from?: Uint8Array): Promise<Uint8Array | undefined> {
    return this.#folder.store.compact(from);
  }

  /** Checks the stored data for damage, and reports progress. Rejects with a KvError. */
  checkDisk(signal: AbortSignal, onProgress: (progress: DiskCheck) => void): Promise<DiskCheck> {
    const deps = {
      store: this.#folder.store,
      commit: this.#commit,
      known: this.#knownRecords,
    };
    return checkDisk(deps, signal, onProgress).catch(this.#throwAsKvError);
  }

  /**
   * Finds the most frequent key group in a sample of the partition's keys. Rejects with a KvError.
   */
  samplePartition(partition: number): Promise<PartitionSample> {
    return samplePartition(this.#folder.store, partition).catch(this.#throwAsKvError);
  }

  readonly #throwAsKvError = (error: unknown): never => {
    throw error instanceof StoreError ? toStoreKvError(error, this.nodeId) : error;
  };

  /**
   * Returns the data for `kvctl node status` and metrics. Pass false to skip `storeBytes`, which
   * needs a look at every file of the store.
   */
  async status(withSize = true) {
    const [commit, known, sweeper] = [this.#commit, this.#knownRecords, this.sweeper];
    const { records, tombstones, expiring } = known.trees.totals();
    return {
      commitCounter: commit.commitCounter,
      /** Records that have become the newest of their key on disk. */
      applied: commit.applied,
      /** Writes that lost to an equal or newer record. */
      kept: commit.kept,
      /** Writes that are queued for the disk. */
      waiting: commit.waiting,
      /** The most memory that the store's tables have taken. */
      tableMemoryBytes: known.tableShare.peakBytes,
      /** Whether the key index has finished loading. */
      filterComplete: known.indexLoader.isComplete,
      treesReady: known.trees.ready,
      digest: known.trees.ready ? known.trees.combinedDigest(allPartitions()) : NO_BYTES,
      /**
       * Includes tombstones. This count and the next two are meaningless until the trees are ready.
       */
      records,
      tombstones,
      expiring,
      liveBytes: sweeper.liveBytes,
      corruptKeys: known.corrupt.size,
      /** Corrupt records that have been repaired. */
      mended: known.corrupt.repaired,
      scrubPasses: sweeper.swept / PARTITIONS,
      /** How often a sweep has found that the Merkle trees differ from the disk. */
      treesDiffered: sweeper.differed,
      driftRefusals: this.#driftCheck.refusals,
      corrupt: this.#commit.corrupt + this.#reads.corrupt,
      storeBytes: withSize
        ? await this.#folder.store.sizeBytes().catch(() => undefined)
        : undefined,
      storeReads: this.#folder.store.reads,
      stoppedCleanly: this.#folder.stoppedCleanly,
    };
  }

  /** Finishes all accepted calls, records a clean shutdown and closes the folder. Never rejects. */
  close(): Promise<void> {
    this.#closing ??= this.#close();
    return this.#closing;
  }

  async #close(): Promise<void> {
    this.#stopping = true;
    const [isStoreHealthy] = await Promise.all([
      this.hints.stop().then(() => this.#commit.stop()),
      this.horizons.hidden.stop(),
      this.#reads.stop(),
      this.#scans.stop(),
    ]);
    try {
      await closeDataFolder(this.#folder, isStoreHealthy, (batch) => {
        // Unfinished transactions are tracked only in memory. Discarding the trees makes the next
        // start read all records, and so find those transactions again.
        if (this.openRecords.size > 0) this.trees.clear();
        saveTrees(batch, this.trees, this.#commit.commitCounter);
        batch.put(PEERS_KEY, seal(PEERS_KEY, this.peerMemory.encodeAndMarkClean()));
      });
    } catch (error) {
      // Every acknowledged write is still on disk. The next start treats this shutdown as a crash.
      const { log } = this.#options;
      log.warn(
        { event: 'disk.failed', err: error },
        'the data folder could not be marked as stopped cleanly',
      );
    }
  }
}

/** Opens the data folder, and starts a replica on it. Rejects as {@link openOrReplaceFolder} does. */
export async function openLocalReplica(options: LocalReplicaOptions): Promise<LocalReplica> {
  const folder = await openOrReplaceFolder(options.opener, options);
  const trees = new Trees();
  // The Merkle trees are saved only at a clean shutdown. If they are not loaded, they are rebuilt
  // from the records in the background.
  if (folder.stoppedCleanly) {
    const isLoaded = await loadTrees(folder.store, trees, folder.foundCommitCounter);
    if (!isLoaded) trees.clear();
  }
  const replica = new LocalReplica(options, folder, trees);
  replica.start();
  return replica;
}
