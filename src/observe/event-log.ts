import type { Clock } from '../io/clock.js';
import type { Log, LogFields } from '../io/log.js';
import type { LoggedEvent } from '../io/observations.js';
import { Ring } from './recent.js';

const KEPT_LINES = 1_000;
const KEPT_CHARACTERS = 500;
const LINES_PER_WINDOW = 5;
const WINDOW_MS = 10_000;

/**
 * A log that remembers its last lines. Of one event about one peer it writes 5 lines in 10 s. The
 * next line says in `times` how many were left out. An error is left out only if it repeats the
 * one before it exactly. Debug and audit lines only pass through.
 */
export class EventLog implements Log {
  readonly #ring = new Ring<LoggedEvent>(KEPT_LINES);
  readonly #windows = new Map<string, { endsMs: number; lines: number; error: string }>();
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

  always(fields: LogFields, message: string): void {
    const named: LogFields = { event: 'audit', ...fields };
    if (this.output.always === undefined) this.output.info(named, message);
    else this.output.always(named, message);
  }

  /** The oldest first. */
  list(): LoggedEvent[] {
    return this.#ring.list();
  }

  #write(level: 'info' | 'warn' | 'error', fields: LogFields, message: string): void {
    const { event = '', peer = '', trace_id: traceId = '' } = fields;
    const error = level === 'error' ? [message, ...Object.values(fields)].map(String).join() : '';
    const times = event === '' ? 0 : this.#admit(`${event} ${peer}`, error);
    if (times === undefined) return;
    this.output[level](times > 0 ? { ...fields, times } : fields, message);
    this.#ring.add({
      sequence: ++this.#sequence,
      atMs: this.clock.wallMs(),
      level,
      event,
      message: message.slice(0, KEPT_CHARACTERS),
      traceId,
    });
  }

  /** How many lines were left out before this one; undefined if it is left out itself. */
  #admit(subject: string, error: string): number | undefined {
    const nowMs = this.clock.monotonicMs();
    const window = this.#windows.get(subject);
    if (window?.error === error && nowMs < window.endsMs) {
      return ++window.lines > LINES_PER_WINDOW ? undefined : 0;
    }
    this.#windows.set(subject, { endsMs: nowMs + WINDOW_MS, lines: 1, error });
    return Math.max((window?.lines ?? 0) - LINES_PER_WINDOW, 0);
  }
}
