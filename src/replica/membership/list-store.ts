import { joinVotes, voteOn } from '../../core/cluster/votes.js';
import { KvError } from '../../core/errors.js';
import { Layout } from '../../core/members/layout.js';
import {
  descendsFrom,
  firstList,
  isLostSince,
  NO_LIST_VOTES,
  type ListBallot,
  type ListVotes,
  type MemberList,
} from '../../core/members/member-list.js';
import {
  isUnfilled,
  statesAfter,
  statesOf,
  type PartitionState,
} from '../../core/members/partition-states.js';
import type { ChangeBuffer } from '../commit/change-buffer.js';
import type { GroupCommit } from '../commit/group-commit.js';
import type { LocalReplicaOptions } from '../replica-options.js';
import type { ServingState } from '../serving-state.js';
import type { DataFolder } from '../store/data-folder.js';
import { MEMBER_LIST_KEY, sealJson } from '../store/meta.js';
import type { ClusterIdentity } from './cluster-identity.js';

/** One entry on disk, so that its parts always belong together. */
export interface StoredList {
  readonly list: MemberList;
  /** The state of each partition on this node. */
  readonly places: readonly PartitionState[];
  readonly votes: ListVotes;
  /**
   * The latest list of a cluster that a rescue has continued without this node. The other fields
   * then no longer change.
   */
  readonly rescuedList?: MemberList;
}

interface OwnReplica {
  readonly nodeId: string;
  readonly servingState: ServingState;
  readonly clusterIdentity: ClusterIdentity;
  readonly changes: ChangeBuffer;
}

/**
 * The member list of this node, its vote on the next one, and its role in each partition.
 *
 * They change between two group commits, and only once they are on disk. So when a node says that
 * it has a list, it has stored the last write by the one before.
 */
export class ListStore {
  /** Called when the list, the partition states or the votes have changed. */
  onChange: () => void = () => {};
  #stored: StoredList;
  #isOnDisk = true;
  #layout: Layout;
  #states: readonly PartitionState[];
  /** Derived from the states once, because every scan asks for it. */
  #isWhole: boolean;
  /** A node that has forgotten its votes may vote after this one list only. */
  #recovered: { readonly list: MemberList; readonly incarnation: Uint8Array } | undefined;

