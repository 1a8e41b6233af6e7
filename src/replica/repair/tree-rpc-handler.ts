// The responding side of anti-entropy. Another node narrows down how its records differ from this
// replica's with three RPCs. The parents of a tree's segments are called *groups*.
//
// 1. `digests`: which partitions differ.
// 2. `segments`: which groups differ, and then which of their segments.
// 3. `keys`: the keys in those segments, with their record headers (checksum, version and flags).
//
// `digests` also keeps this replica ready to take over the watches that the caller serves.

import { NO_BYTES } from '../../core/bytes.js';
import { GROUPS, SEGMENTS } from '../../core/hash-tree.js';
import { isHidden } from '../../core/records/horizon.js';
import { PARTITION_SET_BYTES } from '../../core/cluster/partition-set.js';
import { PARTITIONS } from '../../core/cluster/placement.js';
import { headerOf, isIntact } from '../../core/records/record.js';
import type { Clock } from '../../io/ports/clock.js';
import type { RpcResponse, RpcBody, KeysResponse } from '../../io/messages/peer-rpcs.js';
import type { ReplicaFailure } from '../../io/messages/peer.js';
import { StoreError, type Store } from '../../io/ports/store.js';
import type { RpcServer } from '../rpc-dispatcher.js';
import { describeStoreError, refused, outOfBounds } from '../failure.js';
import type { HorizonTable } from '../store/horizon-table.js';
import type { KnownRecords } from '../commit/known-records.js';
import { segmentOfEntry } from '../store/layout.js';
import { readIndexedRecords, readScattered } from '../store/segment-index.js';

/** For this long after each step of a comparison, other nodes get the response `busy`. */
const LEASE_MS = 1_000;
/**
 * The maximum number and total size of the keys in a response. A single segment may exceed them.
 */
const MAX_KEYS = 4_096;
const MAX_KEY_BYTES = 192 * 1024;
/** The maximum bytes of records that are read for one response, which bounds its latency. */
const MAX_READ_BYTES = 16 * 1024 * 1024;

const REBUILDING = refused('UNAVAILABLE', 'the hash trees of this replica are being rebuilt');

export interface TreeRpcHandlerOptions {
  readonly replica: RpcServer & { readonly nodeId: string };
  readonly store: Store;
  /** What is known in memory about the stored records, including the trees and corrupt keys. */
  readonly known: KnownRecords;
  /**
   * Each partition's tombstone GC horizon: the version up to which tombstones are dropped. A
   * horizon is first `promised` (older writes are rejected), and later `committed` (older
   * tombstones are *hidden*: they count as absent).
   */
  readonly horizons: HorizonTable;
  readonly clock: Clock;
}

/**
 * Handles the three RPCs. Two concurrent comparisons would both send this replica the same records.
 * So a comparing node holds a short, advisory lease, during which `digests` tells others that the
 * replica is busy. Callers that only pull records ignore the lease.
 */
export class TreeRpcHandler {
  /**
   * Returns whether hinted handoff is bringing the given node up to date. If so, the node gets
   * `busy`. The default is a placeholder, which is replaced after construction.
   */
  isCatchingUp: (nodeId: string) => boolean = () => false;
  /** The id of the node that holds the lease until `#leaseEndsMs`. */
  #leasedTo = '';
  #leaseEndsMs = 0;
  /** The number of comparisons in flight that this node has started itself. */
  #ownComparisons = 0;

  constructor(private readonly options: TreeRpcHandlerOptions) {
    const { replica } = options;
    replica.registerHandler('digests', (request) => this.digests(request));
    replica.registerHandler('segments', (request) => this.segments(request));
    replica.registerHandler('keys', (request) => this.keys(request));
  }

  /**
   * Records that this node has started a comparison of its own, which lasts until the returned
   * function is called. Other nodes get `busy` in the meantime.
   */
  beginOwnComparison(): () => void {
    this.#ownComparisons += 1;
    let ended = false;
    return () => {
      if (!ended) this.#ownComparisons -= 1;
      ended = true;
    };
  }

