// A node's security audit log: who connected, who was refused or denied access, and what operators
// did. The events are written to the node's ordinary log.

import type { Principal } from '../core/access/caller.js';
import type { Log } from './ports/log.js';
import type { CancelTimer, Timers } from './ports/timers.js';

/** Repeats of an event within this window are counted, and logged as one line when it ends. */
const REPEAT_WINDOW_MS = 10_000;
/**
 * The maximum number of distinct events that are tracked. Further events are counted only by kind.
 */
const MAX_TRACKED_EVENTS = 2_048;
/** How many leading bytes of a key are logged. */
const MAX_KEY_BYTES = 128;
/** How many leading digits of a certificate's serial number are logged. */
const SERIAL_DIGITS = 8;

export interface AuditEvent {
  /**
   * The kind of event. `refused` rejects a caller, whereas `denied` rejects one of its calls.
   * `admin` is an operator's action, and `identity` concerns a key and certificate.
   */
  readonly audit: 'connected' | 'refused' | 'denied' | 'admin' | 'identity';
  /** What happened, and why. It must contain no key, no value and no PEM text. */
  readonly message: string;
  /** The caller's role and name, from its certificate. Undefined if it is unauthenticated. */
  readonly principal?: Principal | undefined;
  /** The remote `ADDRESS:PORT`. */
  readonly from?: string;
  /** The name of the call that the client made. */
  readonly call?: string;
  /** The key that the call tried to access. It is set only if the call was denied. */
  readonly key?: Uint8Array | undefined;
}

/** The repeats of one event in the current window. */
interface Repeats {
  times: number;
  /** The log line of the first repeat, or undefined if there has been no repeat. */
  line: { readonly fields: object; readonly message: string } | undefined;
  readonly cancel: CancelTimer;
}

/**
 * Writes audit events to the log. A client must not be able to fill the disk, so repeated events
 * are counted and summarized. Summing the `times` field of all lines gives the number of events.
 */
export class AuditLog {
  /** The events that occurred recently, by the id from `buildDedupId`. */
  readonly #repeatsById = new Map<string, Repeats>();
  #stopped = false;

  constructor(
    private readonly log: Log,
    private readonly timers: Timers,
  ) {}

  record(event: AuditEvent): void {
    const { audit, message } = event;
    // Operator and identity events are never merged, so that one cannot hide another.
    if (audit === 'admin' || audit === 'identity' || this.#stopped) {
      this.#write(toLogFields(event), /* times */ 1, message);
      return;
    }
    let id = buildDedupId(event);
    // Unauthenticated and refused clients may use only half of the table, so that a flood of them
    // cannot hide the events of authenticated clients.
    const capacity =
      event.principal === undefined || audit === 'refused'
        ? MAX_TRACKED_EVENTS / 2
        : MAX_TRACKED_EVENTS;
    // When the table is full, new events share one entry per kind.
    if (this.#repeatsById.size >= capacity && !this.#repeatsById.has(id)) id = audit;
    const repeats = this.#repeatsById.get(id);
    if (repeats === undefined) {
      this.#write(toLogFields(event), /* times */ 1, message);
      const cancel = this.timers.every(REPEAT_WINDOW_MS, () => this.#flush(id));
      this.#repeatsById.set(id, { times: 0, line: undefined, cancel });
      return;
    }
    repeats.times += 1;
    const isSharedEntry = id === audit;
    repeats.line ??= isSharedEntry
      ? { fields: { audit }, message: 'events from too many callers to list individually' }
      : { fields: toLogFields(event), message };
  }

  /** Logs the pending repeat counts. Later events are logged individually. */
  stop(): void {
    this.#stopped = true;
    for (const id of this.#repeatsById.keys()) this.#flush(id);
  }

  /**
   * Logs an event's repeats. Stops tracking the event if it had none, or if the log has stopped.
   */
  #flush(id: string): void {
    const repeats = this.#repeatsById.get(id) as Repeats;
    const { line, times } = repeats;
    if (line !== undefined) this.#write(line.fields, times, line.message);
    repeats.line = undefined;
    repeats.times = 0;
    if (line !== undefined && !this.#stopped) return;
    repeats.cancel();
    this.#repeatsById.delete(id);
  }

  #write(fields: object, times: number, message: string): void {
    // `always` writes whatever log level is configured, but not every logger has that method.
    if (this.log.always === undefined) this.log.info({ ...fields, times }, message);
    else this.log.always({ ...fields, times }, message);
  }
}

/**
 * Builds the id that repeats of an event share. It omits the key and the port, because a client
 * could choose new ones for each attempt.
 */
function buildDedupId({ audit, principal, call = '', from = '' }: AuditEvent): string {
  const address = audit === 'refused' ? from.replace(/:\d+$/, '') : '';
  return `${audit} ${principal?.role}/${principal?.name} ${call} ${address}`;
}

function toLogFields({ audit, principal, from, call, key }: AuditEvent): object {
  return {
    audit,
    who: principal && `${principal.role}/${principal.name}`,
    from,
    serial: principal?.serial.slice(0, SERIAL_DIGITS).toLowerCase(),
    call,
    key: key && Buffer.from(key.subarray(0, MAX_KEY_BYTES)).toString(),
  };
}
