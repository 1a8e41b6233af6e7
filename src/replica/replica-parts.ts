// Builds the two lower layers of a `LocalReplica`: storage, then membership. Each part is given
// only parts that exist already, and does no work until the replica starts it.

import { toHex } from '../core/bytes.js';
import { HybridClock, maxAcceptedWallMs, maxVersionAt } from '../core/clocks/hlc.js';
import { hasKeyGroups } from '../core/cluster/cluster-id.js';
import { SMALL_MEMORY } from '../core/memory-plan.js';
import { readU32 } from '../core/records/version.js';
import { ringBytesWithin } from '../core/watch/epoch.js';
import { computeQueueBounds } from './commit/apply-queue.js';
import { ChangeBuffer } from './commit/change-buffer.js';
import { ClockBound } from './commit/clock-bound.js';
import { DriftCheck } from './commit/drift-check.js';
import { GroupCommit } from './commit/group-commit.js';
import { KnownRecords } from './commit/known-records.js';
import type { DataFolder } from './folder/data-folder.js';
import { ClusterIdentity } from './membership/cluster-identity.js';
import { Introductions } from './membership/introductions.js';
import { MemberListStore } from './membership/member-list-store.js';
import { NodeFeatures } from './membership/node-features.js';
import { PeerMemory } from './membership/peer-memory.js';
import { PlacementGate } from './membership/placement-gate.js';
import { ServingState } from './membership/serving-state.js';
import type { Trees } from './merkle/trees.js';
import { PromisedBallots } from './paxos/promised-ballots.js';
import type { LocalReplicaOptions } from './replica-options.js';
import type { RpcDispatcher, RpcServer } from './rpc-dispatcher.js';
import { CorruptKeys } from './store/corrupt-keys.js';
import { HorizonTable } from './store/horizon-table.js';

const WRITER_ID_BYTES = 8;

/** The clock, what the replica keeps in memory about its records, and the store's only writer. */
export interface StorageParts {
  /** The writer id, as hexadecimal characters. */
  readonly writer: string;
  readonly hlc: HybridClock;
  /** Rejects versions and ballots that are too far ahead of the clock. */
  readonly driftCheck: DriftCheck;
  readonly horizonTable: HorizonTable;
  readonly changes: ChangeBuffer;
  /** What is known in memory about the stored records: trees, key index, caches and stages. */
  readonly known: KnownRecords;
  readonly promises: PromisedBallots;
  readonly commit: GroupCommit;
  /** Issues versions, and keeps them increasing across restarts. */
  readonly clockBound: ClockBound;
}

/** What the replica knows about its cluster. These parts store their state by group commit. */
export interface MembershipParts {
  /** The incarnations and commit counters that this node has seen of the other nodes. */
  readonly peerMemory: PeerMemory;
  readonly servingState: ServingState;
  readonly clusterIdentity: ClusterIdentity;
  readonly features: NodeFeatures;
  readonly memberList: MemberListStore;
  /** Refuses calls that were routed with another member list, or to the wrong replica. */
  readonly placementGate: PlacementGate;
  readonly introductions: Introductions;
}

export function buildStorageParts(
  options: LocalReplicaOptions,
  folder: DataFolder,
  trees: Trees,
): StorageParts {
  const { clock, timers, random, log, maxDriftMs, memory = SMALL_MEMORY } = options;
  const { nodeId, clusterId } = options.identity;
  const { store } = folder;
  const keyGroups = hasKeyGroups(clusterId);

  const writerId = random.bytes(WRITER_ID_BYTES);
  const hlc = new HybridClock({
    wallMs: () => clock.wallMs(),
    writer: { hi: readU32(writerId, 0), lo: readU32(writerId, WRITER_ID_BYTES / 2) },
    maxDriftMs,
    // `clockBoundMs` is the stored limit on the wall time of this node's versions. Starting above
    // it keeps versions increasing across restarts.
    after: maxVersionAt(folder.clockBoundMs),
    limitMs: folder.clockBoundMs,
  });
  const driftCheck = new DriftCheck({ nodeId, hlc, clock, maxDriftMs });

  // Change counts start at a random multiple of 2^16, so that a count from before a restart does
  // not match by accident.
  const firstChangeCount = readU32(random.bytes(4), 0) * 2 ** 16;
  const horizonTable = new HorizonTable(folder.horizons, firstChangeCount, () =>
    maxAcceptedWallMs(clock.wallMs(), maxDriftMs),
  );

  const changes = new ChangeBuffer(options);
  // The size of the buffer's ring of entries, after allowing for its bookkeeping.
  changes.bytes = ringBytesWithin(memory.changeBytes);
  const corrupt = new CorruptKeys(clock, options.maxRequestMs);
  const known = new KnownRecords(store, keyGroups, options, memory, trees, corrupt, changes);
  known.stages.reset(folder.stages);
  // Tells the store which header a key should have, so that it can choose a cheaper way to read.
  store.expected = (storeKey) => known.expectedHeader(storeKey);
  store.meter = options.meter;

  const promises = new PromisedBallots(keyGroups, folder.promises, driftCheck.checkBallot);
  const startedAtMs = clock.monotonicMs();
  // The wall time of the start is computed anew each time, in case the clock has been corrected.
  const startWallMs = (): number => clock.wallMs() - (clock.monotonicMs() - startedAtMs);
  const commit = new GroupCommit({
    nodeId,
    // Whether a version with this wall time may have reached the replica before this start.
    mayPredateStart: (wallMs) => wallMs <= maxAcceptedWallMs(startWallMs(), maxDriftMs),
    promises,
    known,
    horizons: horizonTable,
    store,
    clock,
    timers,
    log,
    bounds: options.queueBounds ?? computeQueueBounds(options.memory),
    commitCounter: folder.commitCounter,
  });
  const clockBound = new ClockBound({ clock, random, maxDriftMs, hlc, commit });
  const writer = toHex(writerId);
  return { writer, hlc, driftCheck, horizonTable, changes, known, promises, commit, clockBound };
}

export function buildMembershipParts(
  options: LocalReplicaOptions,
  folder: DataFolder,
  { writer, changes, known, commit }: StorageParts,
  rpcs: RpcDispatcher,
): MembershipParts {
  const { clock, random, log, firstList } = options;
  const { nodeId } = options.identity;
  const registerHandler: RpcServer['registerHandler'] = (kind, handler) =>
    rpcs.registerHandler(kind, handler);

  const peerMemory = new PeerMemory(nodeId, folder.peers);
  const servingState = new ServingState({
    clock,
    random,
    log,
    nodeId,
    stored: folder.servingState,
    incarnation: folder.incarnation,
    starts: folder.starts,
    trusted: options.trustFolder,
    memory: peerMemory,
    commit,
  });
  const clusterIdentity = new ClusterIdentity(folder.clusterIdentity, commit, {
    registerHandler,
    get incarnation() {
      return servingState.incarnation;
    },
  });
  const node = { nodeId, registerHandler, servingState, clusterIdentity };
  const features = new NodeFeatures(node, folder, commit, firstList.replication);
  const { stages } = known;
  const memberList = new MemberListStore({ ...node, changes, stages }, commit, folder, firstList);
  return {
    peerMemory,
    servingState,
    clusterIdentity,
    features,
    memberList,
    placementGate: new PlacementGate(memberList),
    introductions: new Introductions({ ...node, peerMemory, features, memberList, writer }, commit),
  };
}
