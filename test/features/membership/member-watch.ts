import { computeClusterId } from '../../../src/core/cluster/cluster-id.js';
import { partitionOf, type Member } from '../../../src/core/cluster/placement.js';
import { Layout } from '../../../src/core/members/layout.js';
import { describeChange } from '../../../src/core/members/member-change.js';
import {
  EVERY_PARTITION,
  createInitialList,
  idsOf,
  type MemberList,
} from '../../../src/core/members/member-list.js';
import { isSource } from '../../../src/core/members/partition-states.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { compareKeys } from '../../../src/core/scans/key-range.js';
import type { LocalReplica } from '../../../src/replica/local-replica.js';
import type { StoredList } from '../../../src/replica/membership/member-list-store.js';
import { MEMBER_LIST_KEY, unseal } from '../../../src/replica/store/meta.js';
import type { ReplicaPlace } from '../../sim/check/evidence.js';
import type { SimNode } from '../../sim/world/node.js';
import type { World } from '../../sim/world/world.js';
import type { Law } from '../../sim/check/laws.js';

/**
 * Follows the member lists that the nodes of a simulation write to their disks, and checks the laws
 * of membership changes. In a stored list, `places` is the node's state of each partition.
 */
export class MemberWatch {
  /** The initial members, and then the spare machines. */
  readonly machines: readonly Member[];
  readonly clusterId: string;
  /** The newest list that any node has recorded. */
  layout: Layout;
  hasDeclaredDead = false;
  /** The highest list version for which a fragile change was requested. See {@link isFragile}. */
  fragileAfter = 0;
  /** The JSON of the list with each version, which all nodes must agree on. */
  readonly #chosen = new Map<number, string>();
  /** The last list that each node has stored. */
  readonly #stored = new Map<string, StoredList>();

  constructor(private readonly world: World) {
    const { members, spares, replication, keyGroups } = world.shape;
    const numbers = Array.from({ length: spares }, (_, at) => members.length + at + 1);
    this.machines = [
      ...members,
      ...numbers.map((n) => ({ id: `n${n}`, address: `127.0.0.1:${7100 + n}`, zone: '' })),
    ];
    this.clusterId = computeClusterId('simulated', members, replication, keyGroups);
    this.layout = new Layout(createInitialList(world.shape));
  }

  get hasChanged(): boolean {
    return this.layout.list.version > 1;
  }

  /** The machines that the newest list names. */
  get nodes(): SimNode[] {
    return this.world.nodes.filter(({ id }) => this.layout.has(id));
  }

  /**
   * Whether no node lacks a partition or the newest list. During a change, the previous list will
   * do.
   */
  get isWhole(): boolean {
    return (
      !this.hasChanged ||
      this.nodes.every(({ id }) => {
        const stored = this.#stored.get(id);
        const isRecent =
          (stored?.list.version ?? 1) >= this.layout.list.version - Number(this.layout.isChanging);
        return isRecent && stored?.places.includes('lacking') !== true;
      })
    );
  }

  /**
   * Whether the simulation may wipe a disk now. The cluster survives only one lost copy at a time.
   */
  get mayLoseData(): boolean {
    if (this.world.shape.spares === 0) return true;
    const { list } = this.layout;
    return list.version > this.fragileAfter && !isFragile(list) && this.isWhole;
  }

  /** A replica that leaves is not rebuilt, so its loss lasts until the change is over. */
  hasRecovered({ connected, memberList, nodeId }: LocalReplica): boolean {
    const isBack =
      connected && memberList.hasAllPartitions && this.layout.list.before === undefined;
    return isBack || !this.layout.has(nodeId);
  }

  partitionOf(key: string | Uint8Array): number {
    return partitionOf(hashKey(Buffer.from(key), this.world.shape.keyGroups));
  }

  replicasOf(key: string): readonly ReplicaPlace[] {
    return this.layout
      .replicasOf(this.partitionOf(key))
      .map(({ id, zone }) => ({ node: id, zone }));
  }

  /** The replicas whose records a tombstone GC horizon must respect. */
  holdersOf(key: string): readonly ReplicaPlace[] {
    if (!this.hasChanged) return this.replicasOf(key);
    const partition = this.partitionOf(key);
    return this.layout.nodes
      .filter(({ id }) => {
        const stored = this.#stored.get(id);
        return (
          isSource(stored?.places[partition]) && stored?.list.version === this.layout.list.version
        );
      })
      .map(({ id, zone }) => ({ node: id, zone }));
  }

