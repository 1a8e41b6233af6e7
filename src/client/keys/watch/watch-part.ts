// Types and constants shared by the SDK's watch code.

import { hasKeyGroups } from '../../../core/cluster/cluster-id.js';
import { findRangePartition, hashKey } from '../../../core/cluster/key-groups.js';
import {
  allPartitions,
  sharedPartitions,
  toPartitionSet,
  type PartitionSet,
} from '../../../core/cluster/partition-set.js';
import { createPlacement, partitionOf } from '../../../core/cluster/placement.js';
import { hashNodeId, type WatchCursor, type WatchScope } from '../../../core/watch/resume-token.js';
import type { NodeScan, Welcome } from '../../../io/messages/link.js';
import type { ScannedRecord } from '../bulk/scan.js';
import type { NodeState } from '../../connection/nodes/node-state.js';

/**
 * A node responds to a poll after this time even if nothing has changed, so that a lost call is
 * noticed.
 */
export const POLL_WAIT_MS = 1_000;
/** A poll that has had no response for this long is considered hung. */
export const POLL_TIMEOUT_MS = 2_250;
export const WATCH_PAGE_SIZE = 1_000;

/** The validated options of a watch: its cluster, key range and read settings. */
export interface WatchPlan extends WatchScope, Pick<NodeScan, 'level' | 'keysOnly' | 'timeoutMs'> {
  readonly isSingleKey: boolean;
}

/** Returns the partitions that the watch's keys can be in, which depend on its cluster. */
export function findWatchPartitions(plan: WatchPlan): PartitionSet {
  const keyGroups = hasKeyGroups(plan.clusterId);
  const partition = plan.isSingleKey
    ? partitionOf(hashKey(plan.gte, keyGroups))
    : findRangePartition(plan, keyGroups);
  return partition === undefined ? allPartitions() : toPartitionSet([partition]);
}

/** The state of one watch part between two pages. */
export interface WatchPart {
  /**
   * How the part gets its next page:
   *
   * - `starting`: it is scanning the existing keys or looking for a feeder. Its calls do not wait
   *   for changes.
   * - `grouped`: it shares a poll with other watches, in a watch group.
   * - `alone`: it polls by itself, because it has many changes.
   */
  readonly mode: 'starting' | 'grouped' | 'alone';
  /** The part's partitions, and its position in each replica's change buffer. */
  readonly cursor: WatchCursor;
  /**
   * The time before which all acknowledged writes have been delivered, or 0 until a node has
   * reported one.
   */
  readonly resolvedMs: number;
  /**
   * If set, it limits the next page, and doubles with each page until the part has caught up. Only
   * a page's last event advances the resume token, so small pages let a short-lived consumer make
   * progress.
   */
  readonly pageSize?: number | undefined;
  /** The node to try first. */
  readonly feeder?: NodeState | undefined;
  /** By node id, the order in which nodes have failed since the last page, starting at 1. */
  readonly failures?: ReadonlyMap<string, number>;
}

/** The result of requesting a part's next page. */
export type WatchStep =
  | { readonly kind: 'page'; readonly records: readonly ScannedRecord[]; readonly next: WatchPart }
  /** The chosen feeder stores only these of the part's partitions, so the part must be split. */
  | ({ readonly kind: 'split'; readonly partitions: PartitionSet } & Required<
      Pick<WatchPart, 'feeder' | 'failures'>
    >)
  /** No node can resume from the part's cursor, so the watch must reset. */
  | { readonly kind: 'forgotten' };

export interface WatchReplica {
  readonly id: string;
  /** The hash that identifies the node in resume tokens. */
  readonly hash: number;
  readonly partitions: PartitionSet;
}

const replicasByWelcome = new WeakMap<Welcome, readonly WatchReplica[]>();

/**
 * Returns the members listed in a welcome, each with the partitions that it stores. The result is
 * cached.
 */
export function listWatchReplicas(welcome: Welcome): readonly WatchReplica[] {
  let replicas = replicasByWelcome.get(welcome);
  if (replicas === undefined) {
    const placement = createPlacement(welcome.members, welcome.replicationFactor);
    replicas = welcome.members.map(({ id }) => ({
      id,
      hash: hashNodeId(id),
      partitions: sharedPartitions(placement, id),
    }));
    replicasByWelcome.set(welcome, replicas);
  }
  return replicas;
}
