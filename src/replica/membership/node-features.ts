import {
  featuresForReplication,
  mergeFinalized,
  NO_FEATURES,
  explainTooOld,
  type Features,
  type FinalizedFeatures,
} from '../../core/cluster/features.js';
import type { RpcResponse, Introduction } from '../../io/messages/peer-rpcs.js';
import type { ReplicaFailure } from '../../io/messages/peer.js';
import type { GroupCommit } from '../commit/group-commit.js';
import { catchWriteFailure, refused } from '../failure.js';
import type { ServingState } from './serving-state.js';
import type { DataFolder } from '../folder/data-folder.js';
import { writeFormat } from '../folder/folder-format.js';
import type { RpcServer } from '../rpc-dispatcher.js';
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
 * 1. `knows` lists the features that the node's release supports.
 * 2. The first step of finalizing adds features to `needs`. Every member must now support them, so
 *    nodes of the old release are rejected.
 * 3. The second step adds the same features to `final`. They may now be used.
 *
 * maintenance/finalize.ts sends each step as an RPC to `#handleFinalize`. A node that has missed a
 * step catches up at its next handshake, in {@link compareWith}.
 */
export class NodeFeatures {
  /** Called when features were added to `needs` or `final`, once that is on disk. */
  onChange: () => void = () => {};
  readonly knows: readonly string[];
  /** The features that each other member reported in its last handshake. */
  readonly #peerFeatures = new Map<string, readonly string[]>();
  /** The node's incarnation at startup, if its data folder was empty then. Otherwise undefined. */
  readonly #freshIncarnation: Uint8Array | undefined;
  /** The latest `needs` and `final`, which may not be on disk yet. */
  #latest: FinalizedFeatures;
  #onDisk: FinalizedFeatures;

  constructor(
    private readonly replica: OwnReplica,
    { features, isUnused }: DataFolder,
    private readonly commit: GroupCommit,
    replication: number,
  ) {
    this.knows = features.knows;
    this.#freshIncarnation = isUnused ? replica.servingState.incarnation : undefined;
    // Some replication factors require features. A membership change would add those to `needs`,
    // but a new cluster takes its factor from the settings, so add them here.
    this.#latest = mergeFinalized(features, {
      needs: featuresForReplication(replication),
      final: [],
    });
    this.#onDisk = features;
    replica.registerHandler('finalize', (step) => this.#handleFinalize(step));
  }

  /**
   * The features that every member must support. A new one is listed even before it is known to be
   * on disk, because a failed sync may still have written it.
   */
  get needs(): readonly string[] {
    return this.#latest.needs;
  }

  /** The features reported to other nodes and operators. `final` has only what is on disk. */
  get report(): Features {
    return { knows: this.knows, needs: this.needs, final: this.#onDisk.final };
  }

  /**
   * Whether this process started with an empty folder, and has not found since that the node lost
   * data. The node has then never served from another folder, or with another release.
   */
  get isNew(): boolean {
    return this.#freshIncarnation === this.replica.servingState.incarnation;
  }

  /**
   * Whether the cluster may have finalized features that `report.final` lacks. A node that has lost
   * its folder, or was down during the finalization, learns those features from its peers before it
   * serves.
   */
  get mayBeBehind(): boolean {
    return (
      this.replica.servingState.state !== 'serving' ||
      this.#latest.final.length > this.#onDisk.final.length
    );
  }

  /** Returns the features that a member supported at its last handshake, if there has been one. */
  featuresSupportedBy(nodeId: string): readonly string[] | undefined {
    return nodeId === this.replica.nodeId ? this.knows : this.#peerFeatures.get(nodeId);
  }

  /**
   * Returns a rejection if either node is too old for the other. Otherwise adopts what the other
   * node has finalized, which this node may have missed or lost with its disk.
   */
  compareWith(
    nodeId: string,
    { features = NO_FEATURES, clusterIdentity }: Pick<Introduction, 'features' | 'clusterIdentity'>,
  ): ReplicaFailure | undefined {
    this.#peerFeatures.set(nodeId, features.knows);
    const refusal = this.#checkSupported(features) ?? this.checkPeerFeatures(nodeId);
    if (refusal !== undefined) return refusal;
    // Adopt features only from a node with the same cluster identity. A node of another cluster,
    // reached through a wrong address, must not finalize this cluster's upgrade.
    const { id } = this.replica.clusterIdentity;
    const isSameCluster = id !== '' && clusterIdentity === id;
    if (!isSameCluster) return undefined;
    const hasAddedFeatures = this.#merge(features);
    // If `persist` fails, maintenance/bootstrap/bootstrap.ts calls it again.
    if (hasAddedFeatures) this.persist().catch(() => {});
    return undefined;
  }

  /** Returns a rejection if the member is known to be too old for this node. */
  checkPeerFeatures(nodeId: string): ReplicaFailure | undefined {
    const knows = this.#peerFeatures.get(nodeId);
    return knows && toIncompatibleFailure(explainTooOld(nodeId, knows, this.needs));
  }

  /** Persists `needs` and `final` if they have changed. Rejects with a KvError. */
  async persist(): Promise<void> {
    const latest = this.#latest;
    if (latest === this.#onDisk) return;
    // Other nodes adopt `needs` only from a node that knows the cluster identity, so persist that
    // first.
    await this.replica.clusterIdentity.persist();
    await this.commit.addToNextBatch((batch) => void writeFormat(batch, this.#latest));
    // More features may have been added during the write. `#onDisk` must then differ from
    // `#latest`, so that the next call writes again.
    this.#onDisk = latest === this.#latest ? latest : mergeFinalized(this.#onDisk, latest);
    this.onChange();
  }

  async #handleFinalize(
    step: FinalizedFeatures,
  ): Promise<RpcResponse<'finalize'> | ReplicaFailure> {
    if (this.replica.clusterIdentity.id === '') {
      return refused('UNAVAILABLE', 'it does not know the identity of the cluster yet');
    }
    const refusal = this.#checkSupported(step);
    if (refusal !== undefined) return refusal;
    // A full disk must be detected in the first step, because the second cannot be undone.
    const { problem } = this.commit;
    if (problem !== undefined) return refused('STORE_FAILED', problem);
    this.#merge(step);
    const failure = await catchWriteFailure(this.persist());
    if (failure !== undefined) return failure;
    return { kind: 'reply', features: this.report, isNew: this.isNew };
  }

  /** Returns a rejection if this node's release lacks a feature that either side needs. */
  #checkSupported(other: FinalizedFeatures): ReplicaFailure | undefined {
    const { needs } = mergeFinalized(this.#latest, other);
    return toIncompatibleFailure(explainTooOld(this.replica.nodeId, this.knows, needs));
  }

  /** Merges `other` into this node's features. Returns whether that added any. */
  #merge(other: FinalizedFeatures): boolean {
    const before = this.#latest;
    this.#latest = mergeFinalized(before, other);
    return this.#latest !== before;
  }
}

function toIncompatibleFailure(why: string | undefined): ReplicaFailure | undefined {
  return why === undefined ? undefined : refused('INCOMPATIBLE', why);
}