  /** Whether the node is no longer a replica of the key, and so may delete it. */
  hasGivenUp(node: string, key: Uint8Array): boolean {
    return this.#stored.get(node)?.places[this.partitionOf(key)] === 'none';
  }

  /** Called for every entry that a node writes to its disk. */
  onStored(node: string, storeKey: Uint8Array, value: Uint8Array | undefined): void {
    if (value === undefined || compareKeys(storeKey, MEMBER_LIST_KEY) !== 0) return;
    const stored = JSON.parse(String(unseal(storeKey, value))) as StoredList;
    const { list } = stored;
    const text = JSON.stringify(list);
    if ((this.#chosen.get(list.version) ?? text) !== text)
      this.#reportBroken('one-member-list', `${node} has another list ${list.version}`);
    this.#chosen.set(list.version, text);
    this.#stored.set(node, stored);
    this.hasDeclaredDead ||= list.absent.length + list.lost.length > 0;
    if (list.version > this.layout.list.version) this.#adoptNewestList(list);
    if (list.lost.length === 0) this.#checkMajorities();
  }

  /** Waits until no change or vote is in progress. Running out of time breaks a law. */
  async untilOver(withinMs: number): Promise<void> {
    const { kernel } = this.world;
    const isSettled = ({ node }: SimNode): boolean => {
      const own = node?.replica.memberList;
      return (
        own?.layout.list.version === this.layout.list.version &&
        own.hasAllPartitions &&
        own.votes.proposal === undefined
      );
    };
    const endMs = kernel.nowMs + withinMs;
    while (this.layout.isChanging || !this.nodes.every(isSettled)) {
      if (kernel.nowMs > endMs) {
        const { list } = this.layout;
        const each = this.nodes.map(
          ({ id, node }) =>
            `${id} at ${node?.members.status().listVersion}: ${node?.reconfiguration.report().waitReason}`,
        );
        this.#reportBroken(
          'member-change-ends',
          `list ${list.version} (${describeChange(list)}): ${each.join('; ')}`,
        );
        throw new Error('the member change did not end');
      }
      await kernel.sleep(20);
    }
  }

  #adoptNewestList(list: MemberList): void {
    this.layout = new Layout(list);
    const { members, replication } = list;
    // `seeded` is what a node learns from its seeds at its next start. Initial members learn
    // nothing, and so start with outdated flags, unless those flags name no other replica.
    for (const node of this.world.nodes) {
      const isFirst = node.host < this.world.shape.nodes && this.layout.has(node.id);
      if (isFirst && !isFragile(createInitialList(this.world.shape))) node.seeded = {};
      else if (this.#stored.has(node.id) || !isFirst)
        node.seeded = { members, replication, clusterId: this.clusterId };
    }
  }

  /**
   * A request needs a majority of replicas that serve it. For a moving partition, the former and
   * the new replicas must never both have such a majority.
   */
  #checkMajorities(): void {
    const { layout } = this;
    const both = EVERY_PARTITION.find((partition) => {
      if (!layout.isMoving(partition)) return false;
      const hasSwitched = (id: string): boolean =>
        this.#stored.get(id)?.list.moved[partition] === layout.list.moved[partition];
      const holds = (id: string): boolean => this.#stored.get(id)?.places[partition] === 'held';
      return (
        isMajority(
          layout.formerReplicasOf(partition),
          (id) => holds(id) && !hasSwitched(id) && id !== this.world.nodeLosingData?.id,
        ) && isMajority(layout.replicasOf(partition), (id) => holds(id) && hasSwitched(id))
      );
    });
    if (both !== undefined)
      this.#reportBroken('one-majority', `partition ${both} has two majorities`);
  }

  #reportBroken(law: Law, problem: string): void {
    if (!this.world.broken.some((known) => known.law === law))
      this.world.broken.push({ law, key: '', problem, entries: [] });
  }
}

/** Whether the loss of one more copy could be the loss of the last one. */
export function isFragile(list: MemberList): boolean {
  const rosters = [list, list.next ?? list.before ?? list];
  return (
    list.absent.length > 0 ||
    rosters.some(({ members, replication }) => Math.min(members.length, replication) < 2)
  );
}

function isMajority(replicas: readonly Member[], counts: (id: string) => boolean): boolean {
  return 2 * idsOf(replicas).filter(counts).length > replicas.length;
}
