import {
  hasPartition,
  toPartitionSet,
  type PartitionSet,
} from '../../core/cluster/partition-set.js';
import { partitionOf, PARTITIONS } from '../../core/cluster/placement.js';
import { RPC_RULES, type RpcKind, type PartitionRpc } from '../../io/messages/peer-rpcs.js';
import type { ApplyCall, PrepareCall, ReadCall, ReplicaFailure } from '../../io/messages/peer.js';
import { refused } from '../failure.js';
import type { MemberListStore } from './member-list-store.js';

const OUTDATED_LIST = refused(
  'PLACEMENT_CHANGED',
  'the request used an older member list than the replica has',
);
const UNKNOWN_LIST = refused(
  'PLACEMENT_CHANGED',
  'the replica has not recorded that member list yet',
);
const NOT_HELD = refused('PLACEMENT_CHANGED', 'the replica does not currently hold the partition');
const MOVING = refused(
  'PLACEMENT_CHANGED',
  'tombstones are kept until the membership change is complete',
);

/**
 * How a request uses a partition (a hash range of keys). `horizon` advances the version up to which
 * the partition's tombstones are garbage-collected. `fill` copies records to a replica, which is
 * allowed before that replica serves the partition.
 */
export type PartitionUse = 'read' | 'write' | 'horizon' | 'fill';

/**
 * Rejects replica calls that were routed with the wrong member list. A coordinator with an outdated
 * list would count replicas that no longer form a quorum, so every request carries the version of
 * the list that routed it. The replica accepts it only if it knows that list, the partition has not
 * moved since, and it serves the partition (state 'held').
 *
 * A replica that has given a partition up (state 'left') still serves reads, so that the new
 * replicas can copy its records. Coordinators send it none, because the new list does not include
 * it.
 */
export class PlacementGate {
  constructor(private readonly list: MemberListStore) {}

  /** Returns a rejection unless a request routed with list `version` may use the partition. */
  check(partition: number, version: number, use: PartitionUse): ReplicaFailure | undefined {
    const { layout, states } = this.list;
    // `moved` has, for each partition, the version of the list that last changed its replicas.
    if (version < (layout.list.moved[partition] as number)) return OUTDATED_LIST;
    if (version > layout.list.version) return UNKNOWN_LIST;
    // While the partition moves, a departing replica may have a record that the others lack, and
    // tombstone GC must not advance past that record.
    if (use === 'horizon' && layout.isMoving(partition)) return MOVING;
    const state = states[partition];
    if (state === 'held' || use === 'fill' || (state === 'left' && use === 'read'))
      return undefined;
    return NOT_HELD;
  }

  checkCall(
    call: Pick<ReadCall, 'keyHash' | 'placementVersion'>,
    use: PartitionUse,
  ): ReplicaFailure | undefined {
    return this.check(partitionOf(call.keyHash), call.placementVersion, use);
  }

  /**
   * Checks the list version again, since a new list may have arrived while the call was queued.
   * Passing 'fill' skips the check of the partition's state.
   */
  recheck(call: ApplyCall | PrepareCall): ReplicaFailure | undefined {
    return this.checkCall(call, 'fill');
  }

  checkPartitions(
    partitions: PartitionSet,
    version: number,
    use: PartitionUse,
  ): ReplicaFailure | undefined {
    // Until the first membership change, there is only one list.
    if (version === 1 && !this.list.mayHaveChanged) return undefined;
    for (let partition = 0; partition < PARTITIONS; partition++) {
      const refusal = hasPartition(partitions, partition) && this.check(partition, version, use);
      if (refusal) return refusal;
    }
    return undefined;
  }

  /** Checks a background RPC. Kinds that concern no partition have no `use`, and always pass. */
  checkRpc(kind: RpcKind, request: object): ReplicaFailure | undefined {
    const use = RPC_RULES[kind].placement;
    if (use === undefined) return undefined;
    const partitionRequest = request as PartitionRpc & { readonly watched?: boolean };
    const version = partitionRequest.placementVersion;
    const partitions =
      'partitions' in partitionRequest
        ? partitionRequest.partitions
        : toPartitionSet([partitionRequest.partition]);
    // `watched` marks an anti-entropy comparison on which watches rely. They assume that it covered
    // all partitions that the two nodes share, so refuse any list from before the last move.
    if (partitionRequest.watched === true && version < this.list.layout.placement.version)
      return OUTDATED_LIST;
    return this.checkPartitions(partitions, version, use);
  }

  /**
   * During a membership change, a partition may be deleted while a read waits for the disk, and the
   * read would wrongly respond "absent". This wraps the call so that it is checked again when its
   * response is ready.
   */
  wrapWithRecheck(call: ReadCall, use: PartitionUse): ReadCall {
    if (!this.list.layout.isChanging) return call;
    const { key, keyHash, deadlineMs, placementVersion, traceparent } = call;
    const onRead: ReadCall['onRead'] = (slot, response) =>
      call.onRead(slot, this.checkCall(call, use) ?? response);
    return { key, keyHash, deadlineMs, placementVersion, traceparent, onRead };
  }
}
