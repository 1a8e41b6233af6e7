import {
  countsTowardLevel,
  filterByZone,
  QUORUM,
  listZones,
  type LevelInZone,
} from '../../../src/core/cluster/fault-tolerance.js';
import type { Member } from '../../../src/core/cluster/placement.js';
import { idsOf, computeReplicas } from '../../../src/core/members/member-list.js';
import { neededReplicas } from '../../../src/core/quorums/consistency.js';
import type { RepairRow } from '../../admin/repair-all.js';
import type { ClusterStatus, ObservedMember } from '../../admin/cluster-status.js';
import { reaches } from '../../admin/peers.js';
import { formatItems, joinNames } from '../../output/format.js';
import { stripNodePrefix } from '../../admin/repair-view.js';
import type { StopCheck } from '../../admin/tolerance/stop-check.js';

/**
 * Tracks the repairs that `kvctl cluster catch-up` runs, and decides from them whether a zone has
 * received the writes that it missed during an outage. A repair compares two nodes and copies the
 * differences.
 *
 * A replica is current if the replicas that it has not been compared with are too few to have
 * acknowledged a write on their own. For example, with 3 replicas and QUORUM writes, comparing with
 * one peer is enough, because the third replica alone is no quorum.
 *
 * The zone has caught up if, for every key, its current replicas form a local quorum, because every
 * local read then includes one of them.
 */
export class CatchUpState {
  /** The pairs of nodes that were compared completely, as keys made by {@link buildPairKey}. */
  readonly #compared = new Set<string>();
  /** Why the last repair was incomplete, by node id. */
  readonly #problems = new Map<string, string>();

  constructor(private readonly zone: string) {}

  /**
   * Returns the zone's serving nodes that can reach a replica with which they must still be
   * compared.
   */
  findRepairable(status: ClusterStatus): ObservedMember[] {
    return status.nodes.filter(
      (node) =>
        node.zone === this.zone &&
        node.report?.state === 'serving' &&
        this.#findPeersToCompare(status, node).some((id) => reaches(node, id)),
    );
  }

  /**
   * Records the results of a repair run. Each row is one node's comparison with one peer, and
   * `left` counts the keys that still differ.
   */
  record(status: ClusterStatus, rows: readonly RepairRow[]): void {
    for (const { node } of rows) this.#problems.delete(node);
    for (const row of rows) {
      if (row.unreachable) this.#problems.set(row.node, row.reason);
      else if (!row.complete)
        this.#problems.set(row.node, `${row.peer}: ${stripNodePrefix(row.peer, row.reason)}`);
      else if (row.left > 0)
        this.#problems.set(
          row.node,
          `${row.peer}: ${formatItems(row.left, 'key')} could not be copied yet`,
        );
      else this.#compared.add(buildPairKey(status, row.node, row.peer));
    }
  }

  /**
   * Returns `yes` if the zone has caught up, and lists the nodes that are not current as
   * `unavailable`. The result type is borrowed from the stop checks, whose polling loop the command
   * uses.
   */
  check(status: ClusterStatus): StopCheck {
    const notCaughtUp = status.nodes.flatMap((node) => {
      const reason = node.zone === this.zone ? this.#explainLag(status, node) : undefined;
      return reason === undefined ? [] : { id: node.id, reason };
    });
    const local = { level: 'LOCAL_QUORUM', zone: this.zone } as const;
    const hasCaughtUp = listReplicaSets(status).every((replicas) => {
      const current = replicas.filter(({ id }) => !idsOf(notCaughtUp).includes(id));
      return (
        filterByZone(this.zone, replicas).length === 0 || formsQuorum(current, replicas, local)
      );
    });
    const reason = hasCaughtUp
      ? 'its LOCAL_QUORUM reads see all earlier writes'
      : notCaughtUp.map((node) => `${node.id} ${node.reason}`).join('; ');
    return { answer: hasCaughtUp ? 'yes' : 'not-now', reason, unavailable: notCaughtUp };
  }

  /**
   * Returns why the node is not current, worded to follow its id, or undefined if it is current.
   */
  #explainLag(status: ClusterStatus, node: ObservedMember): string | undefined {
    const { id, report } = node;
    const peersToCompare = this.#findPeersToCompare(status, node);
    if (report === undefined) return 'does not answer';
    if (report.state !== 'serving') return `is ${report.state}`;
    if (peersToCompare.length === 0) return undefined;
    const problem = peersToCompare.some((peer) => reaches(node, peer)) && this.#problems.get(id);
    return `may lack writes that only ${joinNames(peersToCompare)} had${problem ? ` (${problem})` : ''}`;
  }

  /**
   * The replicas that may have acknowledged a write which the node lacks. Empty if it is current.
   */
  #findPeersToCompare(status: ClusterStatus, node: Member): string[] {
    const otherZones = listZones(status.nodes).filter((zone) => zone !== this.zone);
    // The writes that the zone may have missed: those at QUORUM, and at LOCAL_QUORUM elsewhere.
    const writeLevels = [
      QUORUM,
      ...otherZones.map((zone) => ({ level: 'LOCAL_QUORUM', zone }) as const),
    ];
    const peersToCompare = listReplicaSets(status)
      .filter((replicas) => idsOf(replicas).includes(node.id))
      .flatMap((replicas) => {
        const uncompared = replicas.filter(
          ({ id }) => id !== node.id && !this.#compared.has(buildPairKey(status, node.id, id)),
        );
        return writeLevels
          .filter((write) => formsQuorum(uncompared, replicas, write))
          .flatMap((write) => uncompared.filter((member) => countsTowardLevel(write, member)));
      });
    return [...new Set(idsOf(peersToCompare))].sort();
  }
}

/**
 * The key includes the member list version, because a comparison covers only the partitions that
 * the two nodes shared under that list.
 */
function buildPairKey({ cluster }: ClusterStatus, node: string, peer: string): string {
  return `${cluster.placementVersion} ${node} ${peer}`;
}

function listReplicaSets({ cluster }: ClusterStatus): readonly (readonly Member[])[] {
  return computeReplicas({ members: cluster.members, replication: cluster.replicationFactor });
}

/** Whether `subset` of a key's `replicas` is enough for the request. */
function formsQuorum(
  subset: readonly Member[],
  replicas: readonly Member[],
  request: LevelInZone,
): boolean {
  const count = (members: readonly Member[]): number =>
    members.filter((member) => countsTowardLevel(request, member)).length;
  return count(subset) >= neededReplicas(request.level, count(replicas));
}
