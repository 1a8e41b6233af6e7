import type { ErrorCode } from '../../core/errors.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import { CallsById } from './calls-by-id.js';
import type { OutgoingCall } from './outgoing-call.js';
import { type SystemPorts } from '../../io/ports/system-ports.js';

/**
 * The most calls and bytes that one channel may have in flight. Further calls fail without being
 * sent.
 */
export interface ChannelBounds {
  readonly calls: number;
  readonly bytes: number;
}

export const DEFAULT_CHANNEL_BOUNDS: ChannelBounds = { calls: 16_384, bytes: 64 * 1024 * 1024 };

/**
 * The minimum interval between deadline checks, so a call may fail this long after its deadline.
 */
const MIN_DEADLINE_CHECK_INTERVAL_MS = 10;
/**
 * Call ids run from 1 to this value and then wrap around. Id 0 marks a call that is not in flight.
 */
const MAX_ID = 0xffff_ffff;

export interface CallTableOptions extends Pick<SystemPorts, 'clock' | 'timers'> {
  /** The server's `host:port`, for error messages. */
  readonly endpoint: string;
  readonly bounds: ChannelBounds;
}

/**
 * Tracks a client's calls in flight on one channel, the gRPC stream that multiplexes them. It
 * assigns their ids, enforces the channel's limits, times them out and delivers their failures.
 * Each `ChannelClient` has one.
 */
export class CallTable {
  readonly #calls = new CallsById<OutgoingCall>();
  #inFlightBytes = 0;
  #lastId = 0;
  /**
   * No call has an earlier deadline than this. The next deadline check is scheduled for this time.
   */
  #earliestDeadlineMs = Infinity;
  #cancelDeadlineCheck: CancelTimer | undefined;
  /** Failures to deliver in the next event loop turn. */
  readonly #pendingFailures: (() => void)[] = [];
  #onIdle: (() => void) | undefined;

  constructor(private readonly options: CallTableOptions) {}

  get size(): number {
    return this.#calls.size;
  }

  /**
   * Adds the call and assigns its id. If a limit is reached, returns false and fails the call
   * asynchronously.
   */
  admit(call: OutgoingCall): boolean {
    const { bounds, endpoint } = this.options;
    const { size } = this.#calls;
    // A call larger than the limit must pass when it is alone, or it could never be sent.
    const bytesExceeded = size > 0 && this.#inFlightBytes + call.frameBytes > bounds.bytes;
    if (size >= bounds.calls || bytesExceeded) {
      const inFlight = `${size} calls and ${this.#inFlightBytes} bytes are in flight to ${endpoint}`;
      const message = `${inFlight}; the limits are ${bounds.calls} and ${bounds.bytes}`;
      this.failLater(call, 'OVERLOADED', message);
      return false;
    }
    // Take the next id, skipping any that are still in use after a wraparound.
    let id = this.#lastId;
    do id = id === MAX_ID ? 1 : id + 1;
    while (this.#calls.has(id));
    this.#lastId = id;
    call.id = id;
    this.#calls.add(call);
    this.#inFlightBytes += call.frameBytes;
    if (call.deadlineMs < this.#earliestDeadlineMs) this.#scheduleDeadlineCheck(call.deadlineMs);
    return true;
  }

  get(id: number): OutgoingCall | undefined {
    return this.#calls.get(id);
  }

  /** Returns a call that satisfies `matches`. This is slow, because it scans all calls. */
  find(matches: (call: OutgoingCall) => boolean): OutgoingCall | undefined {
    return this.#calls.list().find(matches);
  }

  /** Removes a call without notifying it. The caller then delivers its response or failure. */
  remove(call: OutgoingCall): void {
    this.#calls.delete(call.id);
    this.#inFlightBytes -= call.frameBytes;
    call.id = 0;
    if (this.#calls.size === 0) this.#onIdle?.();
  }

  /** Removes the call and fails it. */
  fail(call: OutgoingCall, code: ErrorCode, message: string): void {
    this.remove(call);
    this.failLater(call, code, message);
  }

  failAll(code: ErrorCode, message: string): void {
    for (const call of this.#calls.list()) this.fail(call, code, message);
    this.#scheduleDeadlineCheck(Infinity);
  }

  /**
   * Fails a call that is not in the table. The failure is delivered in a later event loop turn,
   * because no call may fail before `ChannelClient.send` returns.
   */
  failLater(call: OutgoingCall, code: ErrorCode, message: string): void {
    // `written` is true if the call was written to the stream, so the server may have received it.
    const { written } = call;
    this.#pendingFailures.push(() => call.onFailure(code, message, written));
    if (this.#pendingFailures.length === 1) this.options.timers.turn(this.#deliverFailures);
  }

  /** Resolves when no call is in flight, or after `graceMs`. */
  waitUntilIdle(graceMs: number): Promise<void> {
    if (this.#calls.size === 0) return Promise.resolve();
    return new Promise((resolve) => {
      const cancelTimer = this.options.timers.after(graceMs, resolve);
      const previousOnIdle = this.#onIdle;
      this.#onIdle = () => {
        previousOnIdle?.();
        cancelTimer();
        resolve();
      };
    });
  }

  readonly #deliverFailures = (): void => {
    for (const fail of this.#pendingFailures.splice(0)) fail();
  };

  /**
   * Schedules the next deadline check. One timer serves all calls, and it keeps running when they
   * complete, so that a call rarely needs to set a timer.
   */
  #scheduleDeadlineCheck(deadlineMs: number): void {
    this.#earliestDeadlineMs = deadlineMs;
    this.#cancelDeadlineCheck?.();
    if (deadlineMs === Infinity) return;
    const { clock, timers } = this.options;
    const delayMs = Math.max(
      Math.ceil(deadlineMs - clock.monotonicMs()),
      MIN_DEADLINE_CHECK_INTERVAL_MS,
    );
    this.#cancelDeadlineCheck = timers.after(delayMs, this.#checkDeadlines);
  }

  readonly #checkDeadlines = (): void => {
    const { endpoint, clock } = this.options;
    const nowMs = clock.monotonicMs();
    let earliestMs = Infinity;
    for (const call of this.#calls.list()) {
      if (call.deadlineMs <= nowMs) {
        const what = call.written ? 'no answer from' : 'not sent to';
        this.fail(call, 'TIMED_OUT', `${what} ${endpoint} by the deadline`);
      } else if (call.deadlineMs < earliestMs) earliestMs = call.deadlineMs;
    }
    this.#scheduleDeadlineCheck(earliestMs);
  };
}
