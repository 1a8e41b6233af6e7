// The background task that drives tombstone GC. Each partition has a horizon, the version up to
// which all its replicas have agreed to drop tombstones. `HorizonRounds` periodically picks a new
// horizon, and a `HorizonRound` puts it to a vote in each partition. These rounds and votes are not
// those of Paxos:
//
// 1. `#planVotes` selects the partitions that need a vote.
// 2. `vote.promise`: all replicas reject new writes at or below the horizon.
// 3. `#compare`: this node compares itself with each replica, and repairs the differences. If any
//    were at or below the horizon, the vote goes back to step 2.
// 4. `vote.seal`: all replicas also reject repair copies at or below the horizon.
// 5. `vote.commit`: all replicas drop the tombstones.

import { toPartitionSet } from '../../core/cluster/partition-set.js';
import {
  isUndecided,
  readHorizons,
  compareHorizons,
  HORIZON_STATE_BYTES,
  type HorizonState,
} from '../../core/records/horizon.js';
import { KvError } from '../../core/errors.js';
import { encodeVersion } from '../../core/records/version.js';
import { isReplicaFailure, type Peer } from '../../io/messages/peer.js';
import { sleep } from '../../io/ports/timers.js';
import type { ExchangeQueue } from '../anti-entropy/exchange-queue.js';
import type { ExchangeResult } from '../anti-entropy/exchange.js';
import type { OmitDeps } from '../maintenance-deps.js';
import { ExpiryPass, type ExpiryPassOptions } from './expiry-pass.js';
import { HorizonVote } from './horizon-vote.js';
import { untilAborted, Loop, addJitter, forEachConcurrently } from '../loop.js';

/** The number of partitions that are voted on concurrently. */
const MAX_CONCURRENT_VOTES = 16;
/** How many times a partition is compared before it is left for the next round. */
const MAX_COMPARISONS = 3;
const COMPARISON_TIMEOUT_MS = 30_000;
/**
 * A replica that is busy with another comparison is retried after one to two times this fraction of
 * the anti-entropy interval.
 */
const BUSY_PAUSE_FRACTION = 0.05;
const MAX_BUSY_ATTEMPTS = 20;
const RPC_TIMEOUT_MS = 5_000;
/**
 * The first replica of a partition runs its votes. If it has moved no horizon for this many rounds,
 * the second one takes over, and so on.
 */
const TAKEOVER_ROUNDS = 10;
/**
 * A replica's rank is its index in the partition's preference list, the ordered list of its
 * replicas.
 */
const FIRST_RANK = 0;

/** The dependencies of all maintenance tasks, except two that a round does not use. */
export interface HorizonRoundsOptions extends OmitDeps<'sharedWith' | 'settle'>, ExpiryPassOptions {
  /** Runs this node's comparisons one at a time. */
  readonly exchangeQueue: ExchangeQueue;
}

/** A summary of one round, for the log. */
export interface HorizonRoundReport {
  /** Partitions that had tombstones to drop, or an unfinished vote. */
  readonly voted: number;
  /** Partitions among these whose horizon has moved on all replicas. */
  readonly moved: number;
  /** The distinct reasons why the other horizons have not moved. */
  readonly obstacles: readonly string[];
}

const EMPTY_REPORT: HorizonRoundReport = { voted: 0, moved: 0, obstacles: [] };

/**
 * Advances the horizons of the partitions for which this node is first in the preference list.
 *
 * Tombstones must be kept until all replicas have them, so a horizon stays `horizonLagMs` behind
 * the clock, and does not move while a replica is unreachable. Each round ends with an
 * {@link ExpiryPass}, which frees the space of expired values in the meantime.
 *
 * Only partitions with something to drop, or with an unfinished vote, are voted on. If the first
 * replica makes no progress for a long time, for example because its clock is wrong, the next one
 * takes over. Concurrent votes are harmless, because the later promise ends the earlier vote.
 */
export class HorizonRounds extends Loop<HorizonRoundsOptions> {
  protected readonly name = 'the tombstone GC round';
  readonly #expiry = new ExpiryPass(this.options);
  #lastReport = EMPTY_REPORT;
  #lastHorizonMs = 0;

  protected pauseMs(): number {
    return addJitter(this.options.timing.horizonEveryMs, this.options.random);
  }

