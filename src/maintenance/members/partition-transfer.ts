// Moves partition data during a membership change, on behalf of `Reconfiguration`. A partition that
// this node gains goes through these states:
//
// - 'ahead': Requests still use the old replicas, and the node copies the data in advance
//   (`copyAhead`).
// - 'arriving': Requests have switched to the new replicas, and the node copies the rest (`fill`).
// - 'held': The node serves the partition.
//
// A 'lacking' partition, whose data the node has lost or missed, is filled in the same way. The
// records of a partition in state 'none' are deleted (`purge`). Other nodes report their partition
// states as `places`.

import { partitionSetOf } from '../../core/cluster/partition-set.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { wideningAt } from '../../core/load/distance.js';
import { isFilled, sourcesOf, type SourceProgress } from '../../core/members/sources.js';
import type { Layout } from '../../core/members/layout.js';
import { idsOf } from '../../core/members/member-list.js';
import { isSource, isUnfilled } from '../../core/members/partition-states.js';
import type { Peer } from '../../io/messages/peer.js';
import { forEachAtOnce, untilAborted, type Obstacle } from '../loop.js';
import { obstacleOf } from '../bootstrap/obstacle.js';
import { Rebuild, rebuiltParts } from '../bootstrap/rebuild.js';
import { Pace } from '../pace.js';
import { sourceAmong } from './forwarding.js';
import type { ListExchange, Reports } from './list-exchange.js';
import type { MemberPorts } from './member-ports.js';
import { AdaptiveTimeout } from './adaptive-timeout.js';

/**
 * While either side is serving requests, copying ahead pauses this many times as long as it works.
 */
const REST_SHARE = 6;
/** How often a source is asked whether it serves requests. */
const BUSY_CHECK_MS = 1_000;

/** Copies the partitions that this node gains, and deletes those that it has given up. */
export class PartitionTransfer {
  readonly #timeout: AdaptiveTimeout;

  constructor(
    private readonly ports: MemberPorts,
    private readonly exchange: ListExchange,
  ) {
    this.#timeout = new AdaptiveTimeout(ports.clock);
  }

  /** Whether enough sources of a partition have been read. */
  isFilled(progress: SourceProgress): boolean {
    return isFilled(progress);
  }

  /**
   * Fills the partitions for which enough sources are available, and starts serving them. Returns
   * why any others must wait.
   */
  async fill(layout: Layout, signal: AbortSignal): Promise<Obstacle | undefined> {
    const { replica, peerOf } = this.ports;
    const { nodeId, list } = replica;
    const open = list.partitions(isUnfilled);
    if (open.length === 0) return undefined;
    await this.#dropDamaged(open);
    const isLacking = list.states.includes('lacking');
    const all = [...new Set(open.flatMap((partition) => sourcesOf(layout, partition, nodeId)))];
    // The first source sends nearly all of the data, so the node's own zone comes first.
    const zones = new Map(layout.nodes.map(({ id, zone }) => [id, zone]));
    const distanceOf = (id: string): number => Number(zones.get(id) !== zones.get(nodeId));
    all.sort((a, b) => distanceOf(a) - distanceOf(b));
    // After a data loss, sources must first record this node's new incarnation. See
    // core/cluster/replica-groups.ts.
    const asked = isLacking ? await untilAborted(this.exchange.recordAt(all), signal) : all;
    const reports = await untilAborted(this.exchange.collectReports(layout, asked), signal);
    const has = (id: string, partition: number): boolean =>
      isSource(reports.get(id)?.places[partition]);
    // Returns the partitions that would be complete after reading these sources.
    const filledBy = (ids: readonly string[]): number[] =>
      open.filter((partition) =>
        this.isFilled({
          layout,
          partition,
          nodeId,
          hasRead: (id) => ids.includes(id) && has(id, partition),
          stateOf: (id) => reports.get(id)?.places[partition],
        }),
      );
    const possible = filledBy(asked);
    const away = all.filter((id) => !open.some((partition) => has(id, partition)));
    let problem: Obstacle = {
      blocked: `it needs ${away.join(', ') || 'more replicas'} to fill its partitions`,
    };
    if (possible.length === 0) {
      const lacks = (id: string) => open.some((at) => reports.get(id)?.places[at] === 'lacking');
      const forgot = away.filter(lacks);
      const isStuck = isLacking && forgot.length > 0 && !layout.isChanging;
      return isStuck ? { blocked: obstacleOf(nodeId, away, forgot, true) } : problem;
    }

    const rebuild = this.#rebuild(layout, possible, isLacking, signal);
    const read: string[] = [];
    for (const id of asked) {
      const source = peerOf(id);
      const done = filledBy(read);
      const wanted = possible.filter(
        (partition) => has(id, partition) && !done.includes(partition),
      );
      if (source === undefined || wanted.length === 0) continue;
      const from = isLacking ? source : this.#timeout.wrap(source, layout.list.version);
      const failure = await untilAborted(rebuild.from(from, partitionSetOf(wanted)), signal);
      if (failure === undefined) read.push(id);
      else problem = failure;
    }
    const filled = filledBy(read);
    if (filled.length === 0) return problem;
    const failure = await rebuild.finish(partitionSetOf(filled));
    if (failure !== undefined) return failure;
    signal.throwIfAborted();
    await list.mark(layout, filled, 'held');
    return list.isWhole ? undefined : problem;
  }

