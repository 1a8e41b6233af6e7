// Validates the requests with which clients poll a node for the changes of a watch. The options
// that they share with scans have already been validated.

import { hasKeyGroups } from '../../core/cluster/cluster-id.js';
import { findRangePartition } from '../../core/cluster/key-groups.js';
import {
  allPartitions,
  isSubset,
  intersects,
  PARTITION_SET_BYTES,
  toPartitionSet,
  type PartitionSet,
} from '../../core/cluster/partition-set.js';
import { invalidArgument, KvError } from '../../core/errors.js';
import {
  decodeResumeToken,
  type WatchCursor,
  type WatchScope,
} from '../../core/watch/resume-token.js';
import type { NodeGroupPoll, NodeWatch } from '../../io/messages/link.js';

const MAX_WAIT_MS = 30_000;
const MAX_GROUP_ID_LENGTH = 64;
const ALL_PARTITIONS = allPartitions();

/**
 * Validates a watch request, and decodes its resume token into a cursor, which says how far the
 * watch has progressed. `localPartitions` are the partitions that this node stores. Throws a
 * KvError.
 */
export function parseWatchCursor(
  /** The cluster and key range for which the token must have been issued. */
  scope: WatchScope,
  watch: NodeWatch,
  localPartitions: PartitionSet,
): WatchCursor {
  const { token } = watch;
  checkOptions(watch);
  if (watch.reverse) throw invalidArgument('reverse', 'cannot be combined with a watch');
  // A request that names no partitions watches all that can hold keys of its range.
  const partitions = watch.partitions.length === 0 ? findRangePartitions(scope) : watch.partitions;
  checkPartitions(partitions);
  if (!isSubset(partitions, localPartitions)) {
    const bitmap = Buffer.from(localPartitions).toString('base64');
    // A client that names partitions derives them from a member list. Either its list or this
    // node's may be outdated, so the error is temporary. It is also temporary if this node stores
    // no partitions at all.
    const isTransient = watch.partitions.length > 0 || !intersects(localPartitions, ALL_PARTITIONS);
    throw new KvError(
      isTransient ? 'UNAVAILABLE' : 'INVALID_ARGUMENT',
      `partitions: this node has only ${bitmap}; ask others for the rest`,
    );
  }
  // An empty token starts a new watch, which has no position on any node yet.
  if (token.length === 0) return { partitions, positions: new Map() };
  const cursor = decodeResumeToken(scope, token);
  if (cursor === undefined || !isSubset(partitions, cursor.partitions)) {
    throw invalidArgument(
      'token',
      'is invalid, or belongs to another cluster or to a watch of other keys',
    );
  }
  return { ...cursor, partitions };
}

/**
 * Returns the partitions for which the next token is valid. They may be more than those of the
 * cursor, which leaves out partitions that can have no key of the range.
 */
export function requestedPartitionsOf({ partitions }: NodeWatch): PartitionSet {
  return partitions.length === 0 ? ALL_PARTITIONS : partitions;
}

/** Returns the partitions that can hold keys of the range: only one if it is within a key group. */
function findRangePartitions(scope: WatchScope): PartitionSet {
  const partition = findRangePartition(scope, hasKeyGroups(scope.clusterId));
  return partition === undefined ? ALL_PARTITIONS : toPartitionSet([partition]);
}

/**
 * Validates the poll of a watch group, in which several watches share one request. Throws
 * INVALID_ARGUMENT.
 */
export function checkPoll(poll: NodeGroupPoll): void {
  const { id, added } = poll.group;
  checkOptions(poll);
  if (id.length > MAX_GROUP_ID_LENGTH)
    throw invalidArgument(
      'group.id',
      `${id.length} characters, the limit is ${MAX_GROUP_ID_LENGTH}`,
    );
  for (const { partitions } of added) checkPartitions(partitions);
}

function checkOptions({ level, waitMs }: NodeWatch | NodeGroupPoll): void {
  if (level !== 'QUORUM' && level !== 'ONE')
    throw invalidArgument('consistency', `a watch reads at QUORUM or ONE, not at ${level}`);
  if (waitMs > MAX_WAIT_MS)
    throw invalidArgument('wait_ms', `${waitMs}, the limit is ${MAX_WAIT_MS}`);
}

function checkPartitions(partitions: PartitionSet): void {
  if (partitions.length !== PARTITION_SET_BYTES || !intersects(partitions, ALL_PARTITIONS))
    throw invalidArgument('partitions', `must be ${PARTITION_SET_BYTES} bytes, not all zero`);
}
