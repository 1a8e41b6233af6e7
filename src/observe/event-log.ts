// Wraps a node's logger to rate-limit repeated lines, and to retain the most recent lines, which
// operators can fetch with the Events RPC.

import type { Clock } from '../io/ports/clock.js';
import type { Log, LogFields } from '../io/ports/log.js';
import type { LoggedEvent } from '../wire/messages/reports.js';
import { RingBuffer } from './recent-items.js';

export const MAX_RETAINED_LOG_LINES = 1_000;
const MAX_MESSAGE_LENGTH = 500;
const MAX_REPEATS_PER_WINDOW = 5;
const MAX_LINES_PER_WINDOW = 50;
const WINDOW_MS = 10_000;

/** The rate limit state for one combination of event and peer. */
interface RateWindow {
  /** When the window ends, on the monotonic clock. */
  endsMs: number;
  /** How many lines were written in this window. */
  written: number;
  /** How many lines were suppressed since the last one that was written. */
  suppressed: number;
  /** The text of the last line if it was an error, and otherwise ''. */
  errorText: string;
  /**
   * How many consecutive lines have had the same `errorText`. Lines that are not errors all have
   * the text '', so they count as repeats of each other.
   */
  repeats: number;
}

/**
 * A log that limits the lines for each event and peer. In a window of 10 seconds, it writes:
 *
 * - at most 5 info or warning lines in a row, whatever their text;
 * - at most 5 identical errors in a row;
 * - at most 50 lines in total.
 *
 * The next line that it writes reports in `times` how many were suppressed. Debug and audit lines
 * pass through, and are neither limited nor retained.
 */
export class EventLog implements Log {
  readonly #ring = new RingBuffer<LoggedEvent>(MAX_RETAINED_LOG_LINES);
  readonly #windows = new Map<string, RateWindow>();
  #sequence = 0;

  constructor(
    private readonly output: Log,
    private readonly clock: Clock,
  ) {}

  debug(fields: object, message: string): void {
    this.output.debug(fields, message);
  }

  info(fields: LogFields, message: string): void {
    this.#write('info', fields, message);
  }

  warn(fields: LogFields, message: string): void {
    this.#write('warn', fields, message);
  }

  error(fields: LogFields, message: string): void {
    this.#write('error', fields, message);
  }

  /** Writes an audit line. An output without `always` gets the line at the info level. */
  always(fields: LogFields, message: string): void {
    const auditFields: LogFields = { event: 'audit', ...fields };
    if (this.output.always === undefined) this.output.info(auditFields, message);
    else this.output.always(auditFields, message);
  }

  /** Returns the retained lines, oldest first. */
  list(): LoggedEvent[] {
    return this.#ring.list();
  }

  #write(level: 'info' | 'warn' | 'error', fields: LogFields, message: string): void {
    const { event = '', peer = '', trace_id: traceId = '' } = fields;
    const errorText =
      level === 'error' ? [message, ...Object.values(fields)].map(String).join() : '';
    // Never suppress a line without an event name, or a `*.given-up` line. The latter reports a
    // lost write, and is the only record of which key was affected.
    const isExempt = event === '' || event === 'record.given-up' || event === 'stage.given-up';
    const suppressedBefore = isExempt ? 0 : this.#admit(`${event} ${peer}`, errorText);
    if (suppressedBefore === undefined) return;
    this.output[level](
      suppressedBefore > 0 ? { ...fields, times: suppressedBefore } : fields,
      message,
    );
    this.#ring.add({
      sequence: ++this.#sequence,
      atMs: this.clock.wallMs(),
      level,
      event,
      message: message.slice(0, MAX_MESSAGE_LENGTH),
      traceId,
    });
  }

  /**
   * Applies the rate limit. Returns undefined to suppress this line, and otherwise how many lines
   * were suppressed before it.
   */
  #admit(subject: string, errorText: string): number | undefined {
    const nowMs = this.clock.monotonicMs();
    let window = this.#windows.get(subject);
    const suppressed = window?.suppressed ?? 0;
    if (window === undefined || nowMs >= window.endsMs) {
      window = { endsMs: nowMs + WINDOW_MS, written: 0, suppressed, errorText, repeats: 0 };
      this.#windows.set(subject, window);
    }
    window.repeats = window.errorText === errorText ? window.repeats + 1 : 1;
    window.errorText = errorText;
    if (window.repeats > MAX_REPEATS_PER_WINDOW || window.written === MAX_LINES_PER_WINDOW) {
      window.suppressed++;
      return undefined;
    }
    window.written++;
    window.suppressed = 0;
    return suppressed;
  }
}
