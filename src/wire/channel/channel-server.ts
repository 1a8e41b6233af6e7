// The server side of a channel: a long-lived gRPC stream that multiplexes many calls from an SDK or
// another node, and batches them into messages called frames. This file handles framing,
// backpressure and memory accounting. A `ChannelHost` executes the calls.

import type { ServerDuplexStream } from '@grpc/grpc-js';
import {
  ByteAccount,
  SMALL_BYTES,
  type ByteBudget,
  type ByteClaim,
} from '../../core/byte-budget.js';
import { NO_BYTES } from '../../core/bytes.js';
import { invalidArgument, KvError, messageOf, type ErrorCode } from '../../core/errors.js';
import { SLOW_FRAME_MS } from '../../core/load/tuning.js';
import type { RecordSizes } from '../../core/record-sizes.js';
import type { Incarnations } from '../../io/messages/peer.js';
import { DEFAULT_TIMEOUT_MS } from '../../core/limits.js';
import { afterCallback } from '../../io/ports/timers.js';
import { estimateResponseBytes, fillFrame, type QueuedResponse } from './response-frames.js';
import { estimateReadBytes, isRepeatable } from './call-budgets.js';
import { CallsById } from './calls-by-id.js';
import { FrameReader } from './frame-reader.js';
import { FrameStream } from './frame-stream.js';
import { findUncompressedStream, streamOf } from './http2-streams.js';
import { SERVER_WINDOW_BYTES } from '../client/grpc-options.js';
import { FrameWriter, type OutgoingResponse } from './frame-writer.js';
import { v1 } from '../messages/messages.js';
import type { RefusalLog } from './refusal-log.js';
import { decodeBatchTail } from './batch-frame.js';
import { codeToWire, toKvError } from '../messages/status.js';
import { toGrpcStatus } from '../server/grpc-status.js';
import { type SystemPorts } from '../../io/ports/system-ports.js';

/**
 * When the running calls, their request bytes or the unwritten response bytes reach their limit,
 * the server stops reading the channel. It resumes when all three have fallen to half.
 */
const PAUSE_AT_CALLS = 8_192;
const PAUSE_AT_BYTES = 32 * 1024 * 1024;
const PAUSE_AT_UNWRITTEN_BYTES = 8 * 1024 * 1024;
/**
 * A frame that was read before a pause still starts its calls, so a channel can exceed
 * `PAUSE_AT_CALLS`. Calls beyond this hard limit are rejected.
 */
const MAX_CALLS = 4 * PAUSE_AT_CALLS;

/**
 * Executes the calls that arrive on channels. There is one implementation for SDKs and one for
 * peers.
 */
export interface ChannelHost {
  /** The id of this node. */
  readonly nodeId: string;
  /** For channels between nodes: the state of this node that response frames report. */
  readonly sender?: SenderState;
  /**
   * Validates the client's handshake message. Returns the welcome, or the error that ends the
   * stream.
   */
  greet(hello: v1.Hello): v1.Welcome.$Properties | KvError;
  /**
   * Starts a call. The host must then call exactly one of `channel.respond` and
   * `channel.respondSuccess` with the call's id. Returns a handle if the call can be cancelled.
   *
   * The call's byte fields are views into its frame, so copy any that are retained. The message
   * object is reused after this method returns.
   */
  start(call: v1.Call, channel: ServerChannel): CancellableCall | undefined;
}

/** The state that a node reports in the response frames that it sends to other nodes. */
export interface SenderState {
  /**
   * An incarnation is an id that a node changes when it loses writes. This object is replaced only
   * when its contents change.
   */
  readonly incarnations: Incarnations;
  /** How many group commits to disk the node has made. */
  readonly commitCounter: number;
}

export interface CancellableCall {
  /**
   * Called when the caller has stopped waiting. A response may still follow, which the caller
   * ignores.
   */
  cancel(): void;
}

export interface ChannelPorts extends Pick<SystemPorts, 'clock' | 'timers' | 'log'> {
  /** The memory budget that all connections of the node share. */
  readonly budget: ByteBudget;
  /** The sizes of stored records, from which the memory that a read needs is estimated. */
  readonly sizes: RecordSizes;
  readonly refusals: RefusalLog;
  readonly maxMessageBytes: number;
}

