// Moves partition data during a membership change, on behalf of `Reconfiguration`. A partition that
// this node gains goes through these states:
//
// - 'ahead': Requests still use the old replicas, and the node copies the data in advance
//   (`copyAhead`).
// - 'arriving': Requests have switched to the new replicas, and the node copies the rest (`fill`).
// - 'held': The node serves the partition.
//
// A 'lacking' partition, whose data the node has lost or missed, is filled in the same way. The
// records of a partition in state 'none', of which the node is not a replica, are deleted
// (`purge`).
//
// A *source* is a node that data is copied from. Its *report* lists its own state of each
// partition. A `Layout` is a member list with its partition placement.

import { toPartitionSet } from '../../core/cluster/partition-set.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { invariant } from '../../core/invariant.js';
import { computeRoundTripScale } from '../../core/load/round-trip-scale.js';
import { isFilled, listSources, type SourceProgress } from '../../core/members/sources.js';
import type { Layout } from '../../core/members/layout.js';
import { idsOf } from '../../core/members/member-list.js';
import { isSource, isUnfilled } from '../../core/members/partition-states.js';
import type { Peer } from '../../io/messages/peer.js';
import { forEachConcurrently, untilAborted, type BlockedReason } from '../loop.js';
import { describeBlockedRebuild } from '../bootstrap/rebuild-messages.js';
import { Rebuild, replicaRebuildPorts } from '../bootstrap/rebuild.js';
import { Pacer } from '../pace.js';
import { chooseCopySource } from './forwarding.js';
import type { ListExchange, Reports } from './list-exchange.js';
import type { MemberPorts } from './member-ports.js';
import { AdaptiveTimeout } from './adaptive-timeout.js';

/** While either side is serving requests, copying ahead pauses for 6 ms per 1 ms of work. */
const PAUSE_RATIO = 6;
/** How often a source is asked whether it serves requests. */
const BUSY_CHECK_MS = 1_000;

/** Copies the partitions that this node gains, and deletes those that it has given up. */
export class PartitionTransfer {
  /** Shortens the timeouts of calls to the sources while requests may be waiting for the copy. */
  readonly #timeout: AdaptiveTimeout;

  constructor(
    private readonly ports: MemberPorts,
    /** Queries the other members, for example for their reports. */
    private readonly exchange: ListExchange,
  ) {
    this.#timeout = new AdaptiveTimeout(ports.clock);
  }

  /**
   * Whether enough sources of a partition have been read to have every acknowledged write. This is
   * a method only so that a test can replace it.
   */
  isFilled(progress: SourceProgress): boolean {
    return isFilled(progress);
  }