  /** Runs one round. Rejects when the signal is aborted. */
  async work(signal: AbortSignal): Promise<HorizonRoundReport> {
    const report = await this.#runRound(signal);
    const { moved, voted, obstacles } = report;
    const { log } = this.options;
    const waiting = 'no tombstones can be dropped yet: deleted keys still take up disk space';
    // Each reason is logged once, however long it lasts.
    const hasNewReason = obstacles.some((reason) => !this.#lastReport.obstacles.includes(reason));
    if (moved > 0)
      log.info(
        { event: 'horizon.moved', ...report },
        `tombstones can be dropped in ${moved} partitions`,
      );
    else if (voted > 0 && hasNewReason) log.info({ event: 'horizon.waiting', ...report }, waiting);
    else if (voted > 0) log.debug({ ...report }, waiting);
    this.#lastReport = report;
    await this.#expiry.run(signal);
    return report;
  }

  async #runRound(signal: AbortSignal): Promise<HorizonRoundReport> {
    const { replica, timing, isQuarantined } = this.options;
    // A quarantined node has a wrong clock, and must not choose horizons. The Merkle trees are
    // needed to compare replicas.
    if (isQuarantined() || !replica.trees.ready) return EMPTY_REPORT;
    // First delete the `hidden` records: tombstones and expired values that are below an earlier
    // horizon, but still on disk.
    await untilAborted(replica.horizons.hidden.dropAll(), signal);
    const wallMs = replica.horizons.wallMs - timing.horizonLagMs;
    // If a horizon were used twice, a late message of the first vote could count for the second.
    if (wallMs <= this.#lastHorizonMs) return EMPTY_REPORT;
    this.#lastHorizonMs = wallMs;
    // A version is a wall time, a counter and a writer id. This node's writer id makes the horizon
    // unique. The id is encoded as two 32-bit halves.
    const writer = Buffer.from(replica.writer, 'hex');
    const [writerHi, writerLo] = [writer.readUInt32BE(0), writer.readUInt32BE(4)];
    const horizon = encodeVersion({ wallMs, logical: 0, writerHi, writerLo });
    return new HorizonRound(this.options, horizon, signal).run();
  }
}

/** One round: the votes of all eligible partitions on the same new horizon. */
class HorizonRound {
  readonly #blockedReasons = new Set<string>();
  #moved = 0;

  constructor(
    private readonly options: HorizonRoundsOptions,
    private readonly horizon: Uint8Array,
    private readonly signal: AbortSignal,
  ) {}

  async run(): Promise<HorizonRoundReport> {
    const votes = await this.#planVotes();
    let pending: readonly HorizonVote[] = votes;
    for (let i = 0; i < MAX_COMPARISONS && pending.length > 0; i++) {
      const promised = await this.#runStep(pending, (vote) => vote.promise());
      const { clean, differing } = await this.#compare(promised);
      await this.#runStep(clean, async (vote) => {
        await vote.seal();
        await vote.commit();
        this.#moved += 1;
      });
      pending = differing;
    }
    if (pending.length > 0)
      this.#blockedReasons.add('replicas still differ below the tombstone GC horizon');
    return { voted: votes.length, moved: this.#moved, obstacles: [...this.#blockedReasons] };
  }

  /**
   * Returns a vote for each partition whose horizon should move, and whose replicas are all
   * reachable.
   */
  async #planVotes(): Promise<readonly HorizonVote[]> {
    const { replica, peerOf, placement, clock } = this.options;
    const { members, preference, version } = placement();
    const votes: HorizonVote[] = [];
    for (const [partition, memberIndexes] of preference.entries()) {
      const ids = memberIndexes.map((index) => members[index]?.id ?? '');
      // Skip partitions that this node does not serve, or whose replicas are being changed. `check`
      // returns a rejection for those.
      if (replica.placementGate.check(partition, version, 'horizon') !== undefined) continue;
      const rank = ids.indexOf(replica.nodeId);
      if (rank < 0) continue;
      // The first replica runs the vote. A later one does so only to take over.
      if (rank > FIRST_RANK && !this.#isVoteDue(partition, rank)) continue;
      const replicas = ids.map(peerOf).filter((peer) => peer?.connected === true) as Peer[];
      if (replicas.length === ids.length) {
        votes.push(new HorizonVote(partition, this.horizon, replicas, clock, version));
      }
    }
    const unfinished = await this.#findUnfinished(votes);
    return votes.filter(
      ({ partition }) => unfinished.has(partition) || this.#isVoteDue(partition, FIRST_RANK),
    );
  }