interface RunningCall {
  readonly id: number;
  /** The size of the request's key, record and body. */
  readonly bytes: number;
  /** When the call's timeout started to run. */
  timeoutStartMs: number;
  /** The request, if it is a read that may still be run a second time for lack of memory. */
  repeatableRequest: v1.Call | undefined;
  /** The bytes that are charged to `#account` while the call executes. */
  workBytes: number;
  /** Cancels the call's execution, or its wait for memory. */
  handle: CancellableCall | undefined;
}

export type ChannelStream = ServerDuplexStream<Buffer, Buffer>;

/**
 * Receives the calls of one channel, and batches their responses into frames.
 *
 * 1. `#onFrame` decodes a frame, and passes each call to `#admit`.
 * 2. If memory is short, the call waits in `#dispatchWhenMemoryFree`. Meanwhile, its bytes are
 *    charged to `#incomingAccount`.
 * 3. `#dispatch` charges the call to `#account`, and hands it to the host.
 * 4. The host calls `respond`, which queues the response.
 * 5. `#flush` writes the queued responses, and releases the calls' memory.
 *
 * `#updateFlowControl` stops reading a channel that has too many calls or too much unwritten data.
 *
 * All connections of a node share one memory budget. A `ByteAccount` charges two kinds of bytes to
 * that budget, and a negative amount releases them:
 *
 * - *Work* bytes (`charge`) are held by a call while it executes. When they run out, calls wait.
 *   Calls and responses of up to `SMALL_BYTES` (1 KiB) never wait.
 * - *Buffer* bytes (`chargeBuffer`) are data that waits to be sent or started. When they run out,
 *   the budget evicts the connection that has stalled longest.
 */
export class ServerChannel {
  /** The id of the node at the other end, or empty for an SDK. */
  peerNodeId = '';
  readonly #frames: FrameStream;
  /** The incarnations that were last sent to the client. */
  #sentIncarnations: Incarnations | undefined;
  #isHandshakeDone = false;
  /**
   * Whether new calls are rejected. The stream ends once the calls in flight have their responses.
   */
  #closing = false;
  #ended = false;
  readonly #runningCalls = new CallsById<RunningCall>();
  #runningBytes = 0;
  #responses: QueuedResponse[] = [];
  /** This node's incarnations at the time when the queued responses were produced. */
  #queuedIncarnations: Incarnations | undefined;
  #isFlushScheduled = false;
  #unwrittenBytes = 0;
  #paused = false;
  /** The memory of the calls that have started, and of their responses. */
  readonly #account: ByteAccount;
  /**
   * The received bytes of calls that have not started. Only starting a call frees these bytes, so
   * if they were in `#account`, a call could wait forever for memory that it holds itself.
   */
  readonly #incomingAccount: ByteAccount;
  /** The bytes received so far of an incomplete frame. */
  #partialFrameBytes = 0;
  /**
   * The number of large writes that are waiting for memory. The channel is not read while there are
   * any.
   */
  #waitingWrites = 0;
  /** The work bytes of completed calls. The next flush releases them from `#account`. */
  #completedWorkBytes = 0;
  /** The buffer bytes of large queued responses. The next flush releases them too. */
  #queuedResponseBytes = 0;
  /** When the latest frame arrived. */
  #frameAtMs = 0;
  #receivedFrames = 0;
  #isProgressReportScheduled = false;

