import type { ErrorCode } from '../../core/errors.js';
import { DEFAULT_TIMEOUT_MS } from '../../core/limits.js';
import type { OutgoingResponse } from '../messages/frame-writer.js';
import { v1 } from '../messages/messages.js';
import { codeToWire } from '../messages/status.js';
import { estimateReadBytes, isRepeatable } from './call-budgets.js';
import { CallsById } from './calls-by-id.js';
import type { CallSource, CancellableCall, ChannelHost, ChannelPorts } from './channel-host.js';
import { PAUSE_AT_CALLS, type ChannelLedger, type LedgerEntry } from './channel-ledger.js';
import { estimateResponseBytes, type QueuedResponse } from './response-frames.js';
import type { ResponseWriter } from './response-writer.js';

/**
 * The server stops reading a channel at `PAUSE_AT_CALLS` calls in flight. A frame that was already
 * read still starts its calls, so a channel can exceed that number. Calls beyond this hard limit
 * are rejected.
 */
const MAX_CALLS = 4 * PAUSE_AT_CALLS;

interface ServerCallEntry extends LedgerEntry {
  readonly id: number;
  /** When the call's timeout started to run. */
  timeoutStartMs: number;
  /** The request, if it is a read that may still be run a second time for lack of memory. */
  repeatableRequest: v1.Call | undefined;
  /** Cancels the call while it is running. */
  handle: CancellableCall | undefined;
}

export interface CallDispatcherOptions extends Pick<
  ChannelPorts,
  'clock' | 'timers' | 'log' | 'sizes'
> {
  /** Executes the calls. */
  readonly host: ChannelHost;
  /** Counts the memory of the channel's calls, and queues those for which there is none. */
  readonly ledger: ChannelLedger;
  readonly writer: ResponseWriter;
  readonly logRefusal: (code: ErrorCode, message: string) => void;
  /** Called when the channel's load has fallen, so that it may resume reading. */
  readonly onRelease: () => void;
}

/**
 * Takes the calls of one channel from their arrival to their response. It hands each to the host
 * as soon as the ledger has memory for it.
 */
export class CallDispatcher implements CallSource {
  peerNodeId = '';
  olderPeerFeatures: readonly string[] | undefined;
  /** The calls that have not completed. */
  readonly #calls = new CallsById<ServerCallEntry>();
  /**
   * The last completed call whose handle has `outlivesResponse`. The host still wants its
   * cancellation, so that it can undo a call whose response the caller has ignored.
   */
  #cancellableAfterResponse: ServerCallEntry | undefined;

  constructor(private readonly options: CallDispatcherOptions) {}

  has(id: number): boolean {
    return this.#calls.has(id);
  }

  /** Runs the call, lets it wait for memory, or refuses it. Its id must not be in use. */
  admit(request: v1.Call, arrivedAtMs: number): void {
    const { ledger, sizes } = this.options;
    const call = this.#receive(request, arrivedAtMs);
    if (ledger.calls > MAX_CALLS) {
      const reason = `${MAX_CALLS} calls are in flight on this channel, which is the limit`;
      return this.#fail(call, 'OVERLOADED', reason);
    }
    // The memory that the call needs while it runs: its own record, and the records that it reads.
    const workBytes = request.record.length + estimateReadBytes(request, sizes);
    if (ledger.canRun(workBytes)) this.#run(call, request, workBytes);
    // Wait with a copy, because the message object may be reused.
    else if (ledger.canWait(call))
      this.#wait(call, Object.assign(new v1.Call(), request), workBytes);
    else this.#fail(call, 'OVERLOADED', 'too many large writes are waiting for memory');
  }

  /** Responds with an error instead of admitting the call. */
  refuse(request: v1.Call, code: ErrorCode, reason: string): void {
    this.#fail(this.#receive(request, /* arrivedAtMs, unused */ 0), code, reason);
  }

  cancel(id: number): void {
    const call =
      this.#cancellableAfterResponse?.id === id
        ? this.#cancellableAfterResponse
        : this.#calls.get(id);
    if (call?.state === 'waiting') this.#fail(call, 'CANCELLED', 'the caller canceled the call');
    else call?.handle?.cancel();
  }

  /**
   * Cancels the running calls, and ignores their responses. Close the ledger before calling this.
   */
  abandon(): void {
    const calls = this.#calls.list();
    this.#calls.clear();
    for (const { state, handle } of calls) if (state === 'running') handle?.cancel();
  }

  respondSuccess(id: number): void {
    const call = this.#calls.get(id);
    if (call !== undefined) this.#complete(call, id, /* responseBytes */ 0);
  }

