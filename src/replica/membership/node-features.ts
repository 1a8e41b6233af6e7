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
 * The features that this node and the other members know, and those that are finalized.
 * maintenance/finalize.ts has the steps of finalizing.
 */
export class NodeFeatures {
  /** Called when more is needed or final than before, and that is on disk. */
  onChange: () => void = () => {};
  readonly knows: readonly string[];
  readonly #known = new Map<string, readonly string[]>();
  /** The incarnation of the empty folder that this process found, if it found one. */
  readonly #newIn: Uint8Array | undefined;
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
    // The factor of a new cluster comes from its settings, so no member change has finalized it.
    this.#wanted = joinFinalized(features, {
      needs: featuresForReplication(replication),
      final: [],
    });
    this.#onDisk = features;
    replica.answer('finalize', (step) => this.#answer(step));
  }

  /** Counts before it is on disk: a sync that fails may still have written it. */
  get needs(): readonly string[] {
    return this.#wanted.needs;
  }

  /** What other nodes and operators are told. A feature is final only once that is on disk. */
  get own(): Features {
    return { knows: this.knows, needs: this.needs, final: this.#onDisk.final };
  }

  /** Whether the node has never served from another folder, or with another release. */
  get isNew(): boolean {
    return this.#newIn === this.replica.servingState.incarnation;
  }

  /** The features of a member at its last introduction; undefined if there has been none. */
  knownBy(nodeId: string): readonly string[] | undefined {
    return nodeId === this.replica.nodeId ? this.knows : this.#known.get(nodeId);
  }

  /**
   * Returns a refusal if one of the two nodes is too old for the other. Otherwise this node takes
   * over what the other has finalized: it may have missed that, or lost it with its disk.
   */
  compareWith(
    nodeId: string,
    { features = NO_FEATURES, clusterIdentity }: Pick<Introduction, 'features' | 'clusterIdentity'>,
  ): ReplicaFailure | undefined {
    this.#known.set(nodeId, features.knows);
    const refusal = this.#checkKnown(features) ?? this.refusalOf(nodeId);
    if (refusal !== undefined) return refusal;
    // A wrong address must not let another cluster finalize this one.
    const { known } = this.replica.clusterIdentity;
    if (known !== '' && clusterIdentity === known && this.#join(features)) {
      // If this fails, maintenance/bootstrap/bootstrap.ts calls it again.
      this.persist().catch(() => {});
    }
    return undefined;
  }

  /** A refusal if the member is known to be too old for this node. */
  refusalOf(nodeId: string): ReplicaFailure | undefined {
    const knows = this.#known.get(nodeId);
    return knows && incompatible(whyTooOld(nodeId, knows, this.needs));
  }

  /** Writes what is finalized, if it is not on disk yet. Rejects with a KvError. */
  async persist(): Promise<void> {
    const wanted = this.#wanted;
    if (wanted === this.#onDisk) return;
    // Other nodes take `needs` over only from a node that names their cluster.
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
    // The first step must find a full disk, because the second cannot be undone.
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

  /** Returns whether `other` had anything new. */
  #join(other: Finalized): boolean {
    const before = this.#wanted;
    this.#wanted = joinFinalized(before, other);
    return this.#wanted !== before;
  }
}

function incompatible(why: string | undefined): ReplicaFailure | undefined {
  return why === undefined ? undefined : refused('INCOMPATIBLE', why);
}
