import { sharedPartitions, type PartitionSet } from '../../core/cluster/partition-set.js';
import { createPlacement } from '../../core/cluster/placement.js';
import { nodeHashOf, type Cursor, type WatchScope } from '../../core/watch/resume-token.js';
import type { NodeScan, Welcome } from '../../io/messages/link.js';
import type { ScannedRecord } from '../bulk/scan.js';
import type { NodeState } from '../routing/node-state.js';

/** A node answers after this time even if nothing has changed. So a call that is lost is noticed. */
export const WAIT_MS = 1_000;
export const HUNG_MS = 2_250;
export const PAGE_SIZE = 1_000;

export interface WatchPlan extends WatchScope, Pick<NodeScan, 'level' | 'keysOnly' | 'timeoutMs'> {
  readonly partitions: PartitionSet;
}

/** Some partitions of a watch, which one node feeds at a time. */
export interface WatchPart {
  /**
   * How the part gets its next page:
   *
   * - `starting`: it scans, or looks for a feeder. Its calls do not wait for changes.
   * - `grouped`: it shares a poll with other watches.
   * - `alone`: it polls by itself, because it is busy or its feeder has no watch groups.
   */
  readonly mode: 'starting' | 'grouped' | 'alone';
  readonly cursor: Cursor;
  /** 0 until a node has told a resolved timestamp. */
  readonly resolvedMs: number;
  /** The node that is asked first. */
  readonly feeder?: NodeState | undefined;
  /** The nodes that have failed since the last page. The latest has the highest number. */
  readonly failures?: ReadonlyMap<string, number>;
}

export type WatchStep =
  | { readonly kind: 'page'; readonly records: readonly ScannedRecord[]; readonly next: WatchPart }
  /** The best node has only these of the partitions. */
  | ({ readonly kind: 'split'; readonly partitions: PartitionSet } & Required<
      Pick<WatchPart, 'feeder' | 'failures'>
    >)
  /** No node can continue. */
  | { readonly kind: 'forgotten' };

export function hasWatchGroups({ link }: NodeState): boolean {
  return link.welcome?.knows?.includes('watch-groups') === true;
}

export interface Replica {
  readonly id: string;
  /** The name of the node in resume tokens. */
  readonly hash: number;
  readonly partitions: PartitionSet;
}

const placed = new WeakMap<Welcome, readonly Replica[]>();

/** The members and their partitions. Computed once for each member list. */
export function replicasOf(welcome: Welcome): readonly Replica[] {
  let replicas = placed.get(welcome);
  if (replicas === undefined) {
    const placement = createPlacement(welcome.members, welcome.replicationFactor);
    replicas = welcome.members.map(({ id }) => ({
      id,
      hash: nodeHashOf(id),
      partitions: sharedPartitions(placement, id),
    }));
    placed.set(welcome, replicas);
  }
  return replicas;
}
