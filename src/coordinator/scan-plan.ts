// Plans which nodes a scan reads from. The plan is a "cover": a set of nodes that together hold
// each partition as many times as the consistency level requires.

import { isLocal, type Consistency } from '../core/quorums/consistency.js';
import { invalidArgument, KvError, type ErrorCode } from '../core/errors.js';
import { coverPartitions, type ScanCover } from '../core/scans/scan-cover.js';
import { orderPeers, type PeerState } from './peer-state.js';
import type { Route, RouteTable } from './routes.js';
import { createTooFewReplicasError } from './validation.js';
import { hasPartition, type PartitionSet } from '../core/cluster/partition-set.js';
import { LONG_SILENCE_MS } from '../core/load/tuning.js';

const MAX_PLANS = 64;

/** The code of each member's health in a cache key. A slow or suspected member is `avoided`. */
const HEALTH_CODES = { healthy: 0, avoided: 1, unusable: -1 } as const;

/** The nodes that a scan must not call, each with the code of its failure. */
type ExcludedPeers = ReadonlyMap<PeerState, ErrorCode>;

const PLANS = new WeakMap<RouteTable, ScanPlans>();

/** Returns the plan cache that all scans share while this route table is current. */
export function getScanPlans(table: RouteTable): ScanPlans {
  const plans = PLANS.get(table) ?? new ScanPlans(table);
  PLANS.set(table, plans);
  return plans;
}

/**
 * Chooses the nodes that a scan calls, and the partitions that each one serves. Computing a plan
 * costs more than reading a page, so plans are cached by level, zone and node health.
 */
export class ScanPlans {
  readonly #plans = new Map<string, { readonly cover: ScanCover; readonly madeAtMs: number }>();

  constructor(
    readonly table: RouteTable,
    /** For a watch: only these partitions are scanned, and the local replica must take part. */
    private readonly watchedPartitions?: PartitionSet,
  ) {}

  /**
   * Returns a cover for the level, made of reachable nodes that are not in `excluded`. If there is
   * none, throws NO_QUORUM, or OVERLOADED if overload is why a replica is missing.
   */
  getCover(level: Consistency, zone: string, excluded: ExcludedPeers, nowMs: number): ScanCover {
    const usable = this.table.members.map(
      (peer) => !excluded.has(peer) && peer.unavailableReason(nowMs) === undefined,
    );
    const healthCodes = this.table.members.map((peer, index) => {
      if (!usable[index]) return HEALTH_CODES.unusable;
      return peer.isAvoided(nowMs) ? HEALTH_CODES.avoided : HEALTH_CODES.healthy;
    });
    const cacheKey = `${level} ${healthCodes.join('')} ${zone}`;
    // Response times change, so a cached plan expires after LONG_SILENCE_MS.
    const cached = this.#plans.get(cacheKey);
    if (cached !== undefined && nowMs - cached.madeAtMs < LONG_SILENCE_MS) return cached.cover;
    const cover = this.#computeCover(level, zone, usable, excluded, nowMs);
    if (this.#plans.size >= MAX_PLANS) this.#plans.clear();
    this.#plans.set(cacheKey, { cover, madeAtMs: nowMs });
    return cover;
  }

  /**
   * Omits replicas that may still be copying the partition in a membership change, if the others
   * suffice. Such a replica would refuse the whole scan. A watch always keeps the local replica.
   */
  #preferFullyCopied(replicas: number[], partition: number, needed: number): number[] {
    const { placement, members } = this.table;
    if (placement.isSwitching !== true) return replicas;
    const fullyCopied = replicas.filter((member) => {
      const { nodeId, local } = members[member] as PeerState;
      return (
        (local && this.watchedPartitions !== undefined) || !placement.isJoining?.(partition, nodeId)
      );
    });
    return fullyCopied.length >= needed ? fullyCopied : replicas;
  }

  /** Omits unresponsive replicas, if the others suffice. A watch always keeps the local replica. */
  #preferResponsive(replicas: number[], needed: number, nowMs: number): number[] {
    const responsive = replicas.filter((member) => {
      const peer = this.table.members[member] as PeerState;
      return (peer.local && this.watchedPartitions !== undefined) || !peer.isAvoided(nowMs);
    });
    return responsive.length >= needed ? responsive : replicas;
  }

  #computeCover(
    level: Consistency,
    zone: string,
    usable: readonly boolean[],
    excluded: ExcludedPeers,
    nowMs: number,
  ): ScanCover {
    const { placement, members, routes } = this.table;
    // These three arrays are indexed by partition. A replica is an index into `members`.
    const reachable: number[][] = [];
    // The replicas that count toward the level, whether or not they can be called.
    const candidates: (readonly number[])[] = [];
    // How many replicas must be read.
    const needed: number[] = [];
    for (const [partition, replicas] of placement.preference.entries()) {
      const counted = isLocal(level)
        ? replicas.filter((member) => members[member]?.zone === zone)
        : replicas;
      if (counted.length === 0) {
        const problem = `partition ${partition} has no replica in zone ${JSON.stringify(zone)}`;
        throw invalidArgument('zone', problem);
      }
      const requiredByLevel = (routes[partition] as Route).requiredResponses(level, counted.length);
      if (requiredByLevel > counted.length)
        throw createTooFewReplicasError(level, requiredByLevel, counted.length);
      const isScanned =
        this.watchedPartitions === undefined || hasPartition(this.watchedPartitions, partition);
      needed.push(isScanned ? requiredByLevel : 0);
      candidates.push(counted);
      const live = counted.filter((member) => usable[member]);
      const fullyCopied = this.#preferFullyCopied(live, partition, requiredByLevel);
      reachable.push(this.#preferResponsive(fullyCopied, requiredByLevel, nowMs));
    }
    const localIndex = members.findIndex((peer) => peer.local);
    if (this.watchedPartitions !== undefined && usable[localIndex] !== true) {
      throw new KvError('UNAVAILABLE', 'the node cannot scan its own replica, which a watch needs');
    }
    const cover = coverPartitions(reachable, needed, orderPeers(members), localIndex);
    if (cover.kind === 'cover') return cover;
    // There is no cover, and the result names a partition with too few usable replicas. Report
    // whether overload or unreachability is the cause.
    const { partition } = cover;
    const requiredCount = needed[partition] as number;
    const reachableCount = reachable[partition]?.length ?? 0;
    const overloadedPeers = (candidates[partition] ?? [])
      .map((member) => members[member] as PeerState)
      .filter(
        (peer) => (excluded.get(peer) ?? peer.unavailableReason(nowMs)?.code) === 'OVERLOADED',
      );
    if (reachableCount + overloadedPeers.length >= requiredCount) {
      const names = overloadedPeers.map(({ nodeId }) => nodeId);
      throw new KvError(
        'OVERLOADED',
        `${level} needs ${requiredCount} replicas of partition ${partition}; too many scans are waiting for ${names.join(', ')}`,
      );
    }
    const missing = members.filter((_, member) => !usable[member]).map(({ nodeId }) => nodeId);
    throw new KvError(
      'NO_QUORUM',
      `${level} needs ${requiredCount} replicas of partition ${partition}, ` +
        `${reachableCount} can be reached; unavailable: ${missing.join(', ')}`,
    );
  }
}
