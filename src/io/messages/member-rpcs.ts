import type { Member } from '../../core/cluster/placement.js';
import type { ListBallot, ListVotes, MemberList, Roster } from '../../core/members/member-list.js';
import type { PartitionState } from '../../core/members/partition-states.js';

/** Every message about the member list names the version that its sender uses. */
export interface ListMessage {
  readonly clusterIdentity: string;
  readonly version: number;
  /** Sent if the other side may be behind. */
  readonly list?: MemberList | undefined;
}

/** How far a node has come with its list. */
export interface MemberReport {
  /** The state of each partition. Empty while the node does not serve. */
  readonly places: readonly PartitionState[];
  /** For people: why the next list must wait for this node. Empty if it need not. */
  readonly obstacle: string;
  readonly isQuarantined: boolean;
  /** Whether the node has requests of clients to serve. */
  readonly isBusy: boolean;
  /** A rescue has given the node up, and it still has its folder. */
  readonly isLost?: boolean;
  /** The zone in its identity file. It joins in that one, unless the operator names another. */
  readonly zone?: string | undefined;
  /** Whether the node would take itself for a new cluster if it lost its folder. */
  readonly needsSeeds: boolean;
  /** How many records it has in the partitions that it holds, and in those that it gains. */
  readonly held: number;
  readonly copied: number;
}

/** The requests about the member list. A node answers them in every state. */
export interface MemberRpcs {
  /** Afterwards both sides have the later of their lists. */
  readonly 'member-list': {
    /** `knock`: the sender is no member, and waits at this address to be added. */
    readonly request: ListMessage & { readonly from: string; readonly knock?: string | undefined };
    readonly reply: ListMessage & { readonly kind: 'reply'; readonly report: MemberReport };
  };
  /** A ballot on the list after `version`. */
  readonly 'list-vote': {
    readonly request: ListMessage & ListBallot;
    /** `votes` are on disk. They are absent if the node has another list, or may not vote. */
    readonly reply: ListMessage & {
      readonly kind: 'reply';
      readonly votes?: ListVotes | undefined;
    };
  };
}

/** What operators see of the member list, and of the change in progress. */
export interface ChangeProgress {
  readonly listVersion: number;
  readonly members: readonly Member[];
  readonly replication: number;
  /** `none`, `copying` or `switched`. */
  readonly step: string;
  /** For people. Empty if nothing changes. */
  readonly change: string;
  /** Records that joining replicas have, and an estimate of how many they need. */
  readonly copied: number;
  readonly total: number;
  readonly waits: readonly {
    readonly node: string;
    readonly reason: string;
    readonly silent: boolean;
  }[];
  readonly withoutSeeds: readonly string[];
}

/** The member list in the status of one node. */
export interface MemberChangeReport {
  readonly listVersion: number;
  readonly members: number;
  /** Partitions that the list gives it, and that it does not serve yet. */
  readonly partitionsArriving: number;
  /** For people: the change in progress, and why it waits for this node. Both may be empty. */
  readonly change: string;
  readonly obstacle: string;
  readonly needsSeeds: boolean;
}

export interface ChangeBegun {
  /** The change is over when a list of this version or a later one is final. */
  readonly listVersion: number;
  /** For people. Empty if there is nothing to do. */
  readonly change: string;
  /** The request only declared a node dead in another change. Repeat it when that one is over. */
  readonly again: boolean;
  /** For a rescue: the partitions that may have lost acknowledged writes. */
  readonly endangered: readonly number[];
  /** The endangered partitions that have no replica left. */
  readonly withoutCopy: readonly number[];
  /** For a dry run: the cluster after the change. Nodes before 0.6.0 do not send it. */
  readonly planned?: Roster;
}
