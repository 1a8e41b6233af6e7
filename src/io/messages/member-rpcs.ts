// The messages about membership: the RPCs with which nodes exchange and vote on the member list,
// and the reports that operators see.
//
// The member list is versioned, and agreed by Paxos. In a membership change, new replicas first
// copy their data, then requests switch to them, and then the list becomes final. A *rescue* is a
// forced change without a majority, which can lose data.

import type { Member } from '../../core/cluster/placement.js';
import type { ListBallot, ListVotes, MemberList, Roster } from '../../core/members/member-list.js';
import type { PartitionState } from '../../core/members/partition-states.js';

/** The fields that all member list messages share. `version` is that of the sender's list. */
export interface MemberListMessage {
  /** The random id that the cluster was given when it first started. */
  readonly clusterIdentity: string;
  readonly version: number;
  /** The sender's list. It is included if the receiver may have an older one. */
  readonly list?: MemberList | undefined;
}

/**
 * A node's progress in applying its member list. It is sent as JSON, so to rename a field, convert
 * it in wire/messages/member-messages.ts.
 */
export interface MemberReport {
  /**
   * For each partition (hash range of keys): whether the node holds its data, is copying it, or is
   * not a replica. Empty while the node is not serving.
   */
  readonly partitionStates: readonly PartitionState[];
  /** A human-readable reason why the next list must wait for this node. Empty if there is none. */
  readonly waitReason: string;
  /** Whether the node refuses to coordinate writes because its clock is wrong. */
  readonly isQuarantined: boolean;
  /** Whether the node is serving client requests. */
  readonly isBusy: boolean;
  /** Whether a rescue has declared the node lost, and it still has its old data folder. */
  readonly isLost?: boolean;
  /**
   * The zone in the node's identity file. The node joins in that zone, unless the operator names
   * another.
   */
  readonly zone?: string | undefined;
  /** The number of records in the partitions that the node already serves. */
  readonly held: number;
  /** The number of records copied so far to the partitions that the node is gaining. */
  readonly copied: number;
}

/** The RPCs about the member list. A node responds to them in every state. */
export interface MemberRpcs {
  /** Exchanges member lists, so that both nodes end up with the newer one. */
  readonly 'member-list': {
    /**
     * `from` is the sender's id. The sender includes `joinAddress`, its own address, only while it
     * is waiting to be added as a member.
     */
    readonly request: MemberListMessage & {
      readonly from: string;
      readonly joinAddress?: string | undefined;
    };
    readonly response: MemberListMessage & {
      readonly kind: 'reply';
      readonly report: MemberReport;
    };
  };
  /** A Paxos prepare or accept for the list that follows `version`. */
  readonly 'list-vote': {
    readonly request: MemberListMessage & ListBallot;
    /**
     * `votes` is the node's durable Paxos state. It is absent if the node has a different list or
     * may not vote.
     */
    readonly response: MemberListMessage & {
      readonly kind: 'reply';
      readonly votes?: ListVotes | undefined;
    };
  };
}

/** The member list and the progress of the current membership change, as shown to operators. */
export interface ChangeProgress {
  readonly listVersion: number;
  readonly members: readonly Member[];
  readonly replication: number;
  /**
   * The phase of the change: `none`, `copying` (new replicas are copying data) or `switched`
   * (requests go to the new replicas, but the list is not final yet).
   */
  readonly step: string;
  /** A human-readable description of the change. Empty if none is in progress. */
  readonly change: string;
  /** How many records the joining replicas have copied. `total` estimates how many they need. */
  readonly copied: number;
  readonly total: number;
  /** The nodes that the change is waiting for. `silent` means that the node is not responding. */
  readonly waits: readonly {
    readonly node: string;
    readonly reason: string;
    readonly silent: boolean;
  }[];
}

/** The membership section of one node's status. Its field names appear in JSON output. */
export interface MemberChangeReport {
  readonly listVersion: number;
  /** The number of members. */
  readonly members: number;
  /** The number of partitions that the list assigns to the node, but that it does not serve yet. */
  readonly partitionsArriving: number;
  /** A human-readable description of the change in progress. Empty if there is none. */
  readonly change: string;
  /** A human-readable reason why the change is waiting for this node. Empty if there is none. */
  readonly obstacle: string;
}

/** The response to an operator's request for a membership change. */
export interface MemberChangeStarted {
  /** The change is complete when a list with this version or a later one is final. */
  readonly listVersion: number;
  /** A human-readable description of the change. Empty if there is nothing to do. */
  readonly change: string;
  /**
   * If true, the requested change has not started, because another change is in progress. The
   * request only declared a node dead for the purposes of that other change. Send the request again
   * when the other change is complete.
   */
  readonly again: boolean;
  /** For a rescue: the partitions that may have lost acknowledged writes. */
  readonly endangered: readonly number[];
  /** The endangered partitions that have no replica left. */
  readonly withoutCopy: readonly number[];
  /** For a dry run: the cluster after the change. */
  readonly planned?: Roster;
}
