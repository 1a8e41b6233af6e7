import { KvError } from '../../core/errors.js';
import { REPLICA_DRIFT_FACTOR } from '../../core/limits.js';
import { driftMs, maxVersionAt, type HybridClock } from '../../core/clocks/hlc.js';
import { readU32, type Version } from '../../core/records/version.js';
import type { GroupCommit } from './group-commit.js';
import { CLOCK_BOUND_KEY, sealNumber } from '../store/meta.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';

export interface ClockBoundOptions extends Pick<SystemPorts, 'clock' | 'random'> {
  readonly hlc: HybridClock;
  readonly commit: GroupCommit;
  /** How far the wall clocks of two nodes may differ. */
  readonly maxDriftMs: number;
}

/**
 * Issues versions from the node's hybrid logical clock (HLC), and keeps them increasing across
 * restarts.
 *
 * After a restart, the wall clock may be behind the versions that the node has issued. The node
 * therefore stores a limit on disk, and issues no version beyond it. After a restart, the HLC
 * starts at that limit. The limit is raised ahead of time, usually in a batch with other writes. A
 * node that issues no versions never writes it.
 *
 * A new limit is the wall clock plus `maxDriftMs`, or the time of the next version if that is
 * later. It is not counted from the old limit, so repeated crashes do not push versions ever
 * further ahead, and replicas keep accepting them. On a slow disk, twice the duration of the last
 * sync is used if that exceeds `maxDriftMs`. Otherwise the limit would already be reached by the
 * time it is stored.
 *
 * If the wall clock is set far back, the HLC ends up so far ahead that every replica would reject
 * its versions. The HLC is then reset to near the wall clock. It also gets a new writer id, so that
 * no version is issued twice.
 */
export class ClockBound {
  #raiseInFlight: Promise<void> | undefined;
  /** How long it took to write the last limit. */
  #lastRaiseDurationMs = 0;

  constructor(private readonly options: ClockBoundOptions) {}

  /**
   * Issues a new version. Waits for a sync only if the limit has been reached. If the new limit
   * cannot be stored, rejects with a KvError whose outcome is 'none' (the request had no effect).
   */
  async stamp(): Promise<Version> {
    const { hlc, maxDriftMs } = this.options;
    for (;;) {
      this.#resetIfTooFarAhead();
      // The HLC returns undefined if the version would exceed the limit.
      const version = hlc.stamp();
      if (version !== undefined) {
        // Raise the limit early, when less than half of `maxDriftMs` is left. A failure is ignored:
        // a later call that reaches the limit retries and reports it.
        if (hlc.needsRaise(maxDriftMs / 2) && this.#raiseInFlight === undefined)
          this.#raiseLimit().catch(() => {});
        return version;
      }
      await this.#raiseLimit();
    }
  }

  /**
   * Returns the highest wall time issued or observed, after resetting the HLC if it is too far
   * ahead.
   */
  latestMs(): number {
    this.#resetIfTooFarAhead();
    return this.options.hlc.latest.wallMs;
  }

  /** Raises the limit. Concurrent callers share one write. */
  #raiseLimit(): Promise<void> {
    this.#raiseInFlight ??= this.#writeNewLimit().finally(() => {
      this.#raiseInFlight = undefined;
    });
    return this.#raiseInFlight;
  }

  async #writeNewLimit(): Promise<void> {
    const { hlc, clock, commit, maxDriftMs } = this.options;
    const limitMs = hlc.nextLimitMs(Math.max(maxDriftMs, 2 * this.#lastRaiseDurationMs));
    const startedAtMs = clock.monotonicMs();
    const { writer } = hlc;
    try {
      await commit.putMeta(CLOCK_BOUND_KEY, sealNumber(CLOCK_BOUND_KEY, limitMs));
    } catch (error) {
      if (!(error instanceof KvError)) throw error;
      // The limit may be on disk or not, but no version was issued.
      throw new KvError(error.code, `no timestamp can be issued: ${error.message}`, {
        cause: error,
      });
    }
    this.#lastRaiseDurationMs = Math.ceil(clock.monotonicMs() - startedAtMs);
    // A different writer id means that the HLC was reset meanwhile, so this limit no longer
    // applies.
    if (writer === hlc.writer) hlc.raiseLimit(limitMs);
  }

  /**
   * Resets the HLC if it is further ahead of the wall clock than replicas accept. It resumes
   * `maxDriftMs` ahead, because it may have observed other nodes' versions up to that time, and new
   * versions must be above those.
   */
  #resetIfTooFarAhead(): void {
    const { hlc, clock, random, maxDriftMs } = this.options;
    const aheadMs = driftMs(hlc.latest, clock.wallMs());
    if (aheadMs <= REPLICA_DRIFT_FACTOR * maxDriftMs) return;
    // This is the last version of the millisecond before, so the next version is `maxDriftMs`
    // ahead.
    const resumeAfter = maxVersionAt(Math.floor(clock.wallMs()) + maxDriftMs - 1);
    // The new writer id has 64 random bits, in two halves.
    const writer = random.bytes(8);
    hlc.restartAt(resumeAfter, { hi: readU32(writer, 0), lo: readU32(writer, 4) });
  }
}
