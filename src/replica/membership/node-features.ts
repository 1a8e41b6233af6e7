import {
  featuresForReplication,
  joinFinalized,
  NO_FEATURES,
  whyTooOld,
  type Features,
  type Finalized,
} from '../../core/cluster/features.js';
import type { RpcReply, Introduction } from '../../io/messages/peer-rpcs.js';
import type { ReplicaFailure } from '../../io/messages/peer.js';
import type { GroupCommit } from '../commit/group-commit.js';
import { failureOf, refused } from '../failure.js';
import type { ServingState } from '../serving-state.js';
import type { DataFolder } from '../store/data-folder.js';
import { writeFormat } from '../store/folder-format.js';
import type { RpcServer } from './rpc-dispatcher.js';
import type { ClusterIdentity } from './cluster-identity.js';

interface OwnReplica extends RpcServer {
  readonly nodeId: string;
  readonly servingState: ServingState;
  readonly clusterIdentity: ClusterIdentity;
}

/**
 * Tracks release features for rolling upgrades, and rejects peers whose release is too old. Each
 * node reports three lists of feature names:
 *
 * - `knows`: the features that its release supports.
 * - `needs`: those that every member must support, set by the first step of finalizing an upgrade.
 * - `final`: those that may be used, set by the second step.
 *
 * maintenance/finalize.ts drives these steps through the `finalize` RPC, which this class handles.
 */
export class NodeFeatures {
  /** Called when features were added to `needs` or `final`, once that is on disk. */
  onChange: () => void = () => {};
  readonly knows: readonly string[];
  /** The features that each other member reported in its last handshake. */
  readonly #known = new Map<string, readonly string[]>();
  /**
   * If this process started with an empty folder, the incarnation (data loss id) that it began
   * with.
   */
  readonly #newIn: Uint8Array | undefined;
  /** The latest `needs` and `final`, which may not be on disk yet. */
  #wanted: Finalized;
  #onDisk: Finalized;

  constructor(
    private readonly replica: OwnReplica,
    { features, isUnused }: DataFolder,
    private readonly commit: GroupCommit,
    replication: number,
  ) {
    this.knows = features.knows;
    this.#newIn = isUnused ? replica.servingState.incarnation : undefined;
    // A new cluster's replication factor comes from its settings, so no membership change has
    // finalized the features that it requires.
    this.#wanted = joinFinalized(features, {
      needs: featuresForReplication(replication),
      final: [],
    });
    this.#onDisk = features;
    replica.answer('finalize', (step) => this.#answer(step));
  }

  /**
   * Takes effect before it is known to be on disk, because a failed sync may still have written it.
   */
  get needs(): readonly string[] {
    return this.#wanted.needs;
  }

  /** The features reported to other nodes and operators. One is final only once that is on disk. */
  get own(): Features {
    return { knows: this.knows, needs: this.needs, final: this.#onDisk.final };
  }

  /** Whether the node has never served from another folder, or with another release. */
  get isNew(): boolean {
    return this.#newIn === this.replica.servingState.incarnation;
  }

  /** Returns the features that a member supported at its last handshake, if there has been one. */
  knownBy(nodeId: string): readonly string[] | undefined {
    return nodeId === this.replica.nodeId ? this.knows : this.#known.get(nodeId);
  }

  /**
   * Returns a rejection if either node is too old for the other. Otherwise adopts what the other
   * node has finalized, which this node may have missed or lost with its disk.
   */
  compareWith(
    nodeId: string,
    { features = NO_FEATURES, clusterIdentity }: Pick<Introduction, 'features' | 'clusterIdentity'>,
  ): ReplicaFailure | undefined {
    this.#known.set(nodeId, features.knows);
    const refusal = this.#checkKnown(features) ?? this.refusalOf(nodeId);
    if (refusal !== undefined) return refusal;
    // A node of another cluster, reached through a wrong address, must not finalize this one.
    const { known } = this.replica.clusterIdentity;
    if (known !== '' && clusterIdentity === known && this.#join(features)) {
      // If this fails, maintenance/bootstrap/bootstrap.ts calls it again.
      this.persist().catch(() => {});
    }
    return undefined;
  }

  /** Returns a rejection if the member is known to be too old for this node. */
  refusalOf(nodeId: string): ReplicaFailure | undefined {
    const knows = this.#known.get(nodeId);
    return knows && incompatible(whyTooOld(nodeId, knows, this.needs));
  }

  /** Persists `needs` and `final` if they have changed. Rejects with a KvError. */
  async persist(): Promise<void> {
    const wanted = this.#wanted;
    if (wanted === this.#onDisk) return;
    // Other nodes adopt `needs` only from a node that knows the cluster identity, so persist that
    // first.
    await this.replica.clusterIdentity.persist();
    await this.commit.change((batch) => void writeFormat(batch, this.#wanted));
    this.#onDisk = wanted === this.#wanted ? wanted : joinFinalized(this.#onDisk, wanted);
    this.onChange();
  }

  async #answer(step: Finalized): Promise<RpcReply<'finalize'> | ReplicaFailure> {
    if (this.replica.clusterIdentity.known === '') {
      return refused('UNAVAILABLE', 'it does not know the identity of the cluster yet');
    }
    const refusal = this.#checkKnown(step);
    if (refusal !== undefined) return refusal;
    // A full disk must be detected in the first step, because the second cannot be undone.
    const { problem } = this.commit;
    if (problem !== undefined) return refused('STORE_FAILED', problem);
    this.#join(step);
    const failure = await failureOf(this.persist());
    if (failure !== undefined) return failure;
    return { kind: 'reply', features: this.own, isNew: this.isNew };
  }

  #checkKnown(other: Finalized): ReplicaFailure | undefined {
    const { needs } = joinFinalized(this.#wanted, other);
    return incompatible(whyTooOld(this.replica.nodeId, this.knows, needs));
  }

  /** Merges `other` into this node's features. Returns whether that added any. */
  #join(other: Finalized): boolean {
    const before = this.#wanted;
    this.#wanted = joinFinalized(before, other);
    return this.#wanted !== before;
  }
}

function incompatible(why: string | undefined): ReplicaFailure | undefined {
  return why === undefined ? undefined : refused('INCOMPATIBLE', why);
}