  respond(response: OutgoingResponse): void {
    const call = this.#calls.get(response.id ?? 0);
    if (call === undefined) return;
    const bytes = estimateResponseBytes(response);
    const request = call.repeatableRequest;
    if (request === undefined || this.options.ledger.canKeep(call, bytes))
      this.#complete(call, response, bytes);
    else this.#repeat(call, request, bytes);
  }

  /** For fault injection: ends the call without a response. */
  simulateLoss(id: number): void {
    const call = this.#calls.get(id);
    if (call !== undefined) this.#complete(call, /* response */ undefined, /* responseBytes */ 0);
  }

  logRefusal(code: ErrorCode, message: string): void {
    this.options.logRefusal(code, message);
  }

  #receive(request: v1.Call, arrivedAtMs: number): ServerCallEntry {
    const { id, key, record, body } = request;
    const call: ServerCallEntry = {
      id,
      requestBytes: key.length + record.length + body.length,
      recordBytes: record.length,
      state: 'received',
      workBytes: 0,
      claim: undefined,
      timeoutStartMs: arrivedAtMs,
      repeatableRequest: isRepeatable(request) ? request : undefined,
      handle: undefined,
    };
    if (this.#cancellableAfterResponse?.id === id) this.#cancellableAfterResponse = undefined;
    this.#calls.add(call);
    this.options.ledger.receive(call);
    return call;
  }

  /** Runs the call when the memory budget allows it. The wait counts against its timeout. */
  #wait(call: ServerCallEntry, request: v1.Call, workBytes: number): void {
    const { ledger, clock, timers, onRelease } = this.options;
    ledger.wait(call, () => {
      const waitedMs = clock.monotonicMs() - call.timeoutStartMs;
      // A `timeoutMs` of 0 means the default.
      request.timeoutMs = Math.floor((request.timeoutMs || DEFAULT_TIMEOUT_MS) - waitedMs);
      if (request.timeoutMs > 0) this.#run(call, request, workBytes);
      else
        this.#fail(call, 'TIMED_OUT', 'the call waited for memory behind others with large values');
      if (ledger.flow === 'paused') timers.afterCallback(onRelease);
    });
  }

  #run(call: ServerCallEntry, request: v1.Call, workBytes: number): void {
    const { ledger, host, log } = this.options;
    call.handle = undefined;
    ledger.run(call, workBytes);
    try {
      const handle = host.start(request, this);
      // If a read responded during `start` and its response did not fit, the read may already be
      // running for the second time. Keep the handle of that second run.
      call.handle ??= handle;
    } catch (error) {
      // An unexpected error in one call must not end the others.
      log.error(
        { event: 'request.defect', err: error },
        'a call failed unexpectedly; the node keeps running, please report this',
      );
      const failure = this.#buildError(call, 'INTERNAL', String(error));
      this.respond({ ...failure, outcome: v1.Outcome.UNKNOWN });
    }
  }

  /**
   * The size of a read may be known only once its response is ready. If there is no memory for the
   * response, it is discarded, and the read runs again when that much memory is free.
   */
  #repeat(call: ServerCallEntry, request: v1.Call, responseBytes: number): void {
    call.repeatableRequest = undefined;
    // `CALL_CHANGES` is a watch's long poll. Its wait for changes must not count against the
    // timeout.
    if (request.kind === v1.CallKind.CALL_CHANGES)
      call.timeoutStartMs = this.options.clock.monotonicMs();
    this.#wait(call, request, responseBytes);
  }

  /**
   * Ends the call, and queues its response. A bare id as the response means success without data.
   */
  #complete(
    call: ServerCallEntry,
    response: QueuedResponse | undefined,
    responseBytes: number,
  ): void {
    const { ledger, writer } = this.options;
    this.#calls.delete(call.id);
    if (call.handle?.outlivesResponse) this.#cancellableAfterResponse = call;
    // Update the ledger first, because `writer.add` may write a frame. Charging that frame to the
    // budget could start a waiting call.
    ledger.complete(call, responseBytes);
    if (response !== undefined) writer.add(response);
    writer.scheduleFlush();
  }

  /** Completes a call that is not running. */
  #fail(call: ServerCallEntry, code: ErrorCode, reason: string): void {
    this.#complete(call, this.#buildError(call, code, reason), /* responseBytes */ 0);
  }

  #buildError({ id }: ServerCallEntry, code: ErrorCode, reason: string): OutgoingResponse {
    return { id, code: codeToWire(code), message: `node ${this.options.host.nodeId}: ${reason}` };
  }
}
