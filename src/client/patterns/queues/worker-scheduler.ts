import { Permit, Window } from '../../../core/load/window.js';
import type { CancelTimer } from '../../../io/ports/timers.js';
import { type Connection, perConnection } from '../../connection/connection.js';

/** Limits concurrent scans to a number that fits in a replica's scan queue. */
const SCAN_WINDOW = { calls: 32, bytes: Infinity };
/** Timers do not notice a jump of the wall clock, so the scheduler reads that clock this often. */
const CLOCK_CHECK_MS = 100;
const NO_DEADLINE = Infinity;

interface Alarm {
  readonly atWallMs: number;
  readonly wake: () => void;
}

/**
 * Schedules the scans and wake-ups of all job queue workers of one connection, which may have
 * thousands.
 */
class WorkerScheduler {
  readonly #scans = new Window(SCAN_WINDOW);
  readonly #alarms = new Set<Alarm>();
  #cancelClockCheck: CancelTimer | undefined;

  constructor(private readonly connection: Connection) {}

  /**
   * Runs `scan` once a permit is available, unless `signal` fires first. Without this limit,
   * workers that start together would overload the replicas.
   */
  async runScan(scan: () => Promise<void>, signal: AbortSignal): Promise<void> {
    const { connection } = this;
    const permit = new Permit(connection.nowMs(), NO_DEADLINE);
    this.#scans.enter(permit, permit.arrivedMs);
    try {
      if (permit.state === 'waiting') await connection.waitForPermit(permit, NO_DEADLINE, signal);
      if (!signal.aborted) await scan();
    } finally {
      this.#scans.leave(permit, connection.nowMs());
    }
  }

  /**
   * Calls `wake` after `delayMs`, or earlier if the wall clock jumps past that time, as it does
   * after a system sleep. The caller must cancel the alarm, also after it has fired.
   */
  setAlarm(delayMs: number, wake: () => void): CancelTimer {
    const { connection } = this;
    const alarm = { atWallMs: connection.wallMs() + delayMs, wake };
    const cancelTimer = connection.timers.after(delayMs, wake);
    this.#alarms.add(alarm);
    this.#cancelClockCheck ??= connection.timers.every(CLOCK_CHECK_MS, () => this.#checkClock());
    return () => {
      cancelTimer();
      this.#alarms.delete(alarm);
    };
  }

  #checkClock(): void {
    const nowMs = this.connection.wallMs();
    for (const { atWallMs, wake } of this.#alarms) if (atWallMs <= nowMs) wake();
    if (this.#alarms.size > 0) return;
    this.#cancelClockCheck?.();
    this.#cancelClockCheck = undefined;
  }
}

export const getWorkerScheduler = perConnection((connection) => new WorkerScheduler(connection));
