// Builds and responds to *introductions*: the handshake in which two nodes exchange who they are
// and what they remember of each other, so that a node finds out if it has lost data. A node that
// has lost data takes a new *incarnation* id, and has the others record it. introduced-peer.ts
// drives the sending side.

import { compareIncarnations } from '../../core/cluster/incarnation.js';
import { DONE, type RpcResponse, type RpcRequest, type Done } from '../../io/messages/peer-rpcs.js';
import type { Incarnations, ReplicaFailure } from '../../io/messages/peer.js';
import type { RpcServer } from './rpc-dispatcher.js';
import type { ClusterIdentity } from './cluster-identity.js';
import { catchWriteFailure, refused } from '../failure.js';
import type { GroupCommit } from '../commit/group-commit.js';
import { PEERS_KEY, seal } from '../store/meta.js';
import type { PeerMemory } from './peer-memory.js';
import type { ServingState } from '../serving-state.js';
import type { MemberListStore } from './member-list-store.js';
import type { NodeFeatures } from './node-features.js';

/** The components of the local replica whose state an introduction reports. */
export interface IntroducedReplica extends RpcServer {
  readonly servingState: ServingState;
  readonly memory: PeerMemory;
  readonly clusterIdentity: ClusterIdentity;
  readonly features: NodeFeatures;
  readonly list: MemberListStore;
  /** A random id that identifies this process. */
  readonly writer: string;
}

/** Handles the `introduce` and `record-incarnation` RPCs. */
export class Introductions {
  #incarnations: Incarnations | undefined;

  constructor(
    private readonly replica: IntroducedReplica,
    private readonly commit: GroupCommit,
  ) {
    replica.registerHandler('introduce', async (request) => this.introduce(request));
    replica.registerHandler('record-incarnation', (request) => this.recordIncarnation(request));
  }

  /**
   * The incarnations sent with every response. This is the same object until one of them changes.
   */
  get incarnations(): Incarnations {
    const { incarnation } = this.replica.servingState;
    const { known } = this.replica.memory;
    if (this.#incarnations?.incarnation !== incarnation || this.#incarnations.known !== known) {
      this.#incarnations = { incarnation, known };
    }
    return this.#incarnations;
  }

  /** Builds the introduction that this node sends to `nodeId`. */
  buildIntroduction(nodeId: string, selfId: string): RpcRequest<'introduce'> {
    const { writer: start, servingState } = this.replica;
    return { nodeId: selfId, start, starts: servingState.starts, ...this.#describeTo(nodeId) };
  }

  /** Handles another node's introduction. */
  introduce(request: RpcRequest<'introduce'>): RpcResponse<'introduce'> {
    // The request does not say whether its sender is serving. Only serving nodes have data to lose,
    // so the sender's progress is not recorded here.
    this.replica.servingState.checkRememberedProgress(request.nodeId, request.remembers);
    const { list, servingState } = this.replica;
    return {
      kind: 'reply',
      ...this.#describeTo(request.nodeId),
      state: servingState.state,
      ...(list.mayHaveChanged && { listVersion: Math.max(list.layout.list.version, 1) }),
    };
  }

  /** Builds the fields that an introduction and its response have in common. */
  #describeTo(nodeId: string) {
    const { servingState, clusterIdentity, features, memory } = this.replica;
    const remembers = memory.of(nodeId);
    const own = { clusterIdentity: clusterIdentity.known, features: features.own };
    return { ...servingState.progress, ...own, ...(remembers && { remembers }) };
  }

  /**
   * Records the new incarnation of a node that has lost data. From now on, even before it is on
   * disk, every response from this node carries it. Coordinators can thus avoid counting those
   * responses together with one from an earlier incarnation.
   */
  async recordIncarnation(
    request: RpcRequest<'record-incarnation'>,
  ): Promise<Done | ReplicaFailure> {
    const { nodeId, incarnation } = request;
    const known = this.replica.memory.of(nodeId);
    if (known !== undefined && compareIncarnations(incarnation, known.incarnation) < 0) {
      return refused('STALE', `a later incarnation of ${nodeId} is known here`);
    }
    this.replica.memory.learn(nodeId, incarnation, 0);
    return (await catchWriteFailure(this.persist())) ?? DONE;
  }

  /** Writes what this node remembers of the others to disk. Rejects with a KvError. */
  async persist(): Promise<void> {
    try {
      await this.commit.putMeta(PEERS_KEY, seal(PEERS_KEY, this.replica.memory.encode()));
    } catch (error) {
      this.replica.memory.markDirty();
      throw error;
    }
  }
}
