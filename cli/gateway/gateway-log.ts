// The gateway's log: JSON lines on stderr. It never has a URL or an Authorization header.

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
   * Combines the events that have the same name, identity and code. No client can choose
   * those, so none can flood the log. The sum of the field `times` is the number of events.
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
