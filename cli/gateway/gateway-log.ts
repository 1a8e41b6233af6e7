// The gateway's log: JSON lines on stderr. No line may contain a request's URL or its Authorization
// header.

import type { EventName } from '../../src/io/event-names.js';
import type { Log } from '../../src/io/ports/log.js';
import type { CancelTimer, Timers } from '../../src/io/ports/timers.js';

/** Repeats of an event within this window are counted, and logged as one line when it ends. */
const REPEAT_WINDOW_MS = 10_000;

type Level = 'info' | 'warn' | 'error';

interface Fields {
  readonly identity?: string | undefined;
  readonly code?: string | undefined;
  readonly [name: string]: unknown;
}

interface Repeats {
  times: number;
  /** Writes the line of the latest repeat. */
  write: (times: number) => void;
  readonly cancel: CancelTimer;
}

export class GatewayLog {
  readonly #repeats = new Map<string, Repeats>();

  constructor(
    private readonly log: Log,
    private readonly timers: Timers,
  ) {}

  write(level: Level, event: EventName, message: string, fields: Fields = {}): void {
    this.log[level]({ event, ...fields }, message);
  }

  /**
   * Logs an event at once, and then combines its repeats into one line per window. A repeat has the
   * same event name, identity and code. Clients cannot invent values for these, so they cannot
   * flood the log. Each line's field `times` is the number of events that it stands for.
   */
  writeCombined(level: Level, event: EventName, message: string, fields: Fields): void {
    const id = `${event} ${fields.identity} ${fields.code}`;
    const write = (times: number) => this.write(level, event, message, { ...fields, times });
    const repeats = this.#repeats.get(id);
    if (repeats !== undefined) {
      repeats.times++;
      repeats.write = write;
      return;
    }
    write(1);
    const cancel = this.timers.every(REPEAT_WINDOW_MS, () => this.#endWindow(id));
    this.#repeats.set(id, { times: 0, write, cancel });
  }

  /** Writes the pending counts, and stops the timers. */
  flush(): void {
    for (const { times, write, cancel } of this.#repeats.values()) {
      if (times > 0) write(times);
      cancel();
    }
    this.#repeats.clear();
  }

  #endWindow(id: string): void {
    const repeats = this.#repeats.get(id) as Repeats;
    if (repeats.times === 0) {
      repeats.cancel();
      this.#repeats.delete(id);
    } else repeats.write(repeats.times);
    repeats.times = 0;
  }
}
