import type { Log } from '../io/ports/log.js';
import type { DiskMeter } from '../io/observations.js';
import type { DiskLoad, LoggedCommit } from '../wire/messages/reports.js';
import { Histogram } from './histogram.js';
import { Slowest } from './recent.js';
import type { OpenSpan } from './spans.js';
import type { Stopwatch } from './stopwatch.js';

const COMMITS_PER_MINUTE = 32;
const SLOW_SYNC_MS = 500;

/** Times the group commits and the reads of a replica. */
export class DiskLog implements DiskMeter {
  readonly slowest = new Slowest<LoggedCommit>(COMMITS_PER_MINUTE);
  readonly #wait = new Histogram();
  readonly #lookup = new Histogram();
  readonly #sync = new Histogram();
  readonly #reads = new Histogram();
  /** Since when work waits for the next commit. */
  #waitingMs: number | undefined;
  /** The commit that runs, or else the last one. */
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
    // If nothing new has come, these are writes for which the last group had no room.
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

  /** Adds the phases of its commit, if any, to a write or promise that is being answered. */
  explainWrite(span: OpenSpan): void {
    const { beganMs, lookedUpMs, endedMs, writes } = this.#commit;
    if (beganMs < span.beganMs || endedMs < beganMs) return;
    span.numbers['quorate.commit.writes'] = writes;
    span.phase('queue', span.beganMs, beganMs);
    span.phase('lookup', beganMs, lookedUpMs);
    span.phase('sync', lookedUpMs, endedMs);
  }

  /**
   * Notes where a read that is being answered came from. A read from memory ends before any disk
   * read that began after it, so the start times tell them apart.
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