  constructor(
    private readonly replica: OwnReplica,
    private readonly commit: GroupCommit,
    { memberList }: DataFolder,
    options: Pick<LocalReplicaOptions, 'firstList' | 'trustFolder'>,
  ) {
    const stored = memberList && (JSON.parse(String(memberList)) as StoredList);
    const alone = { members: [{ id: replica.nodeId, address: '', zone: '' }], replication: 1 };
    const list = stored?.list ?? options.firstList ?? firstList(alone);
    this.#layout = this.#layoutOf({ list, ...stored });
    this.#stored = stored ?? {
      list,
      places: statesOf(this.#layout, replica.nodeId, list.version === 0 ? 'none' : 'held'),
      votes: NO_LIST_VOTES,
    };
    this.#states = statesIn(this.#stored);
    this.#isWhole = !this.#states.some(isUnfilled);
    if (options.trustFolder !== true || !this.#states.includes('lacking')) return;
    // If the disk fails, the partitions stay as they are, and the status says so.
    const lacking = this.partitions((state) => state === 'lacking');
    this.mark(this.#layout, lacking, 'held').catch(() => {});
  }

  /** A new object for each list. */
  get layout(): Layout {
    return this.#layout;
  }

  get states(): readonly PartitionState[] {
    return this.#states;
  }

  /**
   * Whether a rescue has given up this node. Its folder may have writes that the cluster lacks, and
   * lacks deletes that it has. So the node keeps its records, but never serves them again. It still
   * follows the lists of the cluster, to tell clients and the other lost nodes.
   */
  get isLost(): boolean {
    return this.#stored.rescuedList !== undefined;
  }

  get votes(): ListVotes {
    return this.#stored.votes;
  }

  /** Whether the list of the first start may be outdated, or the node had to assume so. */
  get mayHaveChanged(): boolean {
    return (
      this.#stored.list.version !== 1 ||
      this.votes.promised !== '' ||
      !this.#layout.has(this.replica.nodeId) ||
      !this.isWhole
    );
  }

  /** Whether the node holds all partitions that the list gives it. */
  get isWhole(): boolean {
    return this.#isWhole;
  }

  serves(partition: number): boolean {
    return this.#states[partition] === 'held';
  }

  partitions(matches: (state: PartitionState, partition: number) => boolean): number[] {
    return this.states.flatMap((state, at) => (matches(state, at) ? [at] : []));
  }

  /** Goes by a chosen list, if it is later than the own one. Rejects with a KvError. */
  async learn(list: MemberList): Promise<void> {
    if (list.version <= this.#layout.list.version) return;
    const { nodeId, servingState } = this.replica;
    await this.#update((own) => {
      if (list.version <= this.#layout.list.version) return own;
      const hasData = this.isLost || (!servingState.isNew && servingState.state !== 'refilling');
      if (hasData && !descendsFrom(list, own.list)) {
        throw new KvError(
          'WRONG_CLUSTER',
          `${nodeId} and the other node have gone on after different rescues, and are two clusters now; stop one of them`,
        );
      }
      if (hasData && isLostSince(own.list, list, nodeId)) return { ...own, rescuedList: list };
      return {
        list,
        places: statesAfter(own.places, own.list, new Layout(list), nodeId),
        votes: NO_LIST_VOTES,
      };
    });
  }

  /** Writes a list that was learnt before the node knew its cluster. Rejects with a KvError. */
  async persist(): Promise<void> {
    if (!this.#isOnDisk) await this.#update((own) => ({ ...own }));
  }

  /** Whether its votes after this list are all that it has ever cast. */
  mayVote(version: number): boolean {
    const { state, incarnation } = this.replica.servingState;
    const { list } = this.#stored;
    const isRecovered =
      this.#recovered?.list === list && this.#recovered.incarnation === incarnation;
    return !this.isLost && list.version === version && (state === 'serving' || isRecovered);
  }

  /** Votes on the list after `version`. Undefined if it may not. Rejects with a KvError. */
  async vote(version: number, { ballot, proposal }: ListBallot): Promise<ListVotes | undefined> {
    let votes: ListVotes | undefined;
    const isDone = await this.#update((own) => {
      if (!this.mayVote(version)) return own;
      votes = voteOn(own.votes, ballot, proposal && { proposal });
      return votes === own.votes ? own : { ...own, votes };
    });
    return isDone ? votes : undefined;
  }

  /**
   * After a data loss: takes over the votes of others, and marks all its partitions as lacking.
   * False if the list or the incarnation has changed meanwhile.
   */
  async recover(layout: Layout, others: readonly ListVotes[]): Promise<boolean> {
    const { nodeId, servingState } = this.replica;
    const { incarnation } = servingState;
    const { list } = layout;
    const places = statesOf(layout, nodeId, 'lacking');
    const isDone = await this.#update((own) =>
      own.list === list ? { list, places, votes: joinVotes(own.votes, others) } : own,
    );
    this.#recovered = { list, incarnation };
    return isDone && this.#layout === layout;
  }

  /** Sets states, unless the list or the incarnation has changed meanwhile. */
  async mark(layout: Layout, partitions: readonly number[], state: PartitionState): Promise<void> {
    await this.#update((own) =>
      own.list === layout.list
        ? { ...own, places: own.places.map((was, at) => (partitions.includes(at) ? state : was)) }
        : own,
    );
  }

  /** False if the node has turned out meanwhile to have lost data. */
  async #update(change: (own: StoredList) => StoredList): Promise<boolean> {
    const { servingState, clusterIdentity } = this.replica;
    const { incarnation } = servingState;
    await this.commit.alone(async (batch) => {
      const stored = servingState.incarnation === incarnation ? change(this.#stored) : this.#stored;
      if (stored === this.#stored) return undefined;
      // Until the node knows its cluster, the list may come from a wrong address.
      const isWritten = clusterIdentity.known !== '';
      if (isWritten) batch.put(MEMBER_LIST_KEY, sealJson(MEMBER_LIST_KEY, stored));
      return () => {
        this.#isOnDisk = isWritten;
        this.#goBy(stored);
      };
    });
    return servingState.incarnation === incarnation;
  }

  #goBy(stored: StoredList): void {
    const { epoch } = this.replica.changes;
    const places = statesIn(stored);
    epoch?.gained(this.partitions((was, at) => was !== 'held' && places[at] === 'held'));
    if ((stored.rescuedList ?? stored.list) !== this.#layout.list) {
      this.#layout = this.#layoutOf(stored);
      epoch?.comparisons.clear();
    }
    this.#stored = stored;
    this.#states = places;
    this.#isWhole = !places.some(isUnfilled);
    this.onChange();
  }

  #layoutOf({ list, rescuedList }: Pick<StoredList, 'list' | 'rescuedList'>): Layout {
    return rescuedList ? new Layout(rescuedList, this.replica.nodeId) : new Layout(list);
  }
}

function statesIn({ places, rescuedList }: StoredList): readonly PartitionState[] {
  return rescuedList ? places.map(() => 'none') : places;
}
