// Detects clock skew.
//
// 1. The response to a gossip ping carries the peer's wall time. `recordReading` keeps it as a
//    sample.
// 2. `evaluate` estimates each peer's offset from its samples.
// 3. If this node's clock is too far from the median, the node enters *quarantine*, in which it
//    coordinates no writes.
//
// A clock's *base* is its wall time minus this node's monotonic time. The base stays constant
// unless the clock drifts or is set. A peer's offset is the peer's base minus this node's base.

import {
  computeClockHealth,
  discountError,
  findConfirmedTime,
  type ClockHealth,
} from '../../core/clocks/clock-health.js';
import type { PingResponse } from '../../io/messages/peer.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';

/**
 * The number of samples that are kept per peer. The offset is taken from the one with the shortest
 * round trip, which has the smallest measurement error.
 */
const MAX_SAMPLES = 8;
/** Samples older than this are dropped: either clock may have changed since. */
const MAX_SAMPLE_AGE_MS = 10_000;
/**
 * How long `confirmedWallMs` uses a peer's reported time. It is long because, in the largest
 * cluster, gossip can take half of this time to ping the same member again.
 */
const MAX_CONFIRMATION_AGE_MS = 60_000;
/**
 * The tolerance for comparing two samples. Wall clocks have millisecond resolution, and two good
 * clocks drift apart by less than a millisecond while a sample is kept.
 */
const TOLERANCE_MS = 2;
/**
 * If the wall clock shifts against the monotonic clock by more than `maxDriftMs / JUMP_DIVISOR`, it
 * must have been set, since no clock drifts that much.
 */
const JUMP_DIVISOR = 10;

export interface ClockWatchOptions extends Pick<SystemPorts, 'clock' | 'log'> {
  /** The other nodes. It is a new array whenever the member list changes. */
  readonly peers: () => readonly string[];
  /** How far this node's clock may be from the median before it enters quarantine. */
  readonly maxDriftMs: number;
}

/** What is known of a peer's clock. The two times are undefined until it has responded. */
export interface WatchedPeer {
  readonly nodeId: string;
  /** The peer's wall clock minus ours. The error is at most half of `roundTripMs`. */
  readonly offsetMs: number | undefined;
  readonly roundTripMs: number | undefined;
  /** Whether the peer says that it is in quarantine. */
  readonly quarantined: boolean;
}

/** What a ping response reports about the peer's clock. */
export type ClockReading = Pick<PingResponse, 'wallMs' | 'quarantined'>;

/**
 * One reading of a peer's wall clock. It stores the base rather than the offset, so that all
 * offsets change at once if this node's wall clock is set.
 */
interface Sample {
  /** The peer's wall time minus the local monotonic time, accurate to half of the round trip. */
  readonly baseMs: number;
  readonly roundTripMs: number;
  readonly atMs: number;
}

interface PeerClock {
  /** From the oldest to the newest. */
  samples: Sample[];
  /** The wall time in the last response, and the local monotonic time at which it arrived. */
  last: { readonly wallMs: number; readonly atMs: number };
  quarantined: boolean;
}

/** Compares this node's clock with those of its peers, using the pings of gossip. */
export class ClockWatch {
  readonly #peerClocks = new Map<string, PeerClock>();
  #health: ClockHealth = { offsetMs: 0, quarantined: false };
  /** This node's base at the last evaluation. NaN before the first, so that no jump is detected. */
  #evaluatedBaseMs = Number.NaN;

  constructor(private readonly options: ClockWatchOptions) {}

