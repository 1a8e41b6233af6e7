// Persists this node's membership state: the cluster's member list, the node's Paxos votes on the
// next list, and its state for each partition. The states used here are 'held' (it serves the
// partition), 'lacking' (it should, but has lost the data) and 'none' (it is not a replica).
// `isSource` is true for the states in which it has the data for others to copy, and `isUnfilled`
// for those in which it must still copy the data itself.
//
// Each version of the list is chosen by Paxos. A proposer calls `vote` on the members, and nodes
// then `learn` the chosen list. A node that has lost its data calls `recover` before it votes
// again.

import { toPartitionSet, type PartitionSet } from '../../core/cluster/partition-set.js';
import { mergeVotes, voteOn } from '../../core/cluster/votes.js';
import { KvError } from '../../core/errors.js';
import { Layout } from '../../core/members/layout.js';
import {
  descendsFrom,
  isLostSince,
  NO_LIST_VOTES,
  type ListBallot,
  type ListVotes,
  type MemberList,
} from '../../core/members/member-list.js';
import {
  isSource,
  isUnfilled,
  advancePartitionStates,
  buildPartitionStates,
  type PartitionState,
} from '../../core/members/partition-states.js';
import type { ChangeBuffer } from '../commit/change-buffer.js';
import type { GroupCommit } from '../commit/group-commit.js';
import { findLostStages, type LostStages } from '../stages/lost-stages.js';
import type { StageTable } from '../stages/stage-table.js';
import { assertMayFollow } from './invariants.js';
import type { ServingState } from './serving-state.js';
import type { DataFolder } from '../folder/data-folder.js';
import { stageKey } from '../store/layout.js';
import { MEMBER_LIST_KEY, sealJson } from '../store/meta.js';
import type { ClusterIdentity } from './cluster-identity.js';

/** The membership state is stored as a single entry, so that its fields change atomically. */
export interface StoredList {
  readonly list: MemberList;
  /** The state of each partition on this node. The field's name is part of the disk format. */
  readonly places: readonly PartitionState[];
  /** This node's votes on the list that will follow `list`. */
  readonly votes: ListVotes;
  /**
   * Set if a rescue has continued the cluster without this node. It is that cluster's latest list.
   * The other fields then no longer change.
   */
  readonly rescuedList?: MemberList;
}

interface OwnReplica {
  readonly nodeId: string;
  readonly servingState: ServingState;
  readonly clusterIdentity: ClusterIdentity;
  /** The recently changed keys, which watches read. */
  readonly changes: ChangeBuffer;
  readonly stages: StageTable;
}

/**
 * Every change runs between two group commits (batches of writes to disk), and takes effect only
 * once it is on disk. So when a node reports that it has a list, it has finished storing every
 * write that it accepted under the previous list.
 */
export class MemberListStore {
  /** Called when the list, the partition states or the votes have changed. */
  onChange: () => void = () => {};
  #stored: StoredList;
  /** False while `#stored` has changes that are only in memory: see {@link persist}. */
  #isOnDisk = true;
  #layout: Layout;
  /** The partition states in effect: the stored ones, or all 'none' if the node {@link isLost}. */
  #states: readonly PartitionState[];
  /** Cached, because every scan needs it. */
  #hasAllPartitions: boolean;
  /** Cached, because every poll of a watch needs it. */
  #servedPartitions: PartitionSet;
  /**
   * Set by {@link recover}: the list for which the node has restored its votes after a data loss.
   * Until it serves again, it may vote only on the successor of that list.
   */
  #recovered: { readonly list: MemberList; readonly incarnation: Uint8Array } | undefined;

  constructor(
    private readonly replica: OwnReplica,
    private readonly commit: GroupCommit,
    { memberList }: DataFolder,
    /** The list to use while the folder has none. */
    firstList: MemberList,
  ) {
    const stored = memberList && (JSON.parse(String(memberList)) as StoredList);
    const list = stored?.list ?? firstList;
    this.#layout = this.#buildLayout(stored ?? { list });
    // A list with version 0 only names the nodes from which to request the real list, so a node
    // with that list holds no partitions.
    const initialState = list.version === 0 ? 'none' : 'held';
    this.#stored = stored ?? {
      list,
      places: buildPartitionStates(this.#layout, replica.nodeId, initialState),
      votes: NO_LIST_VOTES,
    };
    this.#states = toEffectiveStates(this.#stored);
    this.#hasAllPartitions = !this.#states.some(isUnfilled);
    this.#servedPartitions = toPartitionSet(this.partitions((state) => state === 'held'));
  }