  /**
   * Compares the caller's combined digest of the requested partitions with this replica's. If they
   * differ, the response has each partition's digest, or is `busy` if another comparison or hinted
   * handoff is in progress. The caller may be this node itself.
   */
  async digests(request: RpcBody<'digests'>): Promise<RpcResponse<'digests'> | ReplicaFailure> {
    const { from, partitions, combined, onlyPulls = false } = request;
    if (partitions.length !== PARTITION_SET_BYTES) return outOfBounds('partitions');
    const { trees, stages } = this.options.known;
    // The trees lack the records of stages, so wait for their release. If a stage stays undecided,
    // refuse a caller that serves watches (`watched`): a watch takes a comparison as proof that all
    // earlier commits have been copied. Other callers may go on, to repair the other keys.
    if (stages.size > 0 && from !== this.options.replica.nodeId) {
      const failure = await stages.whenReleased((stage) => stage.hasKeyIn(partitions));
      if (failure !== undefined && request.watched === true) return failure;
    }
    // The caller's watches may fail over to this node. They would resume from this node's change
    // buffer. So keep recording, and report the buffer's epoch and position.
    const epoch =
      request.watched === true ? this.options.known.changeBuffer.keepRecording() : undefined;
    const watchFields = epoch && { changes: { epoch: epoch.id, position: epoch.position } };
    const baseResponse = {
      kind: 'reply',
      ready: trees.ready,
      equal: false,
      busy: false,
      ...watchFields,
    } as const;
    if (!trees.ready) return { ...baseResponse, digests: NO_BYTES };
    if (Buffer.compare(trees.combinedDigest(partitions), combined) === 0) {
      return { ...baseResponse, equal: true, digests: NO_BYTES };
    }
    // A caller that only pulls sends no records, so it need not wait for another comparison.
    if (!onlyPulls && this.#isBusyFor(from))
      return { ...baseResponse, busy: true, digests: NO_BYTES };
    return { ...baseResponse, digests: trees.digests(partitions) };
  }

  /**
   * Returns the digests of the segments in `groups`. If `groups` is empty, returns the digests of
   * all groups instead. Digests have half their length unless `wide` is set.
   */
  async segments(request: RpcBody<'segments'>): Promise<RpcResponse<'segments'> | ReplicaFailure> {
    const { from, partition, groups, wide } = request;
    if (!isValidIndex(partition, PARTITIONS)) return outOfBounds('partition');
    if (groups.length > GROUPS || groups.some((group) => group >= GROUPS)) {
      return outOfBounds('groups');
    }
    const { trees } = this.options.known;
    if (!trees.ready) return REBUILDING;
    this.#extendLease(from);
    const digests =
      groups.length === 0
        ? trees.groupDigests(partition, wide)
        : trees.segmentDigests(partition, groups, wide);
    const { promised, committed } = this.options.horizons.of(partition);
    return { kind: 'reply', digests, promised, committed };
  }

  /**
   * Lists the keys and record headers in these segments. If they do not all fit, `listed` says how
   * many segments the response covers.
   */
  async keys(request: RpcBody<'keys'>): Promise<KeysResponse | ReplicaFailure> {
    const { from, partition, segments } = request;
    if (!isValidIndex(partition, PARTITIONS)) return outOfBounds('partition');
    const isAscending = segments.every(
      (segment, i) => isValidIndex(segment, SEGMENTS) && segment > (segments[i - 1] ?? -1),
    );
    if (segments.length === 0 || !isAscending) return outOfBounds('segments');
    if (!this.options.known.trees.ready) return REBUILDING;
    this.#extendLease(from);
    try {
      return await this.#listKeys(partition, segments);
    } catch (error) {
      if (!(error instanceof StoreError)) throw error;
      return refused('STORE_FAILED', describeStoreError(error));
    }
  }

  async #listKeys(partition: number, segments: readonly number[]): Promise<KeysResponse> {
    const { committed } = this.options.horizons.of(partition);
    const keysPerSegment = this.options.known.trees.counts(partition).records / SEGMENTS;
    const entryKeys: Uint8Array[] = [];
    let bytes = 0;
    let segmentsListed = 0;
    // The store has an index of keys by segment. Each iteration yields one segment's index entries.
    for await (const entries of readScattered(
      this.options.store,
      partition,
      segments,
      keysPerSegment,
    )) {
      bytes = entries.reduce((sum, entryKey) => sum + entryKey.length, bytes);
      const isFull = entryKeys.length + entries.length > MAX_KEYS || bytes > MAX_KEY_BYTES;
      if (segmentsListed > 0 && isFull) break;
      for (const entryKey of entries) entryKeys.push(entryKey);
      segmentsListed += 1;
    }
    const { firstUnreadSegment, ...found } = await this.#readHeaders(entryKeys, committed);
    if (firstUnreadSegment !== undefined) segmentsListed = segments.indexOf(firstUnreadSegment);
    return { kind: 'reply', ...found, listed: segmentsListed, committed };
  }