  constructor(
    private readonly stream: ChannelStream,
    private readonly host: ChannelHost,
    private readonly ports: ChannelPorts,
    private readonly onEnd: (channel: ServerChannel) => void,
  ) {
    this.#account = new ByteAccount(ports.budget, (reason) => this.#onEvicted(reason));
    this.#incomingAccount = new ByteAccount(ports.budget, (reason) => this.#onEvicted(reason));
    this.#frames = new FrameStream(stream, ports.maxMessageBytes, {
      onFrame: (bytes) => this.#onFrame(bytes),
      onPartialFrame: (bytes) => this.#onPartialFrame(bytes),
      onTooLarge: (problem) => this.#abortWithError(new KvError('OVERLOADED', problem)),
    });
    // For speed, use the underlying HTTP/2 stream directly, unless grpc-js must decompress
    // messages.
    this.#frames.bypass(findUncompressedStream(stream));
    // The client sends no more calls, but still waits for responses.
    stream.on('end', () => this.#beginClosing());
    stream.on('cancelled', () => this.#abandon());
    stream.on('error', () => this.#abandon());
  }

  get inFlight(): number {
    return this.#runningCalls.size;
  }

  /** The number of this channel's calls that have had to wait for memory. */
  get memoryWaits(): number {
    return this.#account.waits;
  }

  /** Responds to a call that succeeded without data. Such responses can share one message. */
  respondSuccess(id: number): void {
    if (this.#complete(id) !== undefined) this.#responses.push(id);
  }

  /**
   * Sends the response with the others of this event loop turn. Does nothing if the call has ended.
   */
  respond(response: OutgoingResponse): void {
    const id = response.id ?? 0;
    const bytes = estimateResponseBytes(response);
    if (bytes > SMALL_BYTES && this.#retryIfNoMemory(id, bytes)) return;
    if (this.#complete(id) === undefined) return;
    this.#responses.push(response);
    if (bytes <= SMALL_BYTES) return;
    this.#queuedResponseBytes += bytes;
    this.#account.chargeBuffer(bytes);
  }

  /**
   * The size of a read may be known only once its response is ready. If there is no memory for the
   * response, this schedules the read to run again when memory is free, and returns true. The
   * caller must then discard the response.
   */
  #retryIfNoMemory(id: number, bytes: number): boolean {
    const running = this.#runningCalls.get(id);
    const call = running?.repeatableRequest;
    // Keep the response if the call cannot be repeated, has reserved memory already, or fits.
    if (!running || !call || running.workBytes > 0 || this.#account.canKeep(bytes)) return false;
    running.repeatableRequest = undefined;
    // `CALL_CHANGES` is a watch's long poll. Its wait for changes must not count against the
    // timeout.
    if (call.kind === v1.CallKind.CALL_CHANGES)
      running.timeoutStartMs = this.ports.clock.monotonicMs();
    this.#dispatchWhenMemoryFree(running, call, bytes);
    return true;
  }

  /**
   * Removes a call whose response is about to be queued, and schedules a flush. Returns undefined
   * if the call or the channel has already ended.
   */
  #complete(id: number): RunningCall | undefined {
    const running = this.#ended ? undefined : this.#runningCalls.get(id);
    if (running === undefined) return undefined;
    const incarnations = this.host.sender?.incarnations;
    // A frame states one set of incarnations for all its responses. If the set has changed, first
    // send the responses that were produced under the old one.
    if (this.#responses.length > 0 && incarnations !== this.#queuedIncarnations)
      this.#sendResponses();
    if (this.#responses.length === 0) this.#queuedIncarnations = incarnations;
    this.#remove(running);
    if (!this.#isFlushScheduled) {
      this.#isFlushScheduled = true;
      // If no other call is running, no other response can join this frame, so it need not wait.
      if (this.#runningCalls.size === 0) afterCallback(this.#flush);
      else this.ports.timers.turn(this.#flush);
    }
    return running;
  }

  #remove(running: RunningCall): void {
    this.#runningCalls.delete(running.id);
    this.#runningBytes -= running.bytes;
    this.#completedWorkBytes += running.workBytes;
  }

  /** Logs that the client was refused. Repeats of the same refusal are not logged. */
  logRefusal(code: ErrorCode, message: string): void {
    this.ports.refusals.record(code, this.stream.getPeer(), message);
  }

  /** For fault injection: drops the call without a response, as if the network had lost it. */
  simulateLoss(id: number): void {
    const running = this.#runningCalls.get(id);
    if (running === undefined) return;
    this.#remove(running);
    this.ports.timers.turn(this.#flush);
  }

  /** Tells the client to send no more calls, responds to those in flight, and ends the stream. */
  drain(): void {
    if (this.#closing || this.#ended) return;
    if (this.#isHandshakeDone) {
      // Send no new incarnation here, because the queued responses belong to the earlier one.
      const frame = this.#newFrame(/* incarnations */ undefined);
      frame.addClosing();
      this.#write(frame);
    }
    this.#beginClosing();
  }

  /**
   * A client cannot see whether a large frame is getting through. On a slow link it would consider
   * this node silent, and send the frame again. So if a frame stays incomplete, the server sends an
   * empty frame to report progress.
   */
  #onPartialFrame(bytes: number): void {
    this.#chargePartialFrame(bytes);
    if (this.#isProgressReportScheduled || !this.#isHandshakeDone) return;
    this.#isProgressReportScheduled = true;
    const framesBefore = this.#receivedFrames;
    this.ports.timers.after(SLOW_FRAME_MS, () => {
      this.#isProgressReportScheduled = false;
      const isSameFrame = this.#receivedFrames === framesBefore;
      if (isSameFrame && !this.#ended && this.#unwrittenBytes === 0)
        this.#write(this.#newFrame(/* incarnations */ undefined));
    });
  }

  /**
   * Releases the old charge before adding the new one, because the budget counts only a release as
   * progress when it chooses a connection to evict.
   */
  #chargePartialFrame(bytes: number): void {
    this.#incomingAccount.chargeBuffer(-this.#partialFrameBytes);
    this.#partialFrameBytes = bytes;
    this.#incomingAccount.chargeBuffer(bytes);
  }

  #onFrame(bytes: Uint8Array): void {
    this.#receivedFrames++;
    this.#chargePartialFrame(0);
    if (this.#ended) return;
    this.#frameAtMs = this.ports.clock.monotonicMs();
    let frame: v1.CallFrame;
    try {
      frame = v1.CallFrame.decode(new FrameReader(bytes));
    } catch (error) {
      return this.#abortForInvalidField(
        'frame',
        `not a valid quorate.v1.CallFrame (${messageOf(error)})`,
      );
    }
    const { hello, calls, cancelled } = frame;
    if (!this.#isHandshakeDone) {
      if (!hello)
        return this.#abortForInvalidField('hello', 'the first frame of a channel must carry it');
      if (!this.#handleHello(hello as v1.Hello)) return;
    } else if (hello) {
      return this.#abortForInvalidField('hello', 'only the first frame of a channel may carry it');
    }
    for (let i = 0; i < calls.length && !this.#ended; i++) {
      const call = calls[i] as v1.Call;
      // Only the first write of a batch has a body, which holds the other writes.
      if (isWrite(call) && call.body.length > 0) this.#admitBatch(call);
      else this.#admit(call);
    }
    for (let i = 0; i < cancelled.length; i++) {
      this.#runningCalls.get(cancelled[i] as number)?.handle?.cancel();
    }
    this.#updateFlowControl();
  }

  /** Sends the welcome and returns true, or aborts the channel and returns false. */
  #handleHello(hello: v1.Hello): boolean {
    const welcome = this.host.greet(hello);
    if (welcome instanceof Error) {
      this.#abortWithError(welcome);
      return false;
    }
    this.#isHandshakeDone = true;
    this.peerNodeId = hello.nodeId;
    this.#write(this.#newFrame(this.host.sender?.incarnations).welcome(welcome));
    return true;
  }

  /**
   * Starts a batch of writes. They share the fields of `call`, whose body lists the further keys
   * and records.
   */
  #admitBatch(call: v1.Call): void {
    let tail: readonly Uint8Array[];
    try {
      tail = decodeBatchTail(call);
    } catch (error) {
      return this.#abortWithError(toKvError(error));
    }
    call.body = NO_BYTES;
    this.#admit(call);
    for (let i = 0; i < tail.length && !this.#ended; i += 2) {
      // `ChannelHost.start` keeps no reference to the message, so it can be reused.
      call.id += 1;
      call.key = tail[i] as Uint8Array;
      call.record = tail[i + 1] as Uint8Array;
      this.#admit(call);
    }
  }

  #admit(call: v1.Call): void {
    const { id } = call;
    if (id === 0) return this.#abortForInvalidField('calls.id', 'must not be 0');
    if (this.#runningCalls.has(id))
      return this.#abortForInvalidField('calls.id', `${id} is already in use by another call`);
    const bytes = call.key.length + call.record.length + call.body.length;
    const running: RunningCall = {
      id,
      bytes,
      timeoutStartMs: this.#frameAtMs,
      repeatableRequest: isRepeatable(call) ? call : undefined,
      workBytes: 0,
      handle: undefined,
    };
    this.#runningCalls.add(running);
    this.#runningBytes += bytes;
    if (this.#closing) {
      this.respond(this.#errorResponse(id, 'UNAVAILABLE', 'the node is stopping'));
    } else if (this.#runningCalls.size > MAX_CALLS) {
      const reason = `${MAX_CALLS} calls are in flight on this channel, which is the limit`;
      this.respond(this.#errorResponse(id, 'OVERLOADED', reason));
    } else {
      const { budget, sizes } = this.ports;
      const workBytes = call.record.length + estimateReadBytes(call, sizes);
      const isLargeWrite = call.record.length > SMALL_BYTES;
      if (this.#account.hasCapacityFor(workBytes)) {
        this.#dispatch(running, call, workBytes);
      } else if (isLargeWrite && budget.isUnderPressure && !budget.hasCapacity) {
        // The buffers are over half full and the whole budget is in use, so the write cannot wait.
        this.respond(
          this.#errorResponse(id, 'OVERLOADED', 'too many large writes are waiting for memory'),
        );
      } else {
        // Wait with a copy, because the message object `call` may be reused.
        this.#dispatchWhenMemoryFree(running, Object.assign(new v1.Call(), call), workBytes);
      }
    }
  }

  #dispatch(running: RunningCall, call: v1.Call, workBytes: number): void {
    if (workBytes > SMALL_BYTES) {
      running.workBytes = workBytes;
      this.#account.charge(workBytes);
    }
    const handle = this.#startSafely(call);
    // Do not overwrite a handle that was set during `start`. That happens if the host responded at
    // once, and the read now waits for memory to run again. The existing handle cancels that wait.
    running.handle ??= handle;
  }

  /** Dispatches the call when the memory budget allows it. The wait counts against its timeout. */
  #dispatchWhenMemoryFree(running: RunningCall, call: v1.Call, workBytes: number): void {
    const refuse = (code: ErrorCode, reason: string) =>
      this.respond(this.#errorResponse(call.id, code, reason));
    // 1 if this call counts toward `#waitingWrites`, and otherwise 0.
    const largeWriteCount = call.record.length > SMALL_BYTES ? 1 : 0;
    const endWait = (): void => {
      running.handle = undefined;
      this.#account.withdraw(onMemoryFree);
      this.#waitingWrites -= largeWriteCount;
      this.#incomingAccount.chargeBuffer(-call.record.length);
    };
    // The account invokes this callback when memory is free. A `timeoutMs` of 0 means the default.
    const onMemoryFree: ByteClaim = () => {
      endWait();
      const waitedMs = this.ports.clock.monotonicMs() - running.timeoutStartMs;
      call.timeoutMs = Math.floor((call.timeoutMs || DEFAULT_TIMEOUT_MS) - waitedMs);
      if (call.timeoutMs > 0) this.#dispatch(running, call, workBytes);
      else refuse('TIMED_OUT', 'the call waited for memory behind others with large values');
      if (largeWriteCount > 0) afterCallback(() => this.#updateFlowControl());
    };
    const cancel = (): void => {
      endWait();
      refuse('CANCELLED', 'the caller canceled the call');
    };
    running.handle = { cancel };
    this.#waitingWrites += largeWriteCount;
    this.#incomingAccount.chargeBuffer(call.record.length);
    this.#account.wait(onMemoryFree);
  }

  /** An unexpected error in one call must not end the others. */
  #startSafely(call: v1.Call): CancellableCall | undefined {
    try {
      return this.host.start(call, this);
    } catch (error) {
      this.ports.log.error(
        { event: 'request.defect', err: error },
        'a call failed unexpectedly; the node keeps running, please report this',
      );
      const failure = this.#errorResponse(call.id, 'INTERNAL', String(error));
      this.respond({ ...failure, outcome: v1.Outcome.UNKNOWN });
      return undefined;
    }
  }

  #errorResponse(id: number, code: ErrorCode, reason: string): OutgoingResponse {
    return { id, code: codeToWire(code), message: `node ${this.host.nodeId}: ${reason}` };
  }

  readonly #flush = (): void => {
    this.#isFlushScheduled = false;
    if (this.#ended) return;
    const releasedWorkBytes = this.#completedWorkBytes;
    const releasedResponseBytes = this.#queuedResponseBytes;
    this.#completedWorkBytes = this.#queuedResponseBytes = 0;
    this.#sendResponses();
    // Release only after the frames are charged. A release may start other calls, which may respond
    // synchronously.
    this.#account.chargeBuffer(-releasedResponseBytes);
    this.#account.charge(-releasedWorkBytes);
    this.#updateFlowControl();
  };

  /** Sends the queued responses, in as many frames as they need. */
  #sendResponses(): void {
    const responses = this.#responses;
    if (responses.length === 0) return;
    this.#responses = [];
    for (let next = 0; next < responses.length;) {
      const frame = this.#newFrame(this.#queuedIncarnations);
      next = fillFrame(frame, responses, next);
      this.#write(frame);
    }
  }

  /**
   * Creates a frame. Between nodes, a frame starts with this node's commit counter. It also states
   * `incarnations`, unless they are undefined or the client already has them.
   */
  #newFrame(incarnations: Incarnations | undefined): FrameWriter {
    const frame = new FrameWriter();
    if (this.host.sender === undefined) return frame;
    frame.addCommitCounter(this.host.sender.commitCounter);
    if (incarnations !== undefined && incarnations !== this.#sentIncarnations) {
      this.#sentIncarnations = incarnations;
      frame.addIncarnations(incarnations);
    }
    return frame;
  }

  #write(frame: FrameWriter): void {
    const { size } = frame;
    this.#unwrittenBytes += size;
    this.#account.chargeBuffer(size);
    this.#frames.write(frame, () => {
      this.#unwrittenBytes -= size;
      // A release may start calls that are waiting for memory. Their responses go in a later flush.
      this.#account.chargeBuffer(-size);
      if (this.#paused) afterCallback(() => this.#updateFlowControl());
    });
  }

  /**
   * Pauses or resumes reading according to the `PAUSE_AT_*` limits. Ends a closing stream once all
   * responses have been sent.
   */
  #updateFlowControl(): void {
    if (this.#ended) return;
    const calls = this.#runningCalls.size;
    if (this.#closing && calls === 0 && this.#responses.length === 0) {
      this.#finish();
      this.stream.end();
      return;
    }
    // The highest ratio of usage to limit. A single waiting write counts as full.
    const fullness = Math.max(
      calls / PAUSE_AT_CALLS,
      this.#runningBytes / PAUSE_AT_BYTES,
      this.#unwrittenBytes / PAUSE_AT_UNWRITTEN_BYTES,
      this.#waitingWrites,
    );
    // Pause when full, and stay paused until usage has fallen to half.
    const shouldBePaused = this.#paused ? fullness > 0.5 : fullness >= 1;
    if (shouldBePaused === this.#paused) return;
    this.#paused = shouldBePaused;
    if (this.#paused) this.#frames.pause();
    else this.#frames.resume();
    // The client may still send one flow-control window of data to a paused stream, so charge for
    // it.
    this.#incomingAccount.chargeBuffer(this.#paused ? SERVER_WINDOW_BYTES : -SERVER_WINDOW_BYTES);
  }

  /** Stops accepting calls. The stream ends when the running calls have their responses. */
  #beginClosing(): void {
    this.#closing = true;
    this.#updateFlowControl();
  }

  /** Ends the stream with an error. */
  #abortWithError(error: KvError): void {
    if (this.#ended) return;
    const status = toGrpcStatus(error, this.host.nodeId);
    this.logRefusal(error.code, status.details);
    this.#abandon();
    this.stream.emit('error', status);
  }

  #abortForInvalidField(field: string, problem: string): void {
    this.#abortWithError(invalidArgument(field, problem));
  }

  /**
   * Destroys the connection when the memory budget evicts this channel. A gRPC status would only
   * wait behind the unsent frames.
   */
  #onEvicted(reason: string): void {
    this.logRefusal('OVERLOADED', reason);
    streamOf(this.stream).session?.destroy();
    this.#abandon();
  }

  /** Ends the channel and cancels all its calls, because no response can reach the client. */
  #abandon(): void {
    if (this.#ended) return;
    this.#finish();
    for (const { handle } of this.#runningCalls.list()) handle?.cancel();
    this.#runningCalls.clear();
  }

  /** Releases the channel's memory and notifies its owner. Every way of ending leads here. */
  #finish(): void {
    this.#ended = true;
    this.#responses = [];
    this.#account.close();
    this.#incomingAccount.close();
    // Unread data would block the connection.
    this.#frames.resume();
    this.onEnd(this);
  }
}

function isWrite({ kind }: v1.Call): boolean {
  return kind === v1.CallKind.CALL_PUT || kind === v1.CallKind.CALL_APPLY;
}
