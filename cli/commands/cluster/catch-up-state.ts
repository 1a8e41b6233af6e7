import {
  countsFor,
  membersIn,
  QUORUM,
  zonesOf,
  type LevelInZone,
} from '../../../src/core/cluster/fault-tolerance.js';
import type { Member } from '../../../src/core/cluster/placement.js';
import { idsOf, replicasBy } from '../../../src/core/members/member-list.js';
import { neededReplicas } from '../../../src/core/quorums/consistency.js';
import type { RepairRow } from '../../admin/repair-all.js';
import type { Look, SeenMember } from '../../admin/look.js';
import { reaches } from '../../admin/peers.js';
import { formatItems, formatNames } from '../../output/format.js';
import { withoutName } from '../../admin/repair-view.js';
import type { StopCheck } from '../../admin/tolerance/stop-check.js';

/**
 * Tracks the repairs that `kvctl cluster catch-up` runs, and decides from them whether a zone has
 * received the writes that it missed during an outage.
 *
 * A replica is current if the replicas that it has not been compared with are too few to have
 * acknowledged a write on their own. The zone has caught up if, for every key, its current replicas
 * form a local quorum, because every local read then includes one of them.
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
  findRepairable(look: Look): SeenMember[] {
    return look.nodes.filter(
      (node) =>
        node.zone === this.zone &&
        node.report?.state === 'serving' &&
        this.#findNeeded(look, node).some((id) => reaches(node, id)),
    );
  }

  /** Records the results of a repair run. */
  record(look: Look, rows: readonly RepairRow[]): void {
    for (const { node } of rows) this.#problems.delete(node);
    for (const row of rows) {
      if (row.unreachable) this.#problems.set(row.node, row.reason);
      else if (!row.complete)
        this.#problems.set(row.node, `${row.peer}: ${withoutName(row.peer, row.reason)}`);
      else if (row.left > 0)
        this.#problems.set(
          row.node,
          `${row.peer}: ${formatItems(row.left, 'key')} could not be copied yet`,
        );
      else this.#compared.add(pairOf(look, row.node, row.peer));
    }
  }

  /** Returns `yes` if the zone has caught up, and lists its lagging nodes as `unavailable`. */
  check(look: Look): StopCheck {
    const lagging = look.nodes.flatMap((node) => {
      const reason = node.zone === this.zone ? this.#whyLagging(look, node) : undefined;
      return reason === undefined ? [] : { id: node.id, reason };
    });
    const local = { level: 'LOCAL_QUORUM', zone: this.zone } as const;
    const hasCaughtUp = replicaSetsOf(look).every((replicas) => {
      const current = replicas.filter(({ id }) => !idsOf(lagging).includes(id));
      return membersIn(this.zone, replicas).length === 0 || formsQuorum(current, replicas, local);
    });
    const reason = hasCaughtUp
      ? 'its LOCAL_QUORUM reads see all earlier writes'
      : lagging.map((node) => `${node.id} ${node.reason}`).join('; ');
    return { answer: hasCaughtUp ? 'yes' : 'not-now', reason, unavailable: lagging };
  }

  #whyLagging(look: Look, node: SeenMember): string | undefined {
    const { id, report } = node;
    const needed = this.#findNeeded(look, node);
    if (report === undefined) return 'does not answer';
    if (report.state !== 'serving') return `is ${report.state}`;
    if (needed.length === 0) return undefined;
    const problem = needed.some((peer) => reaches(node, peer)) && this.#problems.get(id);
    return `may lack writes that only ${formatNames(needed)} had${problem ? ` (${problem})` : ''}`;
  }

  /** The replicas that may have acknowledged a write which the node lacks. Empty if it is current. */
  #findNeeded(look: Look, node: Member): string[] {
    const otherZones = zonesOf(look.nodes).filter((zone) => zone !== this.zone);
    const writes = [
      QUORUM,
      ...otherZones.map((zone) => ({ level: 'LOCAL_QUORUM', zone }) as const),
    ];
    const needed = replicaSetsOf(look)
      .filter((replicas) => idsOf(replicas).includes(node.id))
      .flatMap((replicas) => {
        const missed = replicas.filter(
          ({ id }) => id !== node.id && !this.#compared.has(pairOf(look, node.id, id)),
        );
        return writes
          .filter((write) => formsQuorum(missed, replicas, write))
          .flatMap((write) => missed.filter((member) => countsFor(write, member)));
      });
    return [...new Set(idsOf(needed))].sort();
  }
}

/**
 * The key includes the member list version, because a comparison covers only the partitions that
 * the two nodes shared under that list.
 */
function pairOf({ cluster }: Look, node: string, peer: string): string {
  return `${cluster.placementVersion} ${node} ${peer}`;
}

function replicaSetsOf({ cluster }: Look): readonly (readonly Member[])[] {
  return replicasBy({ members: cluster.members, replication: cluster.replicationFactor });
}

/** Whether `subset` of a key's `replicas` is enough for the request. */
function formsQuorum(
  some: readonly Member[],
  replicas: readonly Member[],
  request: LevelInZone,
): boolean {
  const count = (members: readonly Member[]): number =>
    members.filter((member) => countsFor(request, member)).length;
  return count(some) >= neededReplicas(request.level, count(replicas));
}
