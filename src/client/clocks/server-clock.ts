import { medianOffset } from '../../core/clocks/clock-health.js';
import type { Clock } from '../../io/ports/clock.js';

const SAMPLES = 8;

/** A wall clock that moves this much against the monotonic one was set, which voids its samples. */
export const JUMP_MS = 50;

interface Sample {
  readonly offsetMs: number;
  readonly roundTripMs: number;
}

/** The last measurements of one node's clock against the local one. */
export class OffsetSamples {
  #samples: Sample[] = [];

  /**
   * The server read `serverWallMs` at some moment of the round trip that ended at `localWallMs`.
   * Assuming the middle keeps the largest possible error smallest.
   *
   * In a paused VM both local clocks stand still, so no jump shows that the offset has changed. Hence
   * a measurement replaces those from which it differs by more than their errors allow.
   */
  add(serverWallMs: number, localWallMs: number, roundTripMs: number): void {
    const offsetMs = serverWallMs + roundTripMs / 2 - localWallMs;
    const agrees = (old: Sample) =>
      Math.abs(old.offsetMs - offsetMs) <= (old.roundTripMs + roundTripMs) / 2 + JUMP_MS;
    this.#samples = [...this.#samples.filter(agrees), { offsetMs, roundTripMs }].slice(-SAMPLES);
  }

  clear(): void {
    this.#samples = [];
  }

  /**
   * The offset from the shortest round trip, because the error is at most half a round trip
   * (Cristian 1989); undefined without measurements.
   *
   * An offset smaller than that error counts as 0. Clocks that follow NTP are closer to each other
   * than one round trip between busy processes can show.
   */
  best(): number | undefined {
    let best: Sample | undefined;
    for (const sample of this.#samples) {
      if (best === undefined || sample.roundTripMs <= best.roundTripMs) best = sample;
    }
    if (best === undefined) return undefined;
    return Math.abs(best.offsetMs) <= best.roundTripMs / 2 ? 0 : best.offsetMs;
  }
}

export interface MeasuredNode {
  readonly quarantined: boolean;
  readonly offsets: OffsetSamples;
}

/**
 * Estimates the wall clock of the servers: the local clock, corrected by the median offset to the
 * nodes that are not quarantined. Versions are made by this clock.
 */
export class ServerClock {
  offsetMs = 0;
  #aheadMs: number;

  constructor(private readonly clock: Clock) {
    this.#aheadMs = this.#wallAheadMs();
  }

  wallMs(): number {
    const localMs = this.clock.wallMs();
    return localMs + this.offsetMs + this.#setBackMs(localMs - this.clock.monotonicMs());
  }

  /**
   * Updates the offset from the healthy nodes that were measured. Keeps the old one if there are
   * none. A quarantined node reports itself that its clock is wrong.
   */
  update(nodes: readonly MeasuredNode[]): void {
    if (this.clock.isShared === true) return;
    const healthy = nodes.filter(({ quarantined }) => !quarantined);
    const offsets = healthy.flatMap((node) => node.offsets.best() ?? []);
    if (offsets.length > 0) this.offsetMs = medianOffset(offsets);
  }

  /**
   * Whether the local wall clock was set or the machine slept since the last call. The clocks of
   * the nodes must then be measured again.
   */
  jumped(): boolean {
    const aheadMs = this.#wallAheadMs();
    const jumped = Math.abs(aheadMs - this.#aheadMs) > JUMP_MS;
    this.offsetMs += this.#setBackMs(aheadMs);
    this.#aheadMs = aheadMs;
    return jumped;
  }

  /**
   * How far the local wall clock was set back since {@link jumped}. That is made up for at once. A
   * jump ahead may be a sleep, after which the clock is right, so only the nodes can judge it.
   */
  #setBackMs(aheadMs: number): number {
    const backMs = this.#aheadMs - aheadMs;
    return backMs > JUMP_MS && this.clock.isShared !== true ? backMs : 0;
  }

  #wallAheadMs(): number {
    return this.clock.wallMs() - this.clock.monotonicMs();
  }
}
