import { createPlacement, type Member, type Placement } from '../cluster/placement.js';
import { isLocal, majority, type Consistency } from '../quorums/consistency.js';
import { blockingCount, formerBy, idsOf, replicasBy, type MemberList } from './member-list.js';

/** What follows from one member list. */
export class Layout {
  /** Requests go by this. Its version is that of the last switch that moved a partition. */
  readonly placement: Placement;
  /** The members, with those that join or leave. */
  readonly nodes: readonly Member[];
  /** A majority of these chooses the next list. */
  readonly voters: readonly string[];
  readonly isChanging: boolean;
  readonly #working: ReadonlySet<string>;
  readonly #present: (readonly Member[])[];
  readonly #before: (readonly Member[])[];
  readonly #next: (readonly Member[])[];

  /** `barred`: a node that may not work by this list, even if the list names it. */
  constructor(
    readonly list: MemberList,
    barred?: string,
  ) {
    const { members, replication, moved, next, before, lost } = list;
    this.placement = {
      ...createPlacement(members, replication, Math.max(...moved)),
      moved,
      isSwitching: before !== undefined,
      quorumOf: (partition) => this.#quorumOf(partition),
      isJoining: (partition, nodeId) =>
        this.isMoving(partition) && !idsOf(this.formerOf(partition)).includes(nodeId),
    };
    const ids = idsOf(members);
    const nodes = [...members];
    for (const node of [
      (next ?? before)?.members ?? [],
      ...Object.values(before?.standIns ?? {}),
    ].flat()) {
      if (nodes.every(({ id }) => id !== node.id)) nodes.push(node);
    }
    this.nodes = nodes;
    this.voters = ids.filter((id) => !lost.includes(id)).sort();
    this.isChanging = (next ?? before) !== undefined;
    this.#working = new Set(idsOf(this.nodes).filter((id) => !lost.includes(id) && id !== barred));
    this.#present = replicasBy(list);
    this.#before = formerBy(list);
    this.#next = next === undefined ? [] : replicasBy(next);
  }

  /** Whether others work with this node. If not, it may only ask for the list. */
  has(nodeId: string): boolean {
    return this.#working.has(nodeId);
  }

  /** Whether a change waits for this node. */
  awaits(nodeId: string): boolean {
    return this.has(nodeId) && !this.list.absent.includes(nodeId);
  }

  replicasOf(partition: number): readonly Member[] {
    return this.#present[partition] ?? [];
  }

  /** The replicas before the switch. Empty unless the partition {@link isMoving}. */
  formerOf(partition: number): readonly Member[] {
    return this.isMoving(partition) ? (this.#before[partition] ?? []) : [];
  }

  /** The replicas after the switch. Empty unless the list is a planned one. */
  plannedOf(partition: number): readonly Member[] {
    return this.#next[partition] ?? [];
  }

  /** Whether the partition has been switched to other replicas, and that change is not over. */
  isMoving(partition: number): boolean {
    const { before, moved } = this.list;
    return before !== undefined && before.moved[partition] !== moved[partition];
  }

  /**
   * A majority, except during a rescue that removes several replicas at once. If three of six are
   * left, an acknowledged write may be on only one of them. So until they have compared their
   * records, a quorum must be large enough to overlap every former majority.
   */
  #quorumOf(partition: number): number {
    const replicas = this.replicasOf(partition);
    const usual = majority(replicas.length);
    if (!this.isMoving(partition)) return usual;
    const surviving = replicas.filter(({ id }) => !this.list.lost.includes(id)).length;
    return Math.max(usual, Math.min(blockingCount(this.formerOf(partition).length), surviving));
  }

  /**
   * Whether requests at this level must wait for the end of the change.
   *
   * A joining replica copies the writes that only a leaving one holds. If none joins, ALL must
   * wait. So must the LOCAL levels if a replica that stays has moved into their zone.
   */
  holdsBack(partition: number, level: Consistency): boolean {
    if ((level !== 'ALL' && !isLocal(level)) || !this.isMoving(partition)) return false;
    const former = this.formerOf(partition);
    const replicas = this.replicasOf(partition);
    return level === 'ALL'
      ? replicas.length < former.length && replicas.every(({ id }) => idsOf(former).includes(id))
      : replicas.some(({ id, zone }) => former.some((was) => was.id === id && was.zone !== zone));
  }
}
