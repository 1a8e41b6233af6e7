import {
  checkClockHealth,
  findConfirmedTime,
  type ClockHealth,
} from '../../core/clocks/clock-health.js';
import type { PingAnswer } from '../../io/messages/peer.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';

/**
 * The offset is taken from the ping with the shortest round trip among this many. Its two
 * directions took the most similar time.
 */
const SAMPLES = 8;
/** Readings older than this are dropped: either clock may have changed since. */
const FORGET_MS = 10_000;
/**
 * How long a peer's report confirms that a time has passed. In the largest cluster, gossip can take
 * half of this to return to a member.
 */
const CONFIRMATION_MS = 60_000;
/**
 * Tolerance when two readings are compared. Wall clocks have whole milliseconds, and two good
 * clocks drift apart by less than one while readings are kept.
 */
const SLACK_MS = 2;
/** No clock drifts by `maxDriftMs` divided by this. If one changes by more, it was set. */
const JUMP_PARTS = 10;

export interface ClockWatchOptions extends Pick<SystemPorts, 'clock' | 'log'> {
  /** The other nodes. It is a new array whenever the member list changes. */
  readonly peers: () => readonly string[];
  readonly maxDriftMs: number;
}

/** What is known of a peer's clock. The two times are undefined until it has answered. */
export interface WatchedPeer {
  readonly nodeId: string;
  /** The peer's wall clock minus ours. The error is at most half of `roundTripMs`. */
  readonly offsetMs: number | undefined;
  readonly roundTripMs: number | undefined;
  /** Whether the peer says that it is in quarantine. */
  readonly quarantined: boolean;
}

/** What the answer to a ping says about a peer's clock. */
export type ClockReading = Pick<PingAnswer, 'wallMs' | 'quarantined'>;

/**
 * One reading of a peer's wall clock. It is stored relative to this node's monotonic clock. So if
 * this node's wall clock is set, all offsets show it at once.
 */
interface Sample {
  /** The peer's wall time minus the own monotonic time, exact to half of the round trip. */
  readonly baseMs: number;
  readonly roundTripMs: number;
  readonly atMs: number;
}

interface PeerClock {
  /** From the oldest to the newest. */
  samples: Sample[];
  /** The wall time in the last answer, and the own monotonic time of its arrival. */
  last: { readonly wallMs: number; readonly atMs: number };
  quarantined: boolean;
}

/** Compares this node's clock with those of its peers, using the pings of gossip. */
export class ClockWatch {
  readonly #peerClocks = new Map<string, PeerClock>();
  #health: ClockHealth = { offsetMs: 0, quarantined: false };
  /** The own wall time minus the monotonic time, when the clock was last evaluated. */
  #evaluatedBaseMs = Number.NaN;

  constructor(private readonly options: ClockWatchOptions) {}

  /** A peer has just answered a ping that was sent at `sentAtMs` (monotonic clock). */
  heard(nodeId: string, { wallMs, quarantined }: ClockReading, sentAtMs: number): void {
    const { clock } = this.options;
    if (clock.isShared === true) return;
    const atMs = clock.monotonicMs();
    const roundTripMs = atMs - sentAtMs;
    const sample = { baseMs: wallMs - (sentAtMs + roundTripMs / 2), roundTripMs, atMs };
    const samples = withSample(this.#peerClocks.get(nodeId)?.samples ?? [], sample);
    this.#peerClocks.set(nodeId, { samples, quarantined, last: { wallMs, atMs } });
    this.evaluate();
  }

  /** Evaluates the own clock, without peers that no longer answer. Call it about once a second. */
  evaluate(): void {
    const { peers, clock, maxDriftMs, log } = this.options;
    const oldestMs = clock.monotonicMs() - FORGET_MS;
    const baseMs = (this.#evaluatedBaseMs = this.#ownBaseMs);
    const offsets: number[] = [];
    for (const peer of peers().flatMap((nodeId) => this.#peerClocks.get(nodeId) ?? [])) {
      peer.samples = peer.samples.filter(({ atMs }) => atMs > oldestMs);
      const best = bestOf(peer.samples);
      if (best !== undefined) offsets.push(provenOffsetMs(best, baseMs));
    }
    const before = this.#health;
    const health = (this.#health = checkClockHealth(offsets, maxDriftMs));
    if (before.quarantined === health.quarantined) return;
    // With the sign that the node status uses: positive if this node's clock is ahead.
    const fields = { offsetMs: Math.round(0 - health.offsetMs), maxDriftMs };
    if (health.quarantined) {
      log.warn(
        { event: 'clock.wrong', ...fields },
        'the clock of this node is wrong; it accepts no writes from clients until the clock is right',
      );
    } else {
      log.info(
        { event: 'clock.right', ...fields },
        'the clock of this node is right again; it accepts writes from clients',
      );
    }
  }

  /** Whether this node's clock is too far from the median, so that it must coordinate no writes. */
  quarantined(): boolean {
    // If the wall clock was set since the last check, it is evaluated before it stamps a write.
    const jumpMs = Math.abs(this.#ownBaseMs - this.#evaluatedBaseMs);
    if (jumpMs > this.options.maxDriftMs / JUMP_PARTS) this.evaluate();
    return this.#health.quarantined;
  }

  /** The median minus the own clock; 0 if the own clock is as good as any. */
  offsetMs(): number {
    return this.#health.offsetMs;
  }

  /** See {@link findConfirmedTime}. Each peer counts with the time that it has last reported. */
  confirmedWallMs(): number {
    const { peers, clock } = this.options;
    const oldestMs = clock.monotonicMs() - CONFIRMATION_MS;
    const reportedMs = peers()
      .flatMap((nodeId) => this.#peerClocks.get(nodeId)?.last ?? [])
      .filter(({ atMs }) => atMs > oldestMs)
      .map(({ wallMs }) => wallMs);
    return findConfirmedTime([clock.wallMs(), ...reportedMs], peers().length + 1);
  }

  peers(): readonly WatchedPeer[] {
    return this.options.peers().map((nodeId) => {
      const { samples = [], quarantined = false } = this.#peerClocks.get(nodeId) ?? {};
      const best = bestOf(samples);
      const offsetMs = best && best.baseMs - this.#ownBaseMs;
      return { nodeId, offsetMs, roundTripMs: best?.roundTripMs, quarantined };
    });
  }

  get #ownBaseMs(): number {
    return this.options.clock.wallMs() - this.options.clock.monotonicMs();
  }
}

/** The offset less its measuring error, so that a slow answer alone causes no quarantine. */
function provenOffsetMs({ baseMs, roundTripMs }: Sample, ownBaseMs: number): number {
  const offsetMs = baseMs - ownBaseMs;
  return Math.sign(offsetMs) * Math.max(0, Math.abs(offsetMs) - roundTripMs / 2);
}

/** Adds a reading, and drops older ones that contradict it: the peer's clock was set since. */
function withSample(samples: readonly Sample[], sample: Sample): Sample[] {
  const agrees = (older: Sample): boolean =>
    Math.abs(older.baseMs - sample.baseMs) <=
    (older.roundTripMs + sample.roundTripMs) / 2 + SLACK_MS;
  return [...samples.filter(agrees), sample].slice(-SAMPLES);
}

/** The reading with the shortest round trip, and the newest of those. */
function bestOf(samples: readonly Sample[]): Sample | undefined {
  return samples.toReversed().sort((a, b) => a.roundTripMs - b.roundTripMs)[0];
}
