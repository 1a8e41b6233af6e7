// Plans which nodes a scan reads from. The plan is a "cover": a set of nodes that together hold
// each partition as many times as the consistency level requires.

import { isLocal, type Consistency } from '../../core/quorums/consistency.js';
import { invalidArgument, KvError, type ErrorCode } from '../../core/errors.js';
import { findRangePartition } from '../../core/cluster/key-groups.js';
import type { RangeBounds } from '../../core/scans/key-range.js';
import { coverOnePartition, coverPartitions, type ScanCover } from '../../core/scans/scan-cover.js';
import { orderPeers, type PeerState } from '../peers/peer-state.js';
import type { Route, RouteTable } from '../peers/routes.js';
import { createTooFewReplicasError } from '../validation.js';
import { hasPartition, type PartitionSet } from '../../core/cluster/partition-set.js';
import { LONG_SILENCE_MS } from '../../core/load/tuning.js';

const MAX_CACHED_PLANS = 64;

/** The numbers that stand for each member's health in the key of a cached plan. */
const HEALTH_CODES = { healthy: 0, silentOrSuspected: 1, unusable: -1 } as const;

/** The nodes that a scan must not call, each with the code of its failure. */
type ExcludedPeers = ReadonlyMap<PeerState, ErrorCode>;

/** What a cover is computed from. */
interface Conditions {
  readonly level: Consistency;
  readonly zone: string;
  /** For each member, whether it can be called. */
  readonly usable: readonly boolean[];
  readonly excluded: ExcludedPeers;
  readonly nowMs: number;
}

/** The replicas of one partition, as indexes into the member list. */
interface Replicas {
  /** Those that count toward the level, whether or not they can be called. */
  readonly counted: readonly number[];
  /** Those of `counted` that the scan may call. */
  readonly reachable: readonly number[];
  /** How many must be read. It is 0 for a partition that a watch leaves out. */
  readonly needed: number;
}

const PLANS = new WeakMap<RouteTable, ScanPlans>();

/** Returns the plan cache that all scans share while this route table is current. */
export function getScanPlans(table: RouteTable, keyGroups: boolean): ScanPlans {
  const plans = PLANS.get(table) ?? new ScanPlans(table, keyGroups);
  PLANS.set(table, plans);
  return plans;
}

/**
 * Chooses the nodes that a scan calls, and the partitions that each one serves. Computing a plan
 * costs more than reading a page, so plans are cached by level, zone and node health. The plan for
 * a range within one key group is cheap, and is not cached.
 */
export class ScanPlans {
  readonly #plans = new Map<string, { readonly cover: ScanCover; readonly madeAtMs: number }>();

  constructor(
    readonly table: RouteTable,
    readonly keyGroups: boolean,
    /** For a watch: only these partitions are scanned, and the local replica must take part. */
    private readonly watchedPartitions?: PartitionSet,
  ) {}