  /**
   * Copies the 'arriving' and 'lacking' partitions for which enough sources are available, and
   * starts serving them. Returns why any other partitions must wait.
   *
   * 1. Ask all sources for their reports, to find the partitions that can be filled now.
   * 2. Copy from one source after another, until each of those partitions has had enough sources.
   * 3. Mark the filled partitions as 'held'.
   */
  async fill(layout: Layout, signal: AbortSignal): Promise<BlockedReason | undefined> {
    const { replica, peerOf } = this.ports;
    const { nodeId, memberList } = replica;
    const unfilled = memberList.partitions(isUnfilled);
    if (unfilled.length === 0) return undefined;
    await this.#dropDamaged(unfilled);
    // Whether this node has lost or missed the data of any partition.
    const isLacking = memberList.states.includes('lacking');
    const allSources = [
      ...new Set(unfilled.flatMap((partition) => listSources(layout, partition, nodeId))),
    ];
    // The first source sends nearly all of the data, so the node's own zone comes first.
    const zones = new Map(layout.nodes.map(({ id, zone }) => [id, zone]));
    const zoneRank = (id: string): number => Number(zones.get(id) !== zones.get(nodeId));
    allSources.sort((a, b) => zoneRank(a) - zoneRank(b));
    // After a data loss, the sources must first record this node's new incarnation. Coordinators
    // then stop counting the acknowledgments that this node gave before. Only the sources that have
    // recorded it may be read.
    const candidates = isLacking
      ? await untilAborted(this.exchange.recordIncarnationAt(allSources), signal)
      : allSources;
    const reports = await untilAborted(this.exchange.collectReports(layout, candidates), signal);
    const canSupply = (id: string, partition: number): boolean =>
      isSource(reports.get(id)?.partitionStates[partition]);
    // Returns the partitions that would be complete after reading these sources.
    const findFillable = (ids: readonly string[]): number[] =>
      unfilled.filter((partition) =>
        this.isFilled({
          layout,
          partition,
          nodeId,
          hasCopiedFrom: (id) => ids.includes(id) && canSupply(id, partition),
          stateOf: (id) => reports.get(id)?.partitionStates[partition],
        }),
      );
    const fillable = findFillable(candidates);
    const unavailable = allSources.filter(
      (id) => !unfilled.some((partition) => canSupply(id, partition)),
    );
    let problem: BlockedReason = {
      blocked: `it needs ${unavailable.join(', ') || 'more replicas'} to fill its partitions`,
    };
    if (fillable.length === 0) {
      // If the sources have lost their data too, waiting will not help, and an operator must act.
      const lacks = (id: string) =>
        unfilled.some((candidate) => reports.get(id)?.partitionStates[candidate] === 'lacking');
      const lostData = unavailable.filter(lacks);
      const needsOperator = isLacking && lostData.length > 0 && !layout.isChanging;
      const isLossRecorded = true;
      return needsOperator
        ? { blocked: describeBlockedRebuild(this.ports, unavailable, lostData, isLossRecorded) }
        : problem;
    }

    const rebuild = this.#createRebuild(layout, fillable, /* bulkCopyIfEmpty */ isLacking, signal);
    const readSources: string[] = [];
    for (const id of candidates) {
      const source = peerOf(id);
      const done = findFillable(readSources);
      const wanted = fillable.filter(
        (partition) => canSupply(id, partition) && !done.includes(partition),
      );
      if (source === undefined || wanted.length === 0) continue;
      // During a membership change, requests may be waiting for this copy, so its calls time out
      // sooner.
      const from = isLacking ? source : this.#timeout.wrap(source, layout.list.version);
      // `copyFrom` copies the source's records, promises and tombstone GC horizons.
      const failure = await untilAborted(rebuild.copyFrom(from, toPartitionSet(wanted)), signal);
      if (failure === undefined) readSources.push(id);
      else problem = failure;
    }
    const filled = findFillable(readSources);
    if (filled.length === 0) return problem;
    const failure = await rebuild.finish(toPartitionSet(filled));
    if (failure !== undefined) return failure;
    signal.throwIfAborted();
    await memberList.setPartitionStates(layout, filled, 'held');
    return memberList.hasAllPartitions ? undefined : problem;
  }

