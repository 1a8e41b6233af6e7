import { KvError } from '../../core/errors.js';
import { REPLICA_DRIFT_FACTOR } from '../../core/limits.js';
import { driftMs, maxVersionAt, type HybridClock } from '../../core/clocks/hlc.js';
import { readU32, type Version } from '../../core/records/version.js';
import type { GroupCommit } from '../commit/group-commit.js';
import { CLOCK_BOUND_KEY, sealNumber } from './meta.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';

export interface ClockBoundOptions extends Pick<SystemPorts, 'clock' | 'random'> {
  readonly hlc: HybridClock;
  readonly commit: GroupCommit;
  readonly maxDriftMs: number;
}

/**
 * Issues versions from the node's hybrid logical clock, and keeps them increasing across restarts.
 *
 * After a restart, the wall clock may be behind the versions that the node has issued. The node
 * therefore stores a limit on disk, and issues no version beyond it. After a restart, the clock
 * starts at that limit. The limit is raised ahead of time through the group commit, usually in a
 * batch with other writes. A node that issues no versions never writes it.
 *
 * The limit is `maxDriftMs` ahead of the wall clock, or at the next version if that is later. After
 * any number of crashes, versions are thus ahead of the wall clock by only about that much, and
 * every healthy replica accepts them. The limit is set further ahead only if a sync takes longer
 * than that, because versions would otherwise always catch up with it.
 *
 * If the wall clock is set back by more, the clock or its limit is so far ahead that every replica
 * would reject new versions. The clock then restarts near the wall clock with a new writer id, so
 * that no version is issued twice.
 */
export class ClockBound {
  #raiseInFlight: Promise<void> | undefined;
  /** How long it took to write the last limit. */
  #raiseTookMs = 0;

  constructor(private readonly options: ClockBoundOptions) {}

  /**
   * Issues a new version. Waits for a sync only if the limit has been reached. Rejects with a
   * KvError whose outcome is 'none'.
   */
  async stamp(): Promise<Version> {
    const { hlc, maxDriftMs } = this.options;
    for (;;) {
      this.#startOverIfAhead();
      const version = hlc.stamp();
      if (version !== undefined) {
        // Raise the limit early. A failure is ignored: a later call that reaches the limit retries
        // and reports it.
        if (hlc.needsRaise(maxDriftMs / 2) && this.#raiseInFlight === undefined)
          this.#raiseLimit().catch(() => {});
        return version;
      }
      await this.#raiseLimit();
    }
  }

  /**
   * Returns the highest wall time issued or observed, after restarting the clock if it is too far
   * ahead.
   */
  latestMs(): number {
    this.#startOverIfAhead();
    return this.options.hlc.latest.wallMs;
  }

  /** Raises the limit. Concurrent callers share one write. */
  #raiseLimit(): Promise<void> {
    this.#raiseInFlight ??= this.#raiseOnce().finally(() => {
      this.#raiseInFlight = undefined;
    });
    return this.#raiseInFlight;
  }

  async #raiseOnce(): Promise<void> {
    const { hlc, clock, commit, maxDriftMs } = this.options;
    const limitMs = hlc.nextLimitMs(Math.max(maxDriftMs, 2 * this.#raiseTookMs));
    const startedAtMs = clock.monotonicMs();
    const { writer } = hlc;
    try {
      await commit.putMeta(CLOCK_BOUND_KEY, sealNumber(CLOCK_BOUND_KEY, limitMs));
    } catch (error) {
      if (!(error instanceof KvError)) throw error;
      // The limit may be on disk or not, but no version was issued.
      throw new KvError(error.code, `no stamp can be issued: ${error.message}`, { cause: error });
    }
    this.#raiseTookMs = Math.ceil(clock.monotonicMs() - startedAtMs);
    // If the clock has restarted in the meantime, it has a limit of its own.
    if (writer === hlc.writer) hlc.raiseLimit(limitMs);
  }

  /**
   * Restarts the clock if it is too far ahead of the wall clock. It restarts `maxDriftMs` ahead,
   * because it may have observed other nodes' versions up to that time, and new versions must be
   * above those.
   */
  #startOverIfAhead(): void {
    const { hlc, clock, random, maxDriftMs } = this.options;
    const aheadMs = driftMs(hlc.latest, clock.wallMs());
    if (aheadMs <= REPLICA_DRIFT_FACTOR * maxDriftMs) return;
    const after = maxVersionAt(Math.floor(clock.wallMs()) + maxDriftMs - 1);
    const writer = random.bytes(8);
    hlc.restartAt(after, { hi: readU32(writer, 0), lo: readU32(writer, 4) });
  }
}