  /** Records a peer's response to a ping that was sent at `sentAtMs` (monotonic clock). */
  recordReading(nodeId: string, { wallMs, quarantined }: ClockReading, sentAtMs: number): void {
    const { clock } = this.options;
    // Nodes that share one clock, as in a test store, have no offsets to measure.
    if (clock.isShared === true) return;
    const atMs = clock.monotonicMs();
    const roundTripMs = atMs - sentAtMs;
    const sample = { baseMs: wallMs - (sentAtMs + roundTripMs / 2), roundTripMs, atMs };
    const samples = withSample(this.#peerClocks.get(nodeId)?.samples ?? [], sample);
    this.#peerClocks.set(nodeId, { samples, quarantined, last: { wallMs, atMs } });
    this.evaluate();
  }

  /**
   * Reevaluates the local clock, ignoring peers that no longer respond. Call it about once a
   * second.
   */
  evaluate(): void {
    const { peers, clock, maxDriftMs, log } = this.options;
    const oldestMs = clock.monotonicMs() - MAX_SAMPLE_AGE_MS;
    const baseMs = this.#ownBaseMs;
    this.#evaluatedBaseMs = baseMs;
    const offsets: number[] = [];
    for (const peer of peers().flatMap((nodeId) => this.#peerClocks.get(nodeId) ?? [])) {
      peer.samples = peer.samples.filter(({ atMs }) => atMs > oldestMs);
      const best = findBestSample(peer.samples);
      if (best !== undefined) offsets.push(computeMinOffsetMs(best, baseMs));
    }
    const before = this.#health;
    const health = computeClockHealth(offsets, maxDriftMs);
    this.#health = health;
    if (before.quarantined === health.quarantined) return;
    // Log the offset as the node status shows it: positive if this node's clock is ahead.
    // Subtracting from 0 avoids a negative zero.
    const fields = { offsetMs: Math.round(0 - health.offsetMs), maxDriftMs };
    if (health.quarantined) {
      log.warn(
        { event: 'clock.wrong', ...fields },
        'the clock of this node is wrong; it accepts no writes from clients until the clock is corrected',
      );
    } else {
      log.info(
        { event: 'clock.right', ...fields },
        'the clock of this node is correct again; it accepts writes from clients',
      );
    }
  }

  /**
   * Whether this node's clock is too far from the median. Reevaluates first if the clock jumped.
   */
  quarantined(): boolean {
    // A clock that was just set to a wrong time must not timestamp a write.
    const jumpMs = Math.abs(this.#ownBaseMs - this.#evaluatedBaseMs);
    if (jumpMs > this.options.maxDriftMs / JUMP_DIVISOR) this.evaluate();
    return this.#health.quarantined;
  }

  /** The median clock minus the local clock, or 0 if the local clock is as good as any. */
  offsetMs(): number {
    return this.#health.offsetMs;
  }

  /**
   * Returns a lower bound on the true time, even if a minority of the clocks is wrong: the latest
   * time that half of the members, and at least two, have reached. Returns -Infinity if too few
   * peers have responded recently.
   */
  confirmedWallMs(): number {
    const { peers, clock } = this.options;
    const oldestMs = clock.monotonicMs() - MAX_CONFIRMATION_AGE_MS;
    const reportedMs = peers()
      .flatMap((nodeId) => this.#peerClocks.get(nodeId)?.last ?? [])
      .filter(({ atMs }) => atMs > oldestMs)
      .map(({ wallMs }) => wallMs);
    return findConfirmedTime([clock.wallMs(), ...reportedMs], /* memberCount */ peers().length + 1);
  }

  peers(): readonly WatchedPeer[] {
    return this.options.peers().map((nodeId) => {
      const { samples = [], quarantined = false } = this.#peerClocks.get(nodeId) ?? {};
      const best = findBestSample(samples);
      const offsetMs = best && best.baseMs - this.#ownBaseMs;
      return { nodeId, offsetMs, roundTripMs: best?.roundTripMs, quarantined };
    });
  }

  get #ownBaseMs(): number {
    return this.options.clock.wallMs() - this.options.clock.monotonicMs();
  }
}

/**
 * Returns the offset reduced by its measurement error, so that a slow response alone causes no
 * quarantine.
 */
function computeMinOffsetMs({ baseMs, roundTripMs }: Sample, ownBaseMs: number): number {
  return discountError(baseMs - ownBaseMs, roundTripMs / 2);
}

/** Adds a sample, and drops older ones that contradict it: the peer's clock was set since. */
function withSample(samples: readonly Sample[], sample: Sample): Sample[] {
  const agrees = (older: Sample): boolean =>
    Math.abs(older.baseMs - sample.baseMs) <=
    (older.roundTripMs + sample.roundTripMs) / 2 + TOLERANCE_MS;
  // Keep only the newest `MAX_SAMPLES`.
  return [...samples.filter(agrees), sample].slice(-MAX_SAMPLES);
}

/** Returns the sample with the shortest round trip, preferring the newest. */
function findBestSample(samples: readonly Sample[]): Sample | undefined {
  return samples.toReversed().sort((a, b) => a.roundTripMs - b.roundTripMs)[0];
}