  /**
   * Serves the partitions that lack data, because the operator vouches for the folder. If the disk
   * fails, their state does not change, which the node's status shows.
   */
  serveLackingPartitions(): void {
    if (!this.#states.includes('lacking')) return;
    const lacking = this.partitions((state) => state === 'lacking');
    this.setPartitionStates(this.#layout, lacking, 'held').catch(() => {});
  }

  /** The partition placement for the current list. It is a new object for each list. */
  get layout(): Layout {
    return this.#layout;
  }

  get states(): readonly PartitionState[] {
    return this.#states;
  }

  /**
   * Whether a rescue has excluded this node. Its folder may have writes that the cluster lacks, and
   * lacks the cluster's deletes. The node therefore keeps its records, but never serves them again.
   * It still follows the cluster's lists, so that it can inform clients and the other lost nodes.
   */
  get isLost(): boolean {
    return this.#stored.rescuedList !== undefined;
  }

  get votes(): ListVotes {
    return this.#stored.votes;
  }

  /**
   * Whether the membership may have changed since the cluster's first start. It is false only if
   * this node is a member with all its data, has the first list, and has not voted on a second.
   */
  get mayHaveChanged(): boolean {
    return (
      this.#stored.list.version !== 1 ||
      this.votes.promised !== '' ||
      !this.#layout.has(this.replica.nodeId) ||
      !this.hasAllPartitions
    );
  }

  /** Whether the node has the data of all partitions that the list assigns to it. */
  get hasAllPartitions(): boolean {
    return this.#hasAllPartitions;
  }

  get servedPartitions(): PartitionSet {
    return this.#servedPartitions;
  }

  serves(partition: number): boolean {
    return this.#states[partition] === 'held';
  }

  partitions(matches: (state: PartitionState, partition: number) => boolean): number[] {
    return this.states.flatMap((state, index) => (matches(state, index) ? [index] : []));
  }

  /** Adopts an agreed list if it is newer than the current one. Rejects with a KvError. */
  async learn(list: MemberList): Promise<void> {
    if (list.version <= this.#layout.list.version) return;
    const { nodeId, servingState } = this.replica;
    await this.#update((current) => {
      if (list.version <= this.#layout.list.version) return current;
      // A node without data can adopt any list. A node with data must check the list's history of
      // rescues. If that lacks a rescue that this node knows, the cluster has split in two.
      const hasData = this.isLost || (!servingState.isNew && servingState.state !== 'refilling');
      if (hasData && !descendsFrom(list, current.list)) {
        throw new KvError(
          'WRONG_CLUSTER',
          `${nodeId} and the other node went through different rescues, and are now separate clusters; stop one of them`,
        );
      }
      // A new rescue has excluded this node.
      if (hasData && isLostSince(current.list, list, nodeId))
        return { ...current, rescuedList: list };
      const places = advancePartitionStates(current.places, current.list, new Layout(list), nodeId);
      return { list, places, votes: NO_LIST_VOTES };
    });
  }

  /**
   * Discards the stages of the partitions that this replica has lost. Every update does that, so an
   * empty update is enough. Rejects with a KvError.
   */
  async discardLostStages(): Promise<void> {
    if (this.findLostStages(this.#stored).stages.size > 0) await this.#update((current) => current);
  }

  /**
   * Returns the stages that the replica must discard, without learning their outcome, when its
   * state changes to `next`. Also returns those stages' partitions.
   */
  findLostStages(next: StoredList): LostStages {
    const { list, places } = this.#stored;
    // A node that a rescue has excluded deletes nothing. Neither does a node that has not learned
    // the real list yet (version 0), because it may have been excluded too.
    const keepsAll = next.rescuedList !== undefined || next.list.version === 0;
    return findLostStages(
      keepsAll ? [] : this.replica.stages.list(),
      (partition) =>
        this.replica.servingState.state === 'refilling' ||
        places[partition] !== 'held' ||
        next.places[partition] !== 'held' ||
        // `moved` changes with the partition's replicas. Only the old replicas can decide a stage.
        // A membership change normally waits for that decision, but not for a node that was
        // declared dead.
        list.moved[partition] !== next.list.moved[partition],
    );
  }

  /**
   * Writes the state to disk if it is only in memory. That happens when a list is learned before
   * the node knows its cluster identity: see `#update`. Rejects with a KvError.
   */
  async persist(): Promise<void> {
    // Returning a copy makes `#update` treat the state as changed.
    if (!this.#isOnDisk) await this.#update((current) => ({ ...current }));
  }

  /**
   * Returns whether the node may vote on the successor of list `version`, which requires that it
   * still has every vote that it has cast on it.
   */
  mayVote(version: number): boolean {
    const { state, incarnation } = this.replica.servingState;
    const { list } = this.#stored;
    const isRecovered =
      this.#recovered?.list === list && this.#recovered.incarnation === incarnation;
    return !this.isLost && list.version === version && (state === 'serving' || isRecovered);
  }

  /**
   * Votes on the successor of list `version`. Returns undefined if it may not. Rejects with a
   * KvError.
   */
  async vote(version: number, { ballot, proposal }: ListBallot): Promise<ListVotes | undefined> {
    let votes: ListVotes | undefined;
    const isSameIncarnation = await this.#update((current) => {
      if (!this.mayVote(version)) return current;
      votes = voteOn(current.votes, ballot, proposal && { proposal });
      return votes === current.votes ? current : { ...current, votes };
    });
    return isSameIncarnation ? votes : undefined;
  }

  /**
   * After a data loss, adopts the other nodes' votes and marks all of this node's partitions as
   * lacking. Returns false if the list has changed, or data was lost again, in the meantime.
   */
  async recover(layout: Layout, otherNodesVotes: readonly ListVotes[]): Promise<boolean> {
    const { nodeId, servingState } = this.replica;
    const { incarnation } = servingState;
    const { list } = layout;
    const places = buildPartitionStates(layout, nodeId, 'lacking');
    const isSameIncarnation = await this.#update((current) =>
      current.list === list
        ? { list, places, votes: mergeVotes(current.votes, otherNodesVotes) }
        : current,
    );
    this.#recovered = { list, incarnation };
    return isSameIncarnation && this.#layout === layout;
  }

  /**
   * Sets the state of these partitions, unless the list or the incarnation has changed in the
   * meantime.
   */
  async setPartitionStates(
    layout: Layout,
    partitions: readonly number[],
    state: PartitionState,
  ): Promise<void> {
    await this.#update((current) =>
      current.list === layout.list
        ? {
            ...current,
            places: current.places.map((previous, index) =>
              partitions.includes(index) ? state : previous,
            ),
          }
        : current,
    );
  }

  /**
   * Applies and persists `change` between group commits. `change` returns its argument to change
   * nothing. Returns false if the node's incarnation has changed in the meantime, which means that
   * it has lost data.
   */
  async #update(change: (current: StoredList) => StoredList): Promise<boolean> {
    const { servingState, clusterIdentity, stages } = this.replica;
    const { incarnation } = servingState;
    await this.commit.runExclusive(async (batch) => {
      if (servingState.incarnation !== incarnation) return undefined;
      const changed = change(this.#stored);
      // This is the only place that deletes a stage whose outcome the records do not show.
      const lost = this.findLostStages(changed);
      for (const { key } of lost.stages) batch.del(stageKey(key));
      // A lost stage may have committed, so its partitions may lack records and must be copied
      // again. A node that is being rebuilt copies all partitions anyway.
      const stored =
        servingState.state === 'refilling' ? changed : withoutPartitions(changed, lost.partitions);
      const isChanged = stored !== this.#stored;
      if (isChanged) assertMayFollow(this.#stored, stored);
      // Until the node knows its cluster identity, the list may have come from another cluster
      // through a wrong address, so it is kept only in memory.
      const shouldWrite = clusterIdentity.id !== '';
      if (isChanged && shouldWrite) batch.put(MEMBER_LIST_KEY, sealJson(MEMBER_LIST_KEY, stored));
      // This callback runs once the batch is on disk.
      return () => {
        for (const stage of lost.stages) stages.discard(stage);
        if (!isChanged) return;
        this.#isOnDisk = shouldWrite;
        this.#adopt(stored);
      };
    });
    return servingState.incarnation === incarnation;
  }

  /** Makes `stored` the current state, and updates the change buffer that watches read. */
  #adopt(stored: StoredList): void {
    // The change buffer lacks the records that were copied to this node. So tell its epoch which
    // partitions this node has only now begun to serve.
    const { epoch } = this.replica.changes;
    const places = toEffectiveStates(stored);
    epoch?.recordGainedPartitions(
      this.partitions((previous, index) => previous !== 'held' && places[index] === 'held'),
    );
    if ((stored.rescuedList ?? stored.list) !== this.#layout.list) {
      this.#layout = this.#buildLayout(stored);
      // Watches rely on comparisons between replicas to know that they have missed no write. Those
      // comparisons were made with the replicas of the old list.
      epoch?.comparisons.clear();
    }
    this.#stored = stored;
    this.#states = places;
    this.#hasAllPartitions = !places.some(isUnfilled);
    this.#servedPartitions = toPartitionSet(this.partitions((state) => state === 'held'));
    this.onChange();
  }

  #buildLayout({ list, rescuedList }: Pick<StoredList, 'list' | 'rescuedList'>): Layout {
    return rescuedList ? new Layout(rescuedList, this.replica.nodeId) : new Layout(list);
  }
}

/** Marks these partitions as having no data. Returns `stored` itself if that changes nothing. */
function withoutPartitions(stored: StoredList, lost: ReadonlySet<number>): StoredList {
  if (![...lost].some((partition) => isSource(stored.places[partition]))) return stored;
  const places = stored.places.map((state, partition) => {
    if (!lost.has(partition) || !isSource(state)) return state;
    return state === 'held' ? 'lacking' : 'none';
  });
  return { ...stored, places };
}

function toEffectiveStates({ places, rescuedList }: StoredList): readonly PartitionState[] {
  return rescuedList ? places.map(() => 'none') : places;
}