  /**
   * Copies the partitions that the planned member list gives this node, each from one replica.
   * Nothing relies on these copies. They only shorten {@link fill}.
   *
   * The first pass copies the bulk of the data, and is throttled in favor of requests, even when it
   * resumes after a failure. Later passes must catch up with the writes, so they are not throttled.
   */
  async copyAhead(
    layout: Layout,
    signal: AbortSignal,
    isFirstPass: boolean,
  ): Promise<Obstacle | undefined> {
    const { replica, peerOf, clock, timers } = this.ports;
    const { list, nodeId } = replica;
    const fresh = list.partitions(
      (state, at) => state === 'none' && idsOf(layout.plannedOf(at)).includes(nodeId),
    );
    if (fresh.length > 0) await list.mark(layout, fresh, 'ahead');
    const gained = list.partitions((state) => state === 'ahead');
    if (gained.length === 0) return undefined;
    await this.#dropDamaged(gained);
    const reports = await untilAborted(this.exchange.collectReports(layout), signal);
    const bySource = new Map<string, number[]>();
    for (const partition of gained) {
      const replicas = idsOf(layout.replicasOf(partition)).filter((id) => layout.awaits(id));
      if (replicas.length === 0) continue;
      const able = replicas.filter((id) => reports.get(id)?.places[partition] === 'held');
      const source = sourceAmong(able, layout, partition);
      if (source === undefined)
        return { blocked: `it needs one of ${replicas.join(', ')} to copy from` };
      bySource.set(source, [...(bySource.get(source) ?? []), partition]);
    }
    // Distant sources are read in parallel to save round trips, but only a few: each takes memory.
    const distanceMs = Math.max(
      0,
      ...[...bySource.keys()].map((id) => peerOf(id)?.roundTripMs ?? 0),
    );
    const atOnce = Math.min(bySource.size, wideningAt(distanceMs), layout.list.replication);
    let problem: Obstacle | undefined;
    const copying = forEachAtOnce([...bySource], atOnce, async ([id, partitions]) => {
      if (problem !== undefined) return;
      const isBusy = this.#watchLoad(layout, id, reports);
      // An empty partition makes the source scan all its records, so that is throttled in any pass.
      const rests = isFirstPass || partitions.some((at) => replica.trees.counts(at).records === 0);
      const pace = rests ? new Pace(clock, timers, isBusy, REST_SHARE * atOnce) : undefined;
      const rebuild = this.#rebuild(layout, partitions, true, signal, pace, atOnce);
      problem = (await rebuild.ahead(peerOf(id) as Peer, partitionSetOf(partitions))) ?? problem;
    });
    await untilAborted(copying, signal);
    return problem;
  }

  /** Deletes the records and promises of partitions that the node has given up. */
  async purge(signal: AbortSignal): Promise<void> {
    const { replica, busy } = this.ports;
    const gone = replica.list.partitions((state) => state === 'none');
    replica.promises.giveUp(partitionSetOf(gone));
    await this.#dropDamaged(gone);
    for (const partition of gone) {
      if (replica.trees.counts(partition).records === 0) continue;
      await replica.sweeper.sweep(partition, { drop: () => true, rests: busy(), signal });
    }
  }

  /**
   * Returns a function that reports whether this node or the source is serving requests. It polls
   * the source, since that can change during a long copy.
   */
  #watchLoad(layout: Layout, source: string, first: Reports): () => boolean {
    const { clock, busy } = this.ports;
    let reports = first;
    let askedMs = clock.monotonicMs();
    return () => {
      if (clock.monotonicMs() - askedMs >= BUSY_CHECK_MS) {
        askedMs = clock.monotonicMs();
        void this.exchange.collectReports(layout, [source]).then((later) => (reports = later));
      }
      return busy() || reports.get(source)?.isBusy !== false;
    };
  }

  /** Nobody relies on the records of partitions that are not served, so they need no repair. */
  async #dropDamaged(partitions: readonly number[]): Promise<void> {
    const { corruptKeys, sweeper } = this.ports.replica;
    for (const { key, keyHash } of corruptKeys) {
      if (partitions.includes(partitionOf(keyHash))) await sweeper.repair(key, keyHash, undefined);
    }
  }

  /**
   * If `byPages` is set, empty partitions are bulk-copied in pages, for which a source scans all
   * its records.
   */
  #rebuild(
    layout: Layout,
    partitions: readonly number[],
    byPages: boolean,
    signal: AbortSignal,
    pace?: Pace,
    atOnce = 1,
  ): Rebuild {
    signal.throwIfAborted();
    const { replica, clock, timers } = this.ports;
    const placementVersion = (): number => layout.placement.version;
    const begun = partitions.filter(
      (partition) => !byPages || replica.trees.counts(partition).records > 0,
    );
    const part = {
      partitions: partitionSetOf(partitions),
      begun: partitionSetOf(begun),
      pace,
      atOnce,
    };
    return new Rebuild({ ...rebuiltParts(replica), clock, timers, placementVersion, part }, signal);
  }
}
