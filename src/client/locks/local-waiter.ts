import type { Connection } from '../connection.js';
import { REFUSAL_MS, type Ticket } from '../../core/load/admission.js';

/** Timers cannot be set for ever. */
const LONGEST_PAUSE_MS = 3_600_000;

/** A caller that waits for a lease behind others of its connection. */
export class LocalWaiter implements Ticket {
  place: Ticket['place'] = 'outside';
  startedAtMs = 0;
  readonly deadlineMs: number;
  readonly bytes = 0;
  /** Set if it was refused. */
  backlogMs: number | undefined;
  #call: AbortController | undefined;

  constructor(
    nowMs: number,
    readonly wholeMs: number,
  ) {
    this.deadlineMs = nowMs + wholeMs;
  }

  start(): void {
    this.#call?.abort(this);
  }

  refuse(backlogMs: number): void {
    this.backlogMs = backlogMs;
    this.#call?.abort(this);
  }

  /** Resolves when it is started or refused, when its time is over, or when `leaving` fires. */
  async called(connection: Connection, leaving: AbortSignal): Promise<void> {
    if (this.place === 'outside') return connection.pause(REFUSAL_MS);
    this.#call = new AbortController();
    while (this.place === 'waiting' && !leaving.aborted) {
      const leftMs = this.deadlineMs - connection.nowMs();
      if (leftMs <= 0) return;
      await connection.pause(Math.min(leftMs, LONGEST_PAUSE_MS), leaving, this.#call.signal);
    }
  }
}