  /**
   * Copies the partitions that the planned member list gives this node, each from one replica.
   * Nothing relies on these copies. They only shorten {@link fill}.
   *
   * The first pass copies the bulk of the data, and is throttled in favor of requests, even when it
   * resumes after a failure. Later passes must catch up with the writes, so they are not throttled.
   * They only compare hash trees: a bulk copy scans the whole source, even for an empty partition.
   */
  async copyAhead(
    layout: Layout,
    signal: AbortSignal,
    isFirstPass: boolean,
  ): Promise<BlockedReason | undefined> {
    const { replica, peerOf, clock, timers } = this.ports;
    const { memberList, nodeId } = replica;
    const newlyPlanned = memberList.partitions(
      (state, candidate) =>
        state === 'none' && idsOf(layout.plannedReplicasOf(candidate)).includes(nodeId),
    );
    if (newlyPlanned.length > 0) await memberList.setPartitionStates(layout, newlyPlanned, 'ahead');
    const gained = memberList.partitions((state) => state === 'ahead');
    if (gained.length === 0) return undefined;
    await this.#dropDamaged(gained);
    const reports = await untilAborted(this.exchange.collectReports(layout), signal);
    const bySource = new Map<string, number[]>();
    for (const partition of gained) {
      // Do not copy from a node that an operator has declared dead.
      const replicas = idsOf(layout.replicasOf(partition)).filter((id) => layout.mustWaitFor(id));
      if (replicas.length === 0) continue;
      const servingReplicas = replicas.filter(
        (id) => reports.get(id)?.partitionStates[partition] === 'held',
      );
      const source = chooseCopySource(servingReplicas, layout, partition);
      if (source === undefined)
        return { blocked: `it needs one of ${replicas.join(', ')} to copy from` };
      bySource.set(source, [...(bySource.get(source) ?? []), partition]);
    }
    // Distant sources are read in parallel to save round trips, but only a few: each takes memory.
    const maxRoundTripMs = Math.max(
      0,
      ...[...bySource.keys()].map((id) => peerOf(id)?.roundTripMs ?? 0),
    );
    const concurrentSources = Math.min(
      bySource.size,
      computeRoundTripScale(maxRoundTripMs),
      layout.list.replication,
    );
    let problem: BlockedReason | undefined;
    const copying = forEachConcurrently(
      [...bySource],
      concurrentSources,
      async ([id, partitions]) => {
        if (problem !== undefined) return;
        const isBusy = this.#createBusyCheck(layout, id, reports);
        // Parallel copies each pause longer, so that together they work about as much as one.
        const pace = isFirstPass
          ? new Pacer(clock, timers, isBusy, PAUSE_RATIO * concurrentSources)
          : undefined;
        const bulkCopyIfEmpty = isFirstPass;
        const rebuild = this.#createRebuild(
          layout,
          partitions,
          bulkCopyIfEmpty,
          signal,
          pace,
          concurrentSources,
        );
        problem =
          (await rebuild.prefetch(peerOf(id) as Peer, toPartitionSet(partitions))) ?? problem;
      },
    );
    await untilAborted(copying, signal);
    return problem;
  }

  /** Deletes the records and promises of partitions that the node has given up. */
  async purge(signal: AbortSignal): Promise<void> {
    const { replica, busy } = this.ports;
    const released = replica.memberList.partitions((state) => state === 'none');
    replica.promises.dropPartitions(toPartitionSet(released));
    await this.#dropDamaged(released);
    for (const partition of released) {
      if (replica.trees.counts(partition).records === 0) continue;
      // The sweep removes each record for which `drop` returns true, which here is every record.
      const drop = (): boolean => {
        invariant(
          !isSource(replica.memberList.states[partition]),
          'a partition would be deleted while others rely on it',
        );
        return true;
      };
      await replica.sweeper.sweep(partition, { drop, isThrottled: busy(), signal });
    }
  }

  /**
   * Returns a function that reports whether this node or the source is serving requests. It polls
   * the source, since that can change during a long copy.
   */
  #createBusyCheck(layout: Layout, source: string, first: Reports): () => boolean {
    const { clock, busy } = this.ports;
    let reports = first;
    let polledAtMs = clock.monotonicMs();
    return () => {
      if (clock.monotonicMs() - polledAtMs >= BUSY_CHECK_MS) {
        polledAtMs = clock.monotonicMs();
        void this.exchange.collectReports(layout, [source]).then((later) => (reports = later));
      }
      // A source that has not reported counts as busy.
      return busy() || reports.get(source)?.isBusy !== false;
    };
  }

  /**
   * Deletes the damaged records of these partitions. The node does not serve them, so nobody relies
   * on those records and they need no repair.
   */
  async #dropDamaged(partitions: readonly number[]): Promise<void> {
    const { corruptKeys, sweeper } = this.ports.replica;
    for (const { key, keyHash } of corruptKeys) {
      if (partitions.includes(partitionOf(keyHash)))
        await sweeper.repair(key, keyHash, /* replacement */ undefined);
    }
  }

  /**
   * Creates the `Rebuild` that copies these partitions. It normally compares hash trees and copies
   * the differences. With `bulkCopyIfEmpty`, it copies empty partitions in pages instead.
   */
  #createRebuild(
    layout: Layout,
    partitions: readonly number[],
    bulkCopyIfEmpty: boolean,
    signal: AbortSignal,
    pace?: Pacer,
    concurrentSources = 1,
  ): Rebuild {
    signal.throwIfAborted();
    const { replica, clock, timers } = this.ports;
    const placementVersion = (): number => layout.placement.version;
    const comparedOnly = partitions.filter(
      (partition) => !bulkCopyIfEmpty || replica.trees.counts(partition).records > 0,
    );
    const part = {
      partitions: toPartitionSet(partitions),
      skipBulkCopy: toPartitionSet(comparedOnly),
      pace,
      concurrentSources,
    };
    return new Rebuild(
      { ...replicaRebuildPorts(replica), clock, timers, placementVersion, part },
      signal,
    );
  }
}
