// Estimates the cluster's wall time on the client, from the clock readings that nodes report. The
// SDK timestamps its writes with this estimate, so they do not depend on the local clock being
// correct.

import { medianOffset } from '../../../core/clocks/clock-health.js';
import type { Clock } from '../../../io/ports/clock.js';

const MAX_SAMPLES = 8;

/**
 * If the wall clock moves by more than this relative to the monotonic clock, it has jumped, and
 * earlier samples are invalid.
 */
export const CLOCK_JUMP_THRESHOLD_MS = 50;

interface Sample {
  readonly offsetMs: number;
  readonly roundTripMs: number;
}

/** The latest measurements of the offset between one node's clock and the local clock. */
export class OffsetSamples {
  #samples: Sample[] = [];

  /**
   * Adds a sample. The server read `serverWallMs` at some point during the round trip that ended at
   * `localWallMs`. Assuming the midpoint minimizes the worst-case error.
   *
   * Older samples that differ from the new one by more than their combined error are dropped. This
   * handles a paused VM, in which both local clocks stop, so that no jump reveals the changed
   * offset.
   */
  add(serverWallMs: number, localWallMs: number, roundTripMs: number): void {
    const offsetMs = serverWallMs + roundTripMs / 2 - localWallMs;
    const agrees = (old: Sample) =>
      Math.abs(old.offsetMs - offsetMs) <=
      (old.roundTripMs + roundTripMs) / 2 + CLOCK_JUMP_THRESHOLD_MS;
    this.#samples = [...this.#samples.filter(agrees), { offsetMs, roundTripMs }].slice(
      -MAX_SAMPLES,
    );
  }

  clear(): void {
    this.#samples = [];
  }

  /**
   * Returns the offset from the sample with the shortest round trip, because the error is at most
   * half a round trip (Cristian 1989). Returns undefined if there are no samples.
   *
   * An offset within that error counts as 0, because clocks that follow NTP agree more closely than
   * a round trip between busy processes can measure.
   */
  bestOffsetMs(): number | undefined {
    let best: Sample | undefined;
    for (const sample of this.#samples) {
      if (best === undefined || sample.roundTripMs <= best.roundTripMs) best = sample;
    }
    if (best === undefined) return undefined;
    return Math.abs(best.offsetMs) <= best.roundTripMs / 2 ? 0 : best.offsetMs;
  }
}

export interface MeasuredNode {
  /** Whether the node reports that its own clock is wrong. */
  readonly quarantined: boolean;
  readonly clockOffsets: OffsetSamples;
}

/**
 * The servers' estimated wall clock: the local clock plus the median offset of the nodes that are
 * not quarantined. The offset stays 0 if the client and nodes share one clock (`isShared`), as in a
 * test store.
 */
export class ServerClock {
  offsetMs = 0;
  /**
   * Wall time minus monotonic time at the last `detectJump`. It changes when the wall clock jumps.
   */
  #lastWallLeadMs: number;

  constructor(private readonly clock: Clock) {
    this.#lastWallLeadMs = this.#readWallLeadMs();
  }

  wallMs(): number {
    const localMs = this.clock.wallMs();
    return localMs + this.offsetMs + this.#backwardJumpMs(localMs - this.clock.monotonicMs());
  }

  /**
   * Recomputes the offset from the nodes that have samples and are not quarantined. Keeps the old
   * offset if there are none.
   */
  update(nodes: readonly MeasuredNode[]): void {
    if (this.clock.isShared === true) return;
    const healthy = nodes.filter(({ quarantined }) => !quarantined);
    const offsets = healthy.flatMap((node) => node.clockOffsets.bestOffsetMs() ?? []);
    if (offsets.length > 0) this.offsetMs = medianOffset(offsets);
  }

  /**
   * Returns whether the local wall clock was set, or the machine slept, since the last call. If so,
   * the nodes' clocks must be measured again.
   */
  detectJump(): boolean {
    const wallLeadMs = this.#readWallLeadMs();
    const hasJumped = Math.abs(wallLeadMs - this.#lastWallLeadMs) > CLOCK_JUMP_THRESHOLD_MS;
    this.offsetMs += this.#backwardJumpMs(wallLeadMs);
    this.#lastWallLeadMs = wallLeadMs;
    return hasJumped;
  }

  /**
   * Returns how far the local wall clock was set back since the last {@link detectJump}. Callers
   * add this to the estimate, so that it does not go back too. A forward jump returns 0: it may be
   * a sleep, after which the local clock is correct, so only new samples can tell.
   */
  #backwardJumpMs(wallLeadMs: number): number {
    const backMs = this.#lastWallLeadMs - wallLeadMs;
    return backMs > CLOCK_JUMP_THRESHOLD_MS && this.clock.isShared !== true ? backMs : 0;
  }

  #readWallLeadMs(): number {
    return this.clock.wallMs() - this.clock.monotonicMs();
  }
}
