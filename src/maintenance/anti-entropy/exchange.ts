// An exchange is one comparison and repair between this node's replica and a peer. Anti-entropy,
// tombstone GC, rebuilds and membership changes all run exchanges.

import { isAtOrBelow, NO_HORIZON } from '../../core/records/horizon.js';
import type { PartitionSet } from '../../core/cluster/partition-set.js';
import type { Peer } from '../../io/messages/peer.js';
import { compareReplicas, type ComparisonSettings } from './comparison.js';
import { CopyWindow, type CopyCounts } from './copy-window.js';
import { Dialogue, type DialogueEnd, type Traffic } from './dialogue.js';
import type { KeyDifference } from './key-difference.js';
import { Pace } from '../pace.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';

/**
 * While the node is serving requests, an exchange pauses three times as long as it works. It is not
 * urgent, and its work delays requests.
 */
const REST_SHARE = 3;
/**
 * The delay before differences are confirmed. A write normally reaches all replicas much sooner.
 */
const RECHECK_MS = 50;

const NOTHING_COPIED: CopyCounts = { pulled: 0, pushed: 0, keptOut: 0, corrupt: 0 };

export interface ExchangePorts extends Pick<SystemPorts, 'clock' | 'timers'> {
  readonly self: Peer;
  readonly placementVersion: () => number;
}

/**
 * By default, `recheckMs` is 50, so that in-flight writes are not copied, and `exact` is true only
 * if `horizon` is set.
 */
export interface ExchangeOptions extends Partial<ComparisonSettings> {
  /** The time, on the monotonic clock, at which the exchange ends even if it is unfinished. */
  readonly deadlineMs: number;
  /**
   * Whether records are copied only from the peer to the local replica. Default: both directions.
   */
  readonly onlyPulls?: boolean;
  /**
   * A tombstone GC horizon (a 16-byte version). Differing keys at or below it are counted in
   * `belowHorizon`.
   */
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

/** How one partition differed, and what was done about it. */
export interface PartitionDifference extends Readonly<CopyCounts> {
  readonly partition: number;
  /** The number of keys that differed, excluding those that either replica cannot read. */
  readonly differing: number;
  /** The differing keys whose version, on either side, is at or below `horizon`. */
  readonly belowHorizon: number;
  /** Keys that were not copied because of `onlyPulls`. */
  readonly left: number;
}

export interface ExchangeResult extends Readonly<Traffic> {
  readonly end: DialogueEnd;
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
export async function exchange(
  ports: ExchangePorts,
  peer: Peer,
  partitions: PartitionSet,
  options: ExchangeOptions,
): Promise<ExchangeResult> {
  const { self, clock, timers } = ports;
  const startedMs = clock.monotonicMs();
  const pace = new Pace(clock, timers, options.busy ?? (() => false), REST_SHARE);
  const { deadlineMs, signal, onlyPulls: takes = false } = options;
  const shared = { self, peer, clock, timers, pace, placementVersion: ports.placementVersion() };
  const dialogue = new Dialogue({ ...shared, from: self.nodeId, takes, deadlineMs, signal });
  const copies = new CopyWindow(dialogue);
  void dialogue.whenOver().then(() => copies.stop());
  const findings = new Findings(dialogue.traffic, options);
  await compareReplicas(dialogue, partitions, {
    exact: options.exact ?? options.horizon !== undefined,
    recheckMs: options.recheckMs ?? RECHECK_MS,
    onPosition: options.onPosition,
    onPartitions: (count) => (findings.partitions = count),
    onDifferences(partition, { keys, corrupt }) {
      const found = findings.of(partition);
      found.corrupt += corrupt.length;
      return copies.copy(findings.toCopy(found, keys), found);
    },
    onUnreadable: (partition, _, reason) => findings.unreadable(partition, reason),
    onDone: (partition) => findings.done(partition),
  });
  const { end, reason } = dialogue.finish({ end: 'complete' });
  return {
    end,
    reason: reason ?? findings.obstacle,
    ...dialogue.traffic,
    partitionsLeft: findings.partitionsLeft,
    differences: findings.all,
    durationMs: clock.monotonicMs() - startedMs,
  };
}

type Found = { -readonly [K in keyof PartitionDifference]: PartitionDifference[K] };

/** Accumulates the per-partition counts of one exchange, and reports progress. */
class Findings {
  readonly #found = new Map<number, Found>();
  /** Why part of a partition could not be read. Only the first reason is kept. */
  obstacle: string | undefined;
  /** How many partitions differ. */
  partitions = 0;
  #done = 0;
  /** The number of finished partitions in which no difference remains. */
  #equal = 0;

  constructor(
    private readonly traffic: Traffic,
    private readonly options: ExchangeOptions,
  ) {}

  get all(): PartitionDifference[] {
    return [...this.#found.values()].filter(({ differing, corrupt }) => differing + corrupt > 0);
  }

  get partitionsLeft(): number {
    return this.partitions - this.#equal;
  }

  of(partition: number): Found {
    let found = this.#found.get(partition);
    if (found === undefined) {
      found = { partition, differing: 0, belowHorizon: 0, left: 0, ...NOTHING_COPIED };
      this.#found.set(partition, found);
    }
    return found;
  }

  /** Counts the differences, and returns those that should be copied. */
  toCopy(found: Found, keys: readonly KeyDifference[]): KeyDifference[] {
    const { onlyPulls = false, horizon = NO_HORIZON, onDifference } = this.options;
    return keys.filter((difference) => {
      const { winner, header, losing, keptOut } = difference;
      found.differing += 1;
      onDifference?.(found.partition, difference);
      if (isAtOrBelow(losing ?? header, horizon)) found.belowHorizon += 1;
      if (onlyPulls && winner === 'own') {
        found.left += 1;
        return false;
      }
      if (keptOut) found.keptOut += 1;
      return !keptOut;
    });
  }

  unreadable(partition: number, reason: string): void {
    this.of(partition).corrupt += 1;
    this.obstacle ??= reason;
  }

  done(partition: number): void {
    const { left, keptOut, corrupt } = this.of(partition);
    this.#done += 1;
    if (left + keptOut + corrupt === 0) this.#equal += 1;
    let copied = 0;
    for (const { pulled, pushed } of this.#found.values()) copied += pulled + pushed;
    const bytes = this.traffic.bytesSent + this.traffic.bytesReceived;
    this.options.onProgress?.({ partitions: this.partitions, done: this.#done, copied, bytes });
  }
}
