import type { Log } from '../io/ports/log.js';
import type { DiskMeter } from '../io/observations.js';
import type { DiskLoad, LoggedCommit } from '../wire/messages/reports.js';
import { Histogram } from './histogram.js';
import { Slowest } from './recent.js';
import type { OpenSpan } from './spans.js';
import type { Stopwatch } from './stopwatch.js';

/** How many of each minute's slowest commits are retained. */
const COMMITS_PER_MINUTE = 32;
const SLOW_SYNC_MS = 500;

/**
 * Times a replica's disk reads and group commits, for metrics, traces and the slow request report.
 * A group commit stores a batch of writes, in three phases: waiting in the queue, looking up the
 * existing records, and writing with one disk sync. All times are monotonic clock readings.
 */
export class DiskLog implements DiskMeter {
  readonly slowest = new Slowest<LoggedCommit>(COMMITS_PER_MINUTE);
  readonly #wait = new Histogram();
  readonly #lookup = new Histogram();
  readonly #sync = new Histogram();
  readonly #reads = new Histogram();
  /** When work was first queued for the next commit, or undefined if none has been. */
  #waitingMs: number | undefined;
  /**
   * The running commit, or else the last one. While a commit runs, `endedMs` is below
   * `startedAtMs`.
   */
  readonly #commit = { queuedMs: 0, beganMs: 0, lookedUpMs: 0, endedMs: 0, writes: 0 };
  /** The start time of the most recently finished read. */
  #readBeganMs = 0;

  constructor(
    private readonly stopwatch: Stopwatch,
    private readonly log: Log,
  ) {}

  queued(): void {
    this.#waitingMs ??= this.stopwatch.nowMs();
  }

  began(writes: number): void {
    const commit = this.#commit;
    commit.beganMs = this.stopwatch.nowMs();
    // If no new work was queued, these writes did not fit into the previous commit, so they keep
    // its queue time.
    commit.queuedMs = this.#waitingMs ?? commit.queuedMs;
    commit.writes = writes;
    this.#waitingMs = undefined;
  }

  lookedUp(): void {
    this.#commit.lookedUpMs = this.stopwatch.nowMs();
  }

  ended(hasSynced: boolean): void {
    this.#commit.endedMs = this.stopwatch.nowMs();
    if (!hasSynced) return;
    const { queuedMs, beganMs, lookedUpMs, endedMs, writes } = this.#commit;
    const lookupMs = lookedUpMs - beganMs;
    const syncMs = endedMs - lookedUpMs;
    const tookMs = endedMs - queuedMs;
    this.#wait.observe(beganMs - queuedMs);
    this.#lookup.observe(lookupMs);
    this.#sync.observe(syncMs);
    if (tookMs > this.slowest.barMs) {
      this.slowest.add({ atMs: this.stopwatch.wallOf(queuedMs), tookMs, lookupMs, syncMs, writes });
    }
    if (syncMs < SLOW_SYNC_MS) return;
    const ms = Math.round(syncMs);
    this.log.warn({ event: 'disk.slow', ms, writes }, `a sync of the disk took ${ms} ms`);
  }

  read<T>(reading: Promise<T>): Promise<T> {
    const beganMs = this.stopwatch.nowMs();
    const record = (): void => {
      this.#readBeganMs = beganMs;
      this.#reads.observe(this.stopwatch.nowMs() - beganMs);
    };
    reading.then(record, record);
    return reading;
  }

  /**
   * Adds the phases of the last commit to the span of a write or Paxos prepare that is finishing.
   * Does nothing unless that commit both started and ended during the span.
   */
  explainWrite(span: OpenSpan): void {
    const { beganMs, lookedUpMs, endedMs, writes } = this.#commit;
    if (beganMs < span.beganMs || endedMs < beganMs) return;
    span.numbers['quorate.commit.writes'] = writes;
    span.phase('queue', span.beganMs, beganMs);
    span.phase('lookup', beganMs, lookedUpMs);
    span.phase('sync', lookedUpMs, endedMs);
  }

  /**
   * Marks the span of a finishing read as served from disk or from memory. A read from memory ends
   * before any disk read that started after it, so the start times distinguish the two.
   */
  explainRead(span: OpenSpan): void {
    span.texts['quorate.read.from'] = this.#readBeganMs >= span.beganMs ? 'disk' : 'memory';
  }

  report(): DiskLoad {
    const { beganMs, endedMs } = this.#commit;
    return {
      wait: this.#wait.report(),
      lookup: this.#lookup.report(),
      sync: this.#sync.report(),
      reads: this.#reads.report(),
      committingMs: endedMs < beganMs ? this.stopwatch.nowMs() - beganMs : 0,
    };
  }
}
