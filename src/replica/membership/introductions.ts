// Builds and responds to *introductions*: the handshake by which a node finds out that it has lost
// data. (introduced-peer.ts decides when to send one.)
//
// A node's *progress* is its incarnation plus its *commit counter* (the number of the last batch
// that it wrote to disk). In an introduction, each node sends its own progress, and the progress
// that it remembers of the other.
//
// For example, A has seen B at commit 900, and B then restarts from an old copy of its disk, at
// commit 700. A's introduction tells B about commit 900, so B knows that it has lost writes. B
// stops serving, takes a new incarnation, has the other nodes record it, and is rebuilt from them.

import { compareIncarnations } from '../../core/cluster/incarnation.js';
import { DONE, type RpcResponse, type RpcRequest, type Done } from '../../io/messages/peer-rpcs.js';
import type { Incarnations, ReplicaFailure } from '../../io/messages/peer.js';
import type { RpcServer } from '../rpc-dispatcher.js';
import type { ClusterIdentity } from './cluster-identity.js';
import { catchWriteFailure, refused } from '../failure.js';
import type { GroupCommit } from '../commit/group-commit.js';
import { PEERS_KEY, seal } from '../store/meta.js';
import { NO_COMMIT_SEEN, type PeerMemory } from './peer-memory.js';
import type { ServingState } from './serving-state.js';
import type { MemberListStore } from './member-list-store.js';
import type { NodeFeatures } from './node-features.js';

/** The wire format reads a list version of 0 as absent, so a node that has no list yet reports 1. */
const MIN_REPORTED_LIST_VERSION = 1;

/** The components of the local replica whose state an introduction reports. */
export interface IntroducedReplica extends RpcServer {
  /** Whether this node may serve, and its own progress. */
  readonly servingState: ServingState;
  /** The last known progress of every other node. */
  readonly peerMemory: PeerMemory;
  /** The random id that tells this cluster from others. */
  readonly clusterIdentity: ClusterIdentity;
  /** The features of this node's release, by which nodes check that they are compatible. */
  readonly features: NodeFeatures;
  readonly memberList: MemberListStore;
  /** A random id of this process. It is also the writer id in the versions that it issues. */
  readonly writer: string;
}

/** Handles the `introduce` and `record-incarnation` RPCs. */
export class Introductions {
  /** The cached result of the `incarnations` getter. */
  #incarnations: Incarnations | undefined;

  constructor(
    private readonly replica: IntroducedReplica,
    private readonly commit: GroupCommit,
  ) {
    replica.registerHandler('introduce', async (request) => this.handleIntroduction(request));
    replica.registerHandler('record-incarnation', (request) => this.recordIncarnation(request));
  }

  /**
   * This node's incarnation and those that it knows of other nodes, which are sent with every
   * response. This is the same object until one of them changes.
   */
  get incarnations(): Incarnations {
    const { incarnation } = this.replica.servingState;
    const { known } = this.replica.peerMemory;
    if (this.#incarnations?.incarnation !== incarnation || this.#incarnations.known !== known) {
      this.#incarnations = { incarnation, known };
    }
    return this.#incarnations;
  }

  /** Builds the introduction that this node, `selfId`, sends to the node `peerId`. */
  buildIntroduction(peerId: string, selfId: string): RpcRequest<'introduce'> {
    const { writer: processId, servingState } = this.replica;
    return {
      nodeId: selfId,
      // `start` identifies this process, to tell apart two processes that claim the same node id.
      start: processId,
      // The recent starts on this data folder. Each shows a range of commit numbers that the folder
      // does not contain.
      starts: servingState.starts,
      ...this.#buildCommonFields(peerId),
    };
  }

  /** Handles another node's introduction, and returns this node's side of the handshake. */
  handleIntroduction(request: RpcRequest<'introduce'>): RpcResponse<'introduce'> {
    // If the sender remembers more progress than this node has, this node stops serving.
    //
    // The sender's own progress is not recorded here. Only serving nodes have data to lose, and the
    // request does not say whether the sender is serving.
    this.replica.servingState.detectDataLoss(request.nodeId, request.remembers);
    const { memberList, servingState } = this.replica;
    return {
      kind: 'reply',
      ...this.#buildCommonFields(request.nodeId),
      state: servingState.state,
      // The presence of this field tells the sender that the membership may have changed.
      ...(memberList.mayHaveChanged && {
        listVersion: Math.max(memberList.layout.list.version, MIN_REPORTED_LIST_VERSION),
      }),
    };
  }

  /** Builds the fields that an introduction and its response have in common. */
  #buildCommonFields(peerId: string) {
    const { servingState, clusterIdentity, features, peerMemory } = this.replica;
    // The peer's progress as this node last saw it, if it has ever met the peer.
    const remembers = peerMemory.of(peerId);
    const identityAndFeatures = { clusterIdentity: clusterIdentity.id, features: features.report };
    return { ...servingState.progress, ...identityAndFeatures, ...(remembers && { remembers }) };
  }

  /**
   * Records the new incarnation of a node that has lost data. From now on, even before the
   * incarnation is on disk, every response from this node carries it.
   *
   * For example, n2 acknowledges a write and then loses its disk. This node's response to the same
   * write names n2's new incarnation, so the coordinator stops counting n2's acknowledgement.
   */
  async recordIncarnation(
    request: RpcRequest<'record-incarnation'>,
  ): Promise<Done | ReplicaFailure> {
    const { nodeId, incarnation } = request;
    const remembered = this.replica.peerMemory.of(nodeId);
    if (remembered !== undefined && compareIncarnations(incarnation, remembered.incarnation) < 0) {
      return refused('STALE', `a later incarnation of ${nodeId} is known here`);
    }
    this.replica.peerMemory.learn(nodeId, incarnation, NO_COMMIT_SEEN);
    return (await catchWriteFailure(this.persist())) ?? DONE;
  }

  /** Writes what this node remembers of the others to disk. Rejects with a KvError. */
  async persist(): Promise<void> {
    try {
      // `seal` adds a checksum.
      await this.commit.putMeta(
        PEERS_KEY,
        seal(PEERS_KEY, this.replica.peerMemory.encodeAndMarkClean()),
      );
    } catch (error) {
      // Encoding has marked the entries as saved, so undo that.
      this.replica.peerMemory.markDirty();
      throw error;
    }
  }
}
