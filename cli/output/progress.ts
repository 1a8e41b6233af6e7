// Reports the progress of long-running kvctl commands, such as imports and backups, with a rate and
// an estimate of the remaining time.

import { formatCount, formatDuration } from './format.js';
import { note } from './output.js';

export interface ProgressOptions {
  /** The past-tense verb that begins the progress line, such as `imported`. */
  readonly verb: string;
  /** The plural noun for what is counted, such as records, keys or operations. */
  readonly items: string;
  /**
   * The total amount of work, in any unit, such as bytes. It is read again for each line, so it may
   * change. If it is undefined, neither a bar nor the remaining time is shown.
   */
  readonly total?: number | undefined;
  /**
   * For a resumed command: the work, in the unit of `total`, that earlier runs completed. It does
   * not count toward the rate.
   */
  readonly startDone?: number;
  /** The number of items that earlier runs completed. */
  readonly startItems?: number;
}

const BAR_INTERVAL_MS = 200;
const BAR_LENGTH = 24;
/** A carriage return, and the ANSI sequence that erases the line. */
const CLEAR_LINE = '\r\u001b[2K';
/** Width of a terminal that does not report one. */
const DEFAULT_COLUMNS = 80;
const LINE_INTERVAL_MS = 5_000;

/** Tracks completed work and formats the progress line. It does no I/O. */
export class RateMeter {
  #workDone: number;
  #itemCount: number;

  constructor(
    public options: ProgressOptions,
    private startedMs: number,
  ) {
    this.#workDone = options.startDone ?? 0;
    this.#itemCount = options.startItems ?? 0;
  }

  /**
   * Sets the cumulative progress. `done` is in the unit of `total`, and `items` is the count to
   * display.
   */
  update(done: number, items = done): void {
    this.#workDone = done;
    this.#itemCount = items;
  }

  /** Counts another kind of work from zero, unless `verb` is already the current one. */
  switchTo(verb: string, nowMs: number): void {
    if (verb === this.options.verb) return;
    this.options = { verb, items: this.options.items };
    this.startedMs = nowMs;
    this.update(0);
  }

  /** Formats a line such as `imported 1,200 records (40 %), 600/s, 3 s left`. */
  formatLine(nowMs: number): string {
    const { verb, items, total, startDone = 0, startItems = 0 } = this.options;
    const seconds = Math.max(nowMs - this.startedMs, 1) / 1_000;
    const itemsPerSecond = (this.#itemCount - startItems) / seconds;
    const workPerSecond = (this.#workDone - startDone) / seconds;
    const timeLeft =
      total === undefined || workPerSecond <= 0
        ? ''
        : `, ${formatDuration(Math.ceil(Math.max(total - this.#workDone, 0) / workPerSecond) * 1_000)} left`;
    const percentText = total === undefined || total === 0 ? '' : ` (${this.percent()} %)`;
    return `${verb} ${formatCount(this.#itemCount)} ${items}${percentText}, ${formatCount(itemsPerSecond)}/s${timeLeft}`;
  }

  percent(): number {
    const { total = 0 } = this.options;
    return total === 0 ? 100 : Math.floor(Math.min(this.#workDone / total, 1) * 100);
  }
}

/** Shows progress on stderr: as a bar on a terminal, and otherwise as a line every few seconds. */
export class Progress extends RateMeter {
  readonly #isBar = process.stderr.isTTY;
  readonly #timer = setInterval(
    () => this.#show(),
    this.#isBar ? BAR_INTERVAL_MS : LINE_INTERVAL_MS,
  ).unref();
  #isShown = false;

  constructor(options: ProgressOptions) {
    super(options, performance.now());
    if (this.#isBar) this.#show();
  }

  /** Prints a line without breaking the bar. */
  note(line: string): void {
    this.clear();
    note(line);
    if (this.#isBar) this.#show();
  }

  /** Removes the bar until its next update, to make room for other output. */
  clear(): void {
    if (this.#isShown) process.stderr.write(CLEAR_LINE);
    this.#isShown = false;
  }

  stop(): void {
    clearInterval(this.#timer);
    this.clear();
  }

  [Symbol.dispose](): void {
    this.stop();
  }

  #show(): void {
    const line = this.formatLine(performance.now());
    if (!this.#isBar) return note(line);
    const filled = '█'.repeat(Math.round((this.percent() / 100) * BAR_LENGTH));
    const bar = this.options.total === undefined ? '' : `${filled.padEnd(BAR_LENGTH, '░')} `;
    const width = (process.stderr.columns || DEFAULT_COLUMNS) - 1;
    // The line must not wrap, because only its last part could then be cleared.
    process.stderr.write(CLEAR_LINE + (bar + line).slice(0, width));
    this.#isShown = true;
  }
}