  /**
   * Whether the partition has something to drop, and the replica at index `rank` of the preference
   * list has waited long enough to run the vote. Rank 0 waits only for `horizonLagMs`. Each further
   * rank waits `TAKEOVER_ROUNDS` rounds longer.
   */
  #isVoteDue(partition: number, rank: number): boolean {
    const { replica, timing } = this.options;
    const takeoverMs = rank * TAKEOVER_ROUNDS * timing.horizonEveryMs;
    const untilMs = replica.horizons.wallMs - timing.horizonLagMs - takeoverMs;
    // `earliestMs` is the earliest time at which the partition has a tombstone or expired value to
    // drop.
    return replica.trees.dropTimes(partition).earliestMs <= untilMs;
  }

  /** Returns the partitions whose replicas have different horizons, or an unfinished vote. */
  async #findUnfinished(votes: readonly HorizonVote[]): Promise<ReadonlySet<number>> {
    const { replica } = this.options;
    const unfinished = new Set<number>();
    for (const [peer, partitions] of groupPartitionsByPeer(votes, replica)) {
      const states = await this.#fetchHorizons(peer, partitions);
      for (const [i, state] of states.entries()) {
        const partition = partitions[i] as number;
        const own = replica.horizons.of(partition);
        const isSame = compareHorizons(own.committed, state.committed) === 0;
        if (!isSame || isUndecided(own) || isUndecided(state)) unfinished.add(partition);
      }
    }
    return unfinished;
  }

  async #fetchHorizons(
    peer: Peer,
    partitions: readonly number[],
  ): Promise<readonly HorizonState[]> {
    const deadlineMs = this.options.clock.monotonicMs() + RPC_TIMEOUT_MS;
    const placementVersion = this.options.placement().version;
    const request = { partitions: toPartitionSet(partitions), placementVersion };
    const call = peer.callRpc('horizons', request, deadlineMs);
    const response = await untilAborted(call, this.signal);
    if (isReplicaFailure(response)) {
      this.#blockedReasons.add(`${peer.nodeId}: ${response.message}`);
      return [];
    }
    return partitions.map((_, i) => readHorizons(response.horizons, i * HORIZON_STATE_BYTES));
  }

  /**
   * Compares this node with the other replicas, after all have promised, and repairs differences.
   * `clean` are the partitions that did not differ at or below the horizon.
   */
  async #compare(
    votes: readonly HorizonVote[],
  ): Promise<{ readonly clean: HorizonVote[]; readonly differing: HorizonVote[] }> {
    const failed = new Set<number>();
    const differingPartitions = new Set<number>();
    for (const [peer, partitions] of groupPartitionsByPeer(votes, this.options.replica)) {
      const remaining = partitions.filter((partition) => !failed.has(partition));
      if (remaining.length === 0) continue;
      const result = await this.#exchange(peer, remaining);
      for (const found of result.differences) {
        // A key whose copy was rejected, or that cannot be read, may also differ below the horizon.
        const blockingKeys = found.belowHorizon + found.rejected + found.corrupt;
        if (blockingKeys > 0) differingPartitions.add(found.partition);
      }
      if (result.reason !== undefined) this.#blockedReasons.add(result.reason);
      if (result.end === 'complete') continue;
      for (const partition of remaining) failed.add(partition);
    }
    const compared = votes.filter(({ partition }) => !failed.has(partition));
    return {
      clean: compared.filter(({ partition }) => !differingPartitions.has(partition)),
      differing: compared.filter(({ partition }) => differingPartitions.has(partition)),
    };
  }

  /** Runs one anti-entropy exchange with `peer`, and retries while the peer is busy. */
  async #exchange(peer: Peer, partitions: readonly number[]): Promise<ExchangeResult> {
    const { exchangeQueue, clock, timers, random, timing, busy } = this.options;
    for (let tries = 1; ; tries++) {
      const result = await exchangeQueue.exchange(peer, toPartitionSet(partitions), {
        deadlineMs: clock.monotonicMs() + COMPARISON_TIMEOUT_MS,
        horizon: this.horizon,
        busy,
        signal: this.signal,
      });
      this.signal.throwIfAborted();
      if (result.end !== 'busy' || tries === MAX_BUSY_ATTEMPTS) return result;
      const pauseMs = timing.antiEntropyMs * BUSY_PAUSE_FRACTION * (1 + random.fraction());
      await sleep(timers, pauseMs, this.signal);
    }
  }

  /** Runs one step of several votes concurrently. Returns the votes for which it succeeded. */
  async #runStep(
    votes: readonly HorizonVote[],
    step: (vote: HorizonVote) => Promise<void>,
  ): Promise<HorizonVote[]> {
    const succeeded: HorizonVote[] = [];
    const stepping = forEachConcurrently(votes, MAX_CONCURRENT_VOTES, async (vote) => {
      if (this.signal.aborted) return;
      try {
        await step(vote);
        succeeded.push(vote);
      } catch (error) {
        if (!(error instanceof KvError)) throw error;
        this.#blockedReasons.add(error.message);
      }
    });
    await untilAborted(stepping, this.signal);
    return succeeded;
  }
}

/** Maps each other replica to the sorted partitions in whose votes it takes part. */
function groupPartitionsByPeer(
  votes: readonly HorizonVote[],
  self: Peer,
): ReadonlyMap<Peer, number[]> {
  const partitions = new Map<Peer, number[]>();
  for (const { partition, replicas } of votes) {
    for (const peer of replicas)
      if (peer !== self) partitions.set(peer, [...(partitions.get(peer) ?? []), partition]);
  }
  for (const list of partitions.values()) list.sort((a, b) => a - b);
  return partitions;
}