  /**
   * Reads the headers for these index entries. If that reaches MAX_READ_BYTES, it stops at the next
   * segment, and returns that segment as `firstUnreadSegment`.
   */
  async #readHeaders(
    entries: readonly Uint8Array[],
    committed: Uint8Array,
  ): Promise<
    Pick<KeysResponse, 'keys' | 'headers' | 'corrupt'> & { readonly firstUnreadSegment?: number }
  > {
    const keys: Uint8Array[] = [];
    const headers: Uint8Array[] = [];
    const corrupt: Uint8Array[] = [];
    let bytes = 0;
    let segment: number | undefined;
    const { store, known } = this.options;
    for await (const { entryKey, key, keyHash, record } of readIndexedRecords(
      store,
      entries,
      known.keyGroups,
    )) {
      if (segmentOfEntry(entryKey) !== segment && bytes > MAX_READ_BYTES) {
        return { keys, headers, corrupt, firstUnreadSegment: segmentOfEntry(entryKey) };
      }
      segment = segmentOfEntry(entryKey);
      if (record instanceof Uint8Array) bytes += record.length;
      // The record was deleted after the index was read.
      if (record === undefined) continue;
      if (record instanceof StoreError) {
        corrupt.push(key);
      } else if (!isIntact(keyHash, record)) {
        known.markCorrupt(key, keyHash);
        corrupt.push(key);
      } else if (!isHidden(record, committed)) {
        keys.push(key);
        // Copy the header, because a view would keep the whole record in memory.
        headers.push(Uint8Array.prototype.slice.call(headerOf(record)));
      }
    }
    return { keys, headers, corrupt };
  }

  #isBusyFor(from: string): boolean {
    // The lease holder may continue. All others must wait, including this node's own comparison.
    if (this.options.clock.monotonicMs() < this.#leaseEndsMs) return from !== this.#leasedTo;
    if (from === this.options.replica.nodeId) return false;
    return this.#ownComparisons > 0 || this.isCatchingUp(from);
  }

  #extendLease(from: string): void {
    // This node's own comparison needs no lease, because it ends explicitly: see
    // {@link beginOwnComparison}.
    if (from === this.options.replica.nodeId) return;
    // Grant no lease while this replica has corrupt records. A node that is rebuilding from it
    // compares repeatedly until they are repaired, and would lock out all other nodes.
    if (this.options.known.corrupt.size > 0) return;
    this.#leasedTo = from;
    this.#leaseEndsMs = this.options.clock.monotonicMs() + LEASE_MS;
  }
}

function isValidIndex(value: number, bound: number): boolean {
  return Number.isInteger(value) && value >= 0 && value < bound;
}