  /**
   * Returns a cover for the level, made of reachable nodes that are not in `excluded`. If there is
   * none, throws NO_QUORUM, or OVERLOADED if overload is why a replica is missing.
   */
  getCover(
    range: RangeBounds,
    level: Consistency,
    zone: string,
    excluded: ExcludedPeers,
    nowMs: number,
  ): ScanCover {
    const usable = this.table.members.map(
      (peer) => !excluded.has(peer) && peer.unavailableReason(nowMs) === undefined,
    );
    const partition = findRangePartition(range, this.keyGroups);
    if (partition !== undefined && this.#isScanned(partition))
      return this.#coverGroup(partition, { level, zone, usable, excluded, nowMs });
    const healthCodes = this.table.members.map((peer, index) => {
      if (!usable[index]) return HEALTH_CODES.unusable;
      return peer.isSilentOrSuspected(nowMs)
        ? HEALTH_CODES.silentOrSuspected
        : HEALTH_CODES.healthy;
    });
    const cacheKey = `${level} ${healthCodes.join('')} ${zone}`;
    // Response times change, so a cached plan expires after LONG_SILENCE_MS.
    const cached = this.#plans.get(cacheKey);
    if (cached !== undefined && nowMs - cached.madeAtMs < LONG_SILENCE_MS) return cached.cover;
    const cover = this.#computeCover({ level, zone, usable, excluded, nowMs });
    if (this.#plans.size >= MAX_CACHED_PLANS) this.#plans.clear();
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

  /**
   * Omits silent and suspected replicas, if the others suffice. A watch always keeps the local
   * replica.
   */
  #preferResponsive(replicas: number[], needed: number, nowMs: number): number[] {
    const responsive = replicas.filter((member) => {
      const peer = this.table.members[member] as PeerState;
      return (
        (peer.local && this.watchedPartitions !== undefined) || !peer.isSilentOrSuspected(nowMs)
      );
    });
    return responsive.length >= needed ? responsive : replicas;
  }

  #isScanned(partition: number): boolean {
    return this.watchedPartitions === undefined || hasPartition(this.watchedPartitions, partition);
  }

  #findReplicas(partition: number, { level, zone, usable, nowMs }: Conditions): Replicas {
    const { placement, members, routes } = this.table;
    const replicas = placement.preference[partition] as readonly number[];
    const counted = isLocal(level)
      ? replicas.filter((member) => members[member]?.zone === zone)
      : replicas;
    if (counted.length === 0) {
      const problem = `partition ${partition} has no replica in zone ${JSON.stringify(zone)}`;
      throw invalidArgument('zone', problem);
    }
    const required = (routes[partition] as Route).requiredResponses(level, counted.length);
    if (required > counted.length) throw createTooFewReplicasError(level, required, counted.length);
    const live = counted.filter((member) => usable[member]);
    const fullyCopied = this.#preferFullyCopied(live, partition, required);
    const reachable = this.#preferResponsive(fullyCopied, required, nowMs);
    return { counted, reachable, needed: this.#isScanned(partition) ? required : 0 };
  }

  /** Returns this node's index in the member list, or -1. */
  #findSelf({ usable }: Conditions): number {
    const self = this.table.members.findIndex((peer) => peer.local);
    if (this.watchedPartitions === undefined || usable[self] === true) return self;
    throw new KvError('UNAVAILABLE', 'the node cannot scan its own replica, which a watch needs');
  }

  /** Returns the cover for a range within one key group, which has a single partition. */
  #coverGroup(partition: number, conditions: Conditions): ScanCover {
    const { reachable, needed } = this.#findReplicas(partition, conditions);
    const self = this.#findSelf(conditions);
    if (reachable.length < needed) throw this.#createUncoveredError(partition, conditions);
    const order = orderPeers(reachable.map((member) => this.table.members[member] as PeerState));
    const chosen = order.slice(0, needed).map((index) => reachable[index] as number);
    return coverOnePartition(partition, chosen, self);
  }

  #computeCover(conditions: Conditions): ScanCover {
    const { placement, members } = this.table;
    const all = placement.preference.map((_, partition) =>
      this.#findReplicas(partition, conditions),
    );
    const cover = coverPartitions(
      all.map(({ reachable }) => reachable),
      all.map(({ needed }) => needed),
      orderPeers(members),
      this.#findSelf(conditions),
      this.keyGroups,
    );
    if (cover.kind === 'cover') return cover;
    throw this.#createUncoveredError(cover.partition, conditions);
  }

  /**
   * Creates the error for a partition with too few replicas: OVERLOADED if the overloaded replicas
   * would make up the difference, and otherwise NO_QUORUM.
   */
  #createUncoveredError(partition: number, conditions: Conditions): KvError {
    const { level, usable, excluded, nowMs } = conditions;
    const { members } = this.table;
    const { counted, reachable, needed } = this.#findReplicas(partition, conditions);
    const overloadedPeers = counted
      .map((member) => members[member] as PeerState)
      .filter(
        (peer) => (excluded.get(peer) ?? peer.unavailableReason(nowMs)?.code) === 'OVERLOADED',
      );
    if (reachable.length + overloadedPeers.length >= needed) {
      const names = overloadedPeers.map(({ nodeId }) => nodeId);
      return new KvError(
        'OVERLOADED',
        `${level} needs ${needed} replicas of partition ${partition}; too many scans are waiting for ${names.join(', ')}`,
      );
    }
    const missing = members.filter((_, member) => !usable[member]).map(({ nodeId }) => nodeId);
    return new KvError(
      'NO_QUORUM',
      `${level} needs ${needed} replicas of partition ${partition}, ` +
        `${reachable.length} can be reached; unavailable: ${missing.join(', ')}`,
    );
  }
}
