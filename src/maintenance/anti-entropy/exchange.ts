// Runs an exchange: one comparison and repair between this node's replica and a peer. Anti-entropy,
// tombstone GC, rebuilds and membership changes all run exchanges.

import { isAtOrBelow, NO_HORIZON } from '../../core/records/horizon.js';
import type { PartitionSet } from '../../core/cluster/partition-set.js';
import type { Peer } from '../../io/messages/peer.js';
import { compareReplicas, type ComparisonSettings } from './comparison.js';
import { CopyWindow, type CopyCounts } from './copy-window.js';
import { ComparisonSession, type ComparisonEnd, type Traffic } from './comparison-session.js';
import type { KeyDifference } from './key-difference.js';
import { Pacer } from '../pace.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';

/**
 * While the node is serving requests, an exchange pauses three times as long as it works. It is not
 * urgent, and its work delays requests.
 */
const PAUSE_RATIO = 3;
/**
 * The delay before differences are confirmed. A write normally reaches all replicas much sooner.
 */
const RECHECK_MS = 50;

const NOTHING_COPIED: CopyCounts = { pulled: 0, pushed: 0, rejected: 0, corrupt: 0 };

export interface ExchangePorts extends Pick<SystemPorts, 'clock' | 'timers'> {
  readonly self: Peer;
  readonly keyGroups: boolean;
  readonly placementVersion: () => number;
}

/**
 * Two of the inherited settings have defaults:
 *
 * - `recheckMs` is how long a difference must persist before it is copied, which leaves out writes
 *   that are still in flight. Default: 50.
 * - `exact` compares full rather than half-length digests. Default: only if `horizon` is set.
 */
export interface ExchangeOptions extends Partial<ComparisonSettings> {
  /** The time, on the monotonic clock, at which the exchange ends even if it is unfinished. */
  readonly deadlineMs: number;
  /**
   * Whether records are copied only from the peer to the local replica. Default: both directions.
   */
  readonly onlyPulls?: boolean;
  /** A proposed horizon. Differing keys at or below it are counted in `belowHorizon`. */
  readonly horizon?: Uint8Array;
  /**
   * Whether the node is serving client requests, in which case the exchange pauses periodically
   * (pace.ts). Default: never busy.
   */
  readonly busy?: () => boolean;
  readonly signal?: AbortSignal | undefined;
  /** Called for each key that differs, before it is copied. */
  readonly onDifference?: (partition: number, difference: KeyDifference) => void;
  /** Called after each partition. */
  readonly onProgress?: (progress: ExchangeProgress) => void;
}

export interface ExchangeProgress {
  /** The number of differing partitions. `done` counts those that are finished. */
  readonly partitions: number;
  readonly done: number;
  /** The number of records that have been copied so far. */
  readonly copied: number;
  /** The bytes that have been sent and received so far. */
  readonly bytes: number;
}

/**
 * How one partition differed, and what was done about it. The inherited counts are the records that
 * were `pulled` from the peer, `pushed` to it, `rejected` by their receiver, or `corrupt`.
 */
export interface PartitionDifference extends Readonly<CopyCounts> {
  readonly partition: number;
  /** The number of keys that differed, excluding those that either replica cannot read. */
  readonly differing: number;
  /** The differing keys whose version, on either side, is at or below `horizon`. */
  readonly belowHorizon: number;
  /** Keys that were not copied because of `onlyPulls`. */
  readonly notPushed: number;
}

export interface ExchangeResult extends Readonly<Traffic> {
  /** 'complete', or what ended the exchange early. */
  readonly end: ComparisonEnd;
  /**
   * A human-readable explanation. Undefined if the exchange completed and everything was readable.
   */
  readonly reason: string | undefined;
  /** Partitions that still differ because something was not copied. */
  readonly partitionsLeft: number;
  /** One entry for each partition that differed. */
  readonly differences: readonly PartitionDifference[];
  readonly durationMs: number;
}

/**
 * Compares two replicas over some partitions, and copies to each whatever is newer on the other. It
 * starts with one digest of everything, and descends only where digests differ: to partitions,
 * groups, segments, keys and records. The cost is therefore proportional to the differences (Merkle
 * tree anti-entropy, after Demers et al. 1987). Never rejects, and always ends by its deadline.
 */
