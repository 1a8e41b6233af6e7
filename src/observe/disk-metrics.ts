import type { Log } from '../io/ports/log.js';
import type { DiskMeter } from '../io/observations.js';
import type { DiskLoad, LoggedCommit } from '../wire/messages/reports.js';
import { Histogram } from './histogram.js';
import { SlowestTracker } from './recent-items.js';
import type { OpenSpan } from './span-recorder.js';
import type { Stopwatch } from './stopwatch.js';

/** How many of each minute's slowest commits are retained. */
const SLOWEST_COMMITS_PER_MINUTE = 32;
const SLOW_SYNC_MS = 500;

/**
 * Times a replica's disk reads and group commits, for metrics, traces and the slow request report.
 * A group commit stores a batch of writes, in three phases: waiting in the queue, looking up the
 * existing records, and writing with one disk sync. All times are monotonic clock readings.
 */
export class DiskMetrics implements DiskMeter {
  readonly slowest = new SlowestTracker<LoggedCommit>(SLOWEST_COMMITS_PER_MINUTE);
  // The durations of the three phases of a commit, and of reads.
  readonly #wait = new Histogram();
  readonly #lookup = new Histogram();
  readonly #sync = new Histogram();
  readonly #reads = new Histogram();
  /** When work was first queued for the next commit, or undefined if none has been. */
  #queuedSinceMs: number | undefined;
  /**
   * The times of the running commit, or else of the last one. While a commit runs, `endedMs` is
   * still that of the previous commit, so `endedMs < startedAtMs` means that one is running.
   */
  readonly #commit = { queuedMs: 0, startedAtMs: 0, lookedUpMs: 0, endedMs: 0, writes: 0 };
  /** The start time of the most recently finished read. */
  #lastReadStartMs = 0;

  constructor(
    private readonly stopwatch: Stopwatch,
    private readonly log: Log,
  ) {}

  onWorkQueued(): void {
    this.#queuedSinceMs ??= this.stopwatch.nowMs();
  }

  onCommitStarted(writes: number): void {
    const commit = this.#commit;
    commit.startedAtMs = this.stopwatch.nowMs();
    // If no new work was queued, these writes did not fit into the previous commit, so they keep
    // its queue time.
    commit.queuedMs = this.#queuedSinceMs ?? commit.queuedMs;
    commit.writes = writes;
    this.#queuedSinceMs = undefined;
  }

  onLookupDone(): void {
    this.#commit.lookedUpMs = this.stopwatch.nowMs();
  }

  onCommitEnded(hasSynced: boolean): void {
    this.#commit.endedMs = this.stopwatch.nowMs();
    if (!hasSynced) return;
    const { queuedMs, startedAtMs, lookedUpMs, endedMs, writes } = this.#commit;
    const lookupMs = lookedUpMs - startedAtMs;
    const syncMs = endedMs - lookedUpMs;
    const tookMs = endedMs - queuedMs;
    this.#wait.observe(startedAtMs - queuedMs);
    this.#lookup.observe(lookupMs);
    this.#sync.observe(syncMs);
    if (tookMs > this.slowest.thresholdMs) {
      this.slowest.add({
        atMs: this.stopwatch.toWallMs(queuedMs),
        tookMs,
        lookupMs,
        syncMs,
        writes,
      });
    }
    if (syncMs < SLOW_SYNC_MS) return;
    const ms = Math.round(syncMs);
    this.log.warn({ event: 'disk.slow', ms, writes }, `a disk sync took ${ms} ms`);
  }

  timeRead<T>(reading: Promise<T>): Promise<T> {
    const startedAtMs = this.stopwatch.nowMs();
    const record = (): void => {
      this.#lastReadStartMs = startedAtMs;
      this.#reads.observe(this.stopwatch.nowMs() - startedAtMs);
    };
    reading.then(record, record);
    return reading;
  }

  /**
   * Adds the phases of the last commit to the span of a write or Paxos prepare that is finishing.
   * Does nothing unless that commit both started and ended during the span.
   */
  annotateWriteSpan(span: OpenSpan): void {
    const { startedAtMs, lookedUpMs, endedMs, writes } = this.#commit;
    if (startedAtMs < span.startedAtMs || endedMs < startedAtMs) return;
    span.numbers['quorate.commit.writes'] = writes;
    span.recordPhase('queue', span.startedAtMs, startedAtMs);
    span.recordPhase('lookup', startedAtMs, lookedUpMs);
    span.recordPhase('sync', lookedUpMs, endedMs);
  }

  /**
   * Marks the span of a finishing read as served from disk or from memory. It counts as a disk read
   * if the disk read that finished last started during the span. A read from memory is never
   * mistaken for one, because it ends before any disk read that started after it.
   */
  annotateReadSpan(span: OpenSpan): void {
    span.texts['quorate.read.from'] = this.#lastReadStartMs >= span.startedAtMs ? 'disk' : 'memory';
  }

  report(): DiskLoad {
    const { startedAtMs, endedMs } = this.#commit;
    return {
      wait: this.#wait.report(),
      lookup: this.#lookup.report(),
      sync: this.#sync.report(),
      reads: this.#reads.report(),
      committingMs: endedMs < startedAtMs ? this.stopwatch.nowMs() - startedAtMs : 0,
    };
  }
}
