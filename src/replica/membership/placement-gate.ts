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
 * How a request uses a partition (a hash range of keys):
 *
 * - `read` and `write` need a replica that serves the partition.
 * - `horizon` advances the version up to which the partition's tombstones are garbage-collected.
 * - `fill` copies records to a replica, which need not serve the partition yet.
 */
export type PartitionUse = 'read' | 'write' | 'horizon' | 'fill';

/**
 * Rejects replica calls that were routed with the wrong member list. A coordinator with an outdated
 * list would count replicas that no longer form a quorum. Every request therefore carries
 * `placementVersion`, the version of the list that routed it. The replica accepts a request if:
 *
 * 1. The partition's replicas have not changed since that version.
 * 2. The replica has recorded that version of the list.
 * 3. The replica serves the partition (state 'held').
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
    if (state === 'held' || use === 'fill') return undefined;
    // A replica that has given the partition up ('left') still serves reads, so that the new
    // replicas can copy its records. Coordinators send it no reads, because the new list does not
    // include it.
    if (state === 'left' && use === 'read') return undefined;
    return NOT_HELD;
  }

  checkCall(
    call: Pick<ReadCall, 'keyHash' | 'placementVersion'>,
    use: PartitionUse,
  ): ReplicaFailure | undefined {
    return this.check(partitionOf(call.keyHash), call.placementVersion, use);
  }

  /**
   * Checks only the list version again, since a new list may have arrived while the call was
   * queued.
   */
  recheck(call: ApplyCall | PrepareCall): ReplicaFailure | undefined {
    // The 'fill' use is allowed in every state of the partition.
    return this.checkCall(call, 'fill');
  }

  checkPartitions(
    partitions: PartitionSet,
    version: number,
    use: PartitionUse,
  ): ReplicaFailure | undefined {
    // Skip the loop while the cluster still has its first list (version 1), which every request
    // matches.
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
    // Watches rely on some anti-entropy comparisons, which are marked `watched`. A watch assumes
    // that such a comparison covered every partition that the two nodes share. The request must
    // therefore know of the latest move of any partition, not only of the partitions that it names.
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