export async function runExchange(
  ports: ExchangePorts,
  peer: Peer,
  partitions: PartitionSet,
  options: ExchangeOptions,
): Promise<ExchangeResult> {
  const { self, clock, timers } = ports;
  const startedMs = clock.monotonicMs();
  const pace = new Pacer(clock, timers, options.busy ?? (() => false), PAUSE_RATIO);
  const { deadlineMs, signal, onlyPulls = false } = options;
  const shared = { self, peer, clock, timers, pace, placementVersion: ports.placementVersion() };
  // The session makes the calls to both replicas. It ends on a failure, an abort or the deadline.
  const session = new ComparisonSession({
    ...shared,
    keyGroups: ports.keyGroups,
    from: self.nodeId,
    onlyPulls,
    deadlineMs,
    signal,
  });
  // Copies the differing records while the comparison continues.
  const copies = new CopyWindow(session);
  void session.whenEnded().then(() => copies.stop());
  const tally = new ExchangeTally(session.traffic, options);
  await compareReplicas(session, partitions, {
    exact: options.exact ?? options.horizon !== undefined,
    recheckMs: options.recheckMs ?? RECHECK_MS,
    onPeerBufferPosition: options.onPeerBufferPosition,
    onPartitions: (count) => (tally.differingPartitions = count),
    onDifferences(partition, { keys, corrupt }) {
      const counts = tally.getOrCreate(partition);
      counts.corrupt += corrupt.length;
      return copies.copy(tally.selectKeysToCopy(counts, keys), counts);
    },
    onUnreadable: (partition, _, reason) => tally.recordUnreadable(partition, reason),
    onDone: (partition) => tally.recordDone(partition),
  });
  // If the session has already ended early, `finish` returns that outcome instead of 'complete'.
  const { end, reason } = session.finish({ end: 'complete' });
  return {
    end,
    reason: reason ?? tally.unreadableReason,
    ...session.traffic,
    partitionsLeft: tally.partitionsLeft,
    differences: tally.differences,
    durationMs: clock.monotonicMs() - startedMs,
  };
}

type PartitionCounts = { -readonly [K in keyof PartitionDifference]: PartitionDifference[K] };

/** Accumulates the per-partition counts of one exchange, and reports progress. */
class ExchangeTally {
  readonly #countsByPartition = new Map<number, PartitionCounts>();
  /** Why part of a partition could not be read. Only the first reason is kept. */
  unreadableReason: string | undefined;
  differingPartitions = 0;
  #done = 0;
  /** The number of finished partitions in which no difference remains. */
  #inSync = 0;

  constructor(
    private readonly traffic: Traffic,
    private readonly options: ExchangeOptions,
  ) {}

  get differences(): PartitionDifference[] {
    return [...this.#countsByPartition.values()].filter(
      ({ differing, corrupt }) => differing + corrupt > 0,
    );
  }

  get partitionsLeft(): number {
    return this.differingPartitions - this.#inSync;
  }

  getOrCreate(partition: number): PartitionCounts {
    let counts = this.#countsByPartition.get(partition);
    if (counts === undefined) {
      counts = { partition, differing: 0, belowHorizon: 0, notPushed: 0, ...NOTHING_COPIED };
      this.#countsByPartition.set(partition, counts);
    }
    return counts;
  }

  /** Counts the differences, and returns those that should be copied. */
  selectKeysToCopy(counts: PartitionCounts, keys: readonly KeyDifference[]): KeyDifference[] {
    const { onlyPulls = false, horizon = NO_HORIZON, onDifference } = this.options;
    return keys.filter((difference) => {
      const { winner, header, olderHeader, wouldBeRejected } = difference;
      counts.differing += 1;
      onDifference?.(counts.partition, difference);
      if (isAtOrBelow(olderHeader ?? header, horizon)) counts.belowHorizon += 1;
      // `winner` is the side with the newer record, and 'own' is the local replica.
      if (onlyPulls && winner === 'own') {
        counts.notPushed += 1;
        return false;
      }
      // The other side would reject a record below its horizon, which may have been deleted.
      if (wouldBeRejected) counts.rejected += 1;
      return !wouldBeRejected;
    });
  }

  recordUnreadable(partition: number, reason: string): void {
    this.getOrCreate(partition).corrupt += 1;
    this.unreadableReason ??= reason;
  }

  recordDone(partition: number): void {
    const { notPushed, rejected, corrupt } = this.getOrCreate(partition);
    this.#done += 1;
    if (notPushed + rejected + corrupt === 0) this.#inSync += 1;
    let copied = 0;
    for (const { pulled, pushed } of this.#countsByPartition.values()) copied += pulled + pushed;
    const bytes = this.traffic.bytesSent + this.traffic.bytesReceived;
    this.options.onProgress?.({
      partitions: this.differingPartitions,
      done: this.#done,
      copied,
      bytes,
    });
  }
}
