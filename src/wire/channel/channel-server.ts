// The server side of a channel: a long-lived gRPC stream that multiplexes many calls from an SDK or
// another node, and batches them into messages called frames. This file handles framing,
// backpressure and memory accounting. A `ChannelHost` executes the calls.

import type { ServerDuplexStream } from '@grpc/grpc-js';
import { ByteAccount, SMALL_BYTES, type ByteBudget, type Claim } from '../../core/byte-budget.js';
import { NO_BYTES } from '../../core/bytes.js';
import { invalidArgument, KvError, messageOf, type ErrorCode } from '../../core/errors.js';
import { SLOW_FRAME_MS } from '../../core/load/tuning.js';
import type { RecordSizes } from '../../core/record-sizes.js';
import type { Incarnations } from '../../io/messages/peer.js';
import { DEFAULT_TIMEOUT_MS } from '../../core/limits.js';
import { afterCallback } from '../../io/ports/timers.js';
import { answerBytes, fillFrame, type WaitingAnswer } from './answer-frames.js';
import { bytesReadBy, isRepeatable } from './call-budgets.js';
import { CallsById } from './calls-by-id.js';
import { FrameReader } from './frame-reader.js';
import { FrameStream } from './frame-stream.js';
import { http2OfServer, streamOf } from './http2-streams.js';
import { SERVER_WINDOW_BYTES } from '../client/grpc-options.js';
import { FrameWriter, type OutgoingAnswer } from './frame-writer.js';
import { v1 } from '../messages/messages.js';
import type { RefusalLog } from './refusal-log.js';
import { decodeRest } from './batch-frame.js';
import { codeToWire, toKvError } from '../messages/status.js';
import { toGrpcStatus } from '../server/grpc-status.js';
import { type SystemPorts } from '../../io/ports/system-ports.js';

/**
 * At any of these limits the server stops reading the channel, until all values have fallen to
 * half.
 */
const PAUSE_AT_CALLS = 8_192;
const PAUSE_AT_BYTES = 32 * 1024 * 1024;
const PAUSE_AT_UNWRITTEN_BYTES = 8 * 1024 * 1024;
/**
 * A frame that was read before a pause still starts its calls. Calls beyond this limit are
 * rejected.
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
  readonly sender?: FrameSender;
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
export interface FrameSender {
  /**
   * An incarnation is an id that a node changes when it loses writes. This object is replaced only
   * when its contents change.
   */
  readonly incarnations: Incarnations;
  /** The number of the node's last group commit. */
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
  readonly budget: ByteBudget;
  readonly sizes: RecordSizes;
  readonly refusals: RefusalLog;
  readonly maxMessageBytes: number;
}

interface RunningCall {
  readonly id: number;
  /** The size of the request's key, record and body. */
  readonly bytes: number;
  /** When the call's timeout started to run. */
  sinceMs: number;
  /** The request, if it is a read that may still be run a second time. See `#retryIfNoMemory`. */
  repeatable: v1.Call | undefined;
  /** The bytes that are charged to `#account` while the call executes. */
  workBytes: number;
  /** Cancels the call's execution, or its wait for memory. */
  started: CancellableCall | undefined;
}

export type ChannelStream = ServerDuplexStream<Buffer, Buffer>;

/**
 * Receives the calls of one channel, and batches their responses into frames.
 *
 * A call passes from `#onFrame` to `#admit`, waits for memory if necessary
 * (`#dispatchWhenMemoryFree`), and is handed to the host (`#dispatch`). Its response is queued
 * until the next `#flush`.
 *
 * All connections of a node share one memory budget (`core/byte-budget.ts`). A call is charged to
 * `#incomingAccount` until it is dispatched, and then to `#account` until its response has been
 * written. In addition, `#updateFlowControl` stops reading a channel that has too many calls in
 * flight or too much unwritten data.
 */
export class ServerChannel {
  /** The id of the node at the other end, or empty for an SDK. */
  peerNodeId = '';
  readonly #frames: FrameStream;
  /** The incarnations that were last sent to the client. */
  #toldIncarnations: Incarnations | undefined;
  #greeted = false;
  /**
   * Whether new calls are rejected. The stream ends once the calls in flight have their responses.
   */
  #closing = false;
  #ended = false;
  readonly #running = new CallsById<RunningCall>();
  #runningBytes = 0;
  #answers: WaitingAnswer[] = [];
  /** This node's incarnations at the time when the queued responses were produced. */
  #answeredIn: Incarnations | undefined;
  #flushing = false;
  #unwrittenBytes = 0;
  #paused = false;
  readonly #account: ByteAccount;
  /**
   * Received bytes of calls that have not started. They need a separate account: only starting a
   * call frees them, so a call must never wait for them.
   */
  readonly #incoming: ByteAccount;
  /** The bytes received so far of an incomplete frame. */
  #partBytes = 0;
  /**
   * The number of large writes that are waiting for memory. The channel is not read while there are
   * any.
   */
  #waitingWrites = 0;
  /**
   * The bytes charged for completed calls and, below, for large queued responses. The next flush
   * releases both from `#account`.
   */
  #retiredBytes = 0;
  #answerBytes = 0;
  /** When the latest frame arrived. */
  #frameAtMs = 0;
  #receivedFrames = 0;
  #isReportDue = false;

  constructor(
    private readonly stream: ChannelStream,
    private readonly host: ChannelHost,
    private readonly ports: ChannelPorts,
    private readonly onEnd: (channel: ServerChannel) => void,
  ) {
    this.#account = new ByteAccount(ports.budget, (why) => this.#cut(why));
    this.#incoming = new ByteAccount(ports.budget, (why) => this.#cut(why));
    this.#frames = new FrameStream(stream, ports.maxMessageBytes, {
      onFrame: (bytes) => this.#onFrame(bytes),
      onPart: (bytes) => this.#onPart(bytes),
      onTooLarge: (problem) => this.#refuse(new KvError('OVERLOADED', problem)),
    });
    this.#frames.bypass(http2OfServer(stream));
    // The client sends no more calls, but still waits for answers.
    stream.on('end', () => this.#close());
    stream.on('cancelled', () => this.#abandon());
    stream.on('error', () => this.#abandon());
  }

  get inFlight(): number {
    return this.#running.size;
  }

  /** The number of this channel's calls that have had to wait for memory. */
  get waits(): number {
    return this.#account.waits;
  }

  /** Responds to a call that succeeded without data. Such responses can share one message. */
  succeeded(id: number): void {
    if (this.#retire(id) !== undefined) this.#answers.push(id);
  }

  /**
   * Sends the response with the others of this event loop turn. Does nothing if the call has ended.
   */
  answer(answer: OutgoingAnswer): void {
    const id = answer.id ?? 0;
    const bytes = answerBytes(answer);
    if (bytes > SMALL_BYTES && this.#repeatsLater(id, bytes)) return;
    if (this.#retire(id) === undefined) return;
    this.#answers.push(answer);
    if (bytes <= SMALL_BYTES) return;
    this.#answerBytes += bytes;
    this.#account.buffer(bytes);
  }

  /**
   * The size of a read may be known only once its response is ready. If there is no memory for that
   * response, this discards it and runs the read again when memory is free. Returns whether it did
   * so.
   */
  #repeatsLater(id: number, bytes: number): boolean {
    const running = this.#running.get(id);
    const call = running?.repeatable;
    if (!running || !call || running.workBytes > 0 || this.#account.canKeep(bytes)) return false;
    running.repeatable = undefined;
    // A watch's timeout does not include the time that it has waited for changes.
    if (call.kind === v1.CallKind.CALL_CHANGES) running.sinceMs = this.ports.clock.monotonicMs();
    this.#beginLater(running, call, bytes);
    return true;
  }

  /**
   * Removes a call whose response is about to be queued, and schedules a flush. Returns undefined
   * if the call or the channel has already ended.
   */
  #retire(id: number): RunningCall | undefined {
    const running = this.#ended ? undefined : this.#running.get(id);
    if (running === undefined) return undefined;
    const incarnations = this.host.sender?.incarnations;
    // A frame states one incarnation for all its responses, so first send those of an earlier one.
    if (this.#answers.length > 0 && incarnations !== this.#answeredIn) this.#send();
    if (this.#answers.length === 0) this.#answeredIn = incarnations;
    this.#remove(running);
    if (!this.#flushing) {
      this.#flushing = true;
      // If no other call is running, no other response can join this frame, so it need not wait.
      if (this.#running.size === 0) afterCallback(this.#flush);
      else this.ports.timers.turn(this.#flush);
    }
    return running;
  }

  #remove(running: RunningCall): void {
    this.#running.delete(running.id);
    this.#runningBytes -= running.bytes;
    this.#retiredBytes += running.workBytes;
  }

  /** Logs that the client was refused. Repeats of the same refusal are not logged. */
  logRefusal(code: ErrorCode, message: string): void {
    this.ports.refusals.refused(code, this.stream.getPeer(), message);
  }

  /** For fault injection: drops the call without a response, as if the network had lost it. */
  swallow(id: number): void {
    const running = this.#running.get(id);
    if (running === undefined) return;
    this.#remove(running);
    this.ports.timers.turn(this.#flush);
  }

  /** Tells the client to send no more calls, responds to those in flight, and ends the stream. */
  drain(): void {
    if (this.#closing || this.#ended) return;
    if (this.#greeted) {
      // Send no new incarnation here, because the queued responses belong to the earlier one.
      const frame = this.#newFrame(undefined);
      frame.closing();
      this.#write(frame);
    }
    this.#close();
  }

  /**
   * A client cannot see whether a large frame is getting through. On a slow link it would consider
   * this node silent, and send the frame again. So if a frame stays incomplete, the server sends an
   * empty frame to report progress.
   */
  #onPart(bytes: number): void {
    this.#holdPart(bytes);
    if (this.#isReportDue || !this.#greeted) return;
    this.#isReportDue = true;
    const frames = this.#receivedFrames;
    this.ports.timers.after(SLOW_FRAME_MS, () => {
      this.#isReportDue = false;
      const isSameFrame = this.#receivedFrames === frames;
      if (isSameFrame && !this.#ended && this.#unwrittenBytes === 0)
        this.#write(this.#newFrame(undefined));
    });
  }

  /**
   * Releases the old charge before adding the new one, because the budget counts only a release as
   * progress when it chooses a connection to evict.
   */
  #holdPart(bytes: number): void {
    this.#incoming.buffer(-this.#partBytes);
    this.#partBytes = bytes;
    this.#incoming.buffer(bytes);
  }

  #onFrame(bytes: Uint8Array): void {
    this.#receivedFrames++;
    this.#holdPart(0);
    if (this.#ended) return;
    this.#frameAtMs = this.ports.clock.monotonicMs();
    let frame: v1.CallFrame;
    try {
      frame = v1.CallFrame.decode(new FrameReader(bytes));
    } catch (error) {
      return this.#refuseField('frame', `not a valid quorate.v1.CallFrame (${messageOf(error)})`);
    }
    const { hello, calls, cancelled } = frame;
    if (!this.#greeted) {
      if (!hello) return this.#refuseField('hello', 'the first frame of a channel must carry it');
      if (!this.#greet(hello as v1.Hello)) return;
    } else if (hello) {
      return this.#refuseField('hello', 'only the first frame of a channel may carry it');
    }
    for (let i = 0; i < calls.length && !this.#ended; i++) {
      const call = calls[i] as v1.Call;
      if (isWrite(call) && call.body.length > 0) this.#startBatch(call);
      else this.#start(call);
    }
    for (let i = 0; i < cancelled.length; i++) {
      this.#running.get(cancelled[i] as number)?.started?.cancel();
    }
    this.#regulate();
  }

  #greet(hello: v1.Hello): boolean {
    const welcome = this.host.greet(hello);
    if (welcome instanceof Error) {
      this.#refuse(welcome);
      return false;
    }
    this.#greeted = true;
    this.peerNodeId = hello.nodeId;
    this.#write(this.#newFrame(this.host.sender?.incarnations).welcome(welcome));
    return true;
  }

  /**
   * Starts a batch of writes. They share the fields of `call`, whose body lists the further keys
   * and records.
   */
  #startBatch(call: v1.Call): void {
    let rest: readonly Uint8Array[];
    try {
      rest = decodeRest(call);
    } catch (error) {
      return this.#refuse(toKvError(error));
    }
    call.body = NO_BYTES;
    this.#start(call);
    for (let i = 0; i < rest.length && !this.#ended; i += 2) {
      // `ChannelHost.start` keeps no reference to the message, so it can be reused.
      call.id += 1;
      call.key = rest[i] as Uint8Array;
      call.record = rest[i + 1] as Uint8Array;
      this.#start(call);
    }
  }

  #start(call: v1.Call): void {
    const { id } = call;
    if (id === 0) return this.#refuseField('calls.id', 'must not be 0');
    if (this.#running.has(id))
      return this.#refuseField('calls.id', `${id} is already in use by another call`);
    const bytes = call.key.length + call.record.length + call.body.length;
    const running: RunningCall = {
      id,
      bytes,
      sinceMs: this.#frameAtMs,
      repeatable: isRepeatable(call) ? call : undefined,
      workBytes: 0,
      started: undefined,
    };
    this.#running.add(running);
    this.#runningBytes += bytes;
    if (this.#closing) {
      this.answer(this.#refusal(id, 'UNAVAILABLE', 'the node is stopping'));
    } else if (this.#running.size > MAX_CALLS) {
      const why = `${MAX_CALLS} calls of this channel are in flight, the limit`;
      this.answer(this.#refusal(id, 'OVERLOADED', why));
    } else {
      const { budget, sizes } = this.ports;
      const workBytes = call.record.length + bytesReadBy(call, sizes);
      if (this.#account.hasRoomFor(workBytes)) this.#begin(running, call, workBytes);
      else if (call.record.length > SMALL_BYTES && budget.isCrowded && !budget.hasRoom)
        this.answer(this.#refusal(id, 'OVERLOADED', 'too many large writes wait for memory'));
      else this.#beginLater(running, Object.assign(new v1.Call(), call), workBytes);
    }
  }

  #begin(running: RunningCall, call: v1.Call, workBytes: number): void {
    if (workBytes > SMALL_BYTES) {
      running.workBytes = workBytes;
      this.#account.take(workBytes);
    }
    const started = this.#startSafely(call);
    // If the host responded synchronously and the read must be retried, `handle` is already set.
    running.started ??= started;
  }

  /** Dispatches the call when the memory budget allows it. The wait counts against its timeout. */
  #beginLater(running: RunningCall, call: v1.Call, workBytes: number): void {
    const refuse = (code: ErrorCode, why: string) => this.answer(this.#refusal(call.id, code, why));
    const writes = call.record.length > SMALL_BYTES ? 1 : 0;
    const endWait = (): void => {
      running.started = undefined;
      this.#account.withdraw(claim);
      this.#waitingWrites -= writes;
      this.#incoming.buffer(-call.record.length);
    };
    const claim: Claim = () => {
      endWait();
      const waitedMs = this.ports.clock.monotonicMs() - running.sinceMs;
      call.timeoutMs = Math.floor((call.timeoutMs || DEFAULT_TIMEOUT_MS) - waitedMs);
      if (call.timeoutMs > 0) this.#begin(running, call, workBytes);
      else refuse('TIMED_OUT', 'the call waited for memory behind others with large values');
      if (writes > 0) afterCallback(() => this.#regulate());
    };
    const cancel = (): void => {
      endWait();
      refuse('CANCELLED', 'the caller cancelled the call');
    };
    running.started = { cancel };
    this.#waitingWrites += writes;
    this.#incoming.buffer(call.record.length);
    this.#account.wait(claim);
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
      const failure = this.#refusal(call.id, 'INTERNAL', String(error));
      this.answer({ ...failure, outcome: v1.Outcome.UNKNOWN });
      return undefined;
    }
  }

  #refusal(id: number, code: ErrorCode, why: string): OutgoingAnswer {
    return { id, code: codeToWire(code), message: `node ${this.host.nodeId}: ${why}` };
  }

  readonly #flush = (): void => {
    this.#flushing = false;
    if (this.#ended) return;
    const [ofWork, ofAnswers] = [this.#retiredBytes, this.#answerBytes];
    this.#retiredBytes = this.#answerBytes = 0;
    this.#send();
    // Release only after the frames are charged. A release may start other calls, which may respond
    // synchronously.
    this.#account.buffer(-ofAnswers);
    this.#account.take(-ofWork);
    this.#regulate();
  };

  /** Sends the queued responses, in as many frames as they need. */
  #send(): void {
    const answers = this.#answers;
    if (answers.length === 0) return;
    this.#answers = [];
    for (let next = 0; next < answers.length;) {
      const frame = this.#newFrame(this.#answeredIn);
      next = fillFrame(frame, answers, next);
      this.#write(frame);
    }
  }

  /**
   * Creates a frame. Between nodes, it starts with the sender state that the client needs to
   * interpret the responses.
   */
  #newFrame(incarnations: Incarnations | undefined): FrameWriter {
    const frame = new FrameWriter();
    if (this.host.sender === undefined) return frame;
    frame.commitCounter(this.host.sender.commitCounter);
    if (incarnations !== undefined && incarnations !== this.#toldIncarnations) {
      this.#toldIncarnations = incarnations;
      frame.incarnations(incarnations);
    }
    return frame;
  }

  #write(frame: FrameWriter): void {
    const { size } = frame;
    this.#unwrittenBytes += size;
    this.#account.buffer(size);
    this.#frames.write(frame, () => {
      this.#unwrittenBytes -= size;
      // A release may start calls that are waiting for memory. Their responses go in a later flush.
      this.#account.buffer(-size);
      if (this.#paused) afterCallback(() => this.#regulate());
    });
  }

  /**
   * Pauses or resumes reading according to the `PAUSE_AT_*` limits. Ends a closing stream once all
   * responses have been sent.
   */
  #regulate(): void {
    if (this.#ended) return;
    const calls = this.#running.size;
    if (this.#closing && calls === 0 && this.#answers.length === 0) {
      this.#finish();
      this.stream.end();
      return;
    }
    const fullness = Math.max(
      calls / PAUSE_AT_CALLS,
      this.#runningBytes / PAUSE_AT_BYTES,
      this.#unwrittenBytes / PAUSE_AT_UNWRITTEN_BYTES,
      this.#waitingWrites,
    );
    if (this.#paused ? fullness > 0.5 : fullness < 1) return;
    this.#paused = !this.#paused;
    if (this.#paused) this.#frames.pause();
    else this.#frames.resume();
    // The client may still send one HTTP/2 window to a paused stream.
    this.#incoming.buffer(this.#paused ? SERVER_WINDOW_BYTES : -SERVER_WINDOW_BYTES);
  }

  #close(): void {
    this.#closing = true;
    this.#regulate();
  }

  /** Ends the stream with an error. */
  #refuse(error: KvError): void {
    if (this.#ended) return;
    const status = toGrpcStatus(error, this.host.nodeId);
    this.logRefusal(error.code, status.details);
    this.#abandon();
    this.stream.emit('error', status);
  }

  #refuseField(field: string, problem: string): void {
    this.#refuse(invalidArgument(field, problem));
  }

  /**
   * Destroys the connection when the memory budget evicts this channel. A gRPC status would only
   * wait behind the unsent frames.
   */
  #cut(why: string): void {
    this.logRefusal('OVERLOADED', why);
    streamOf(this.stream).session?.destroy();
    this.#abandon();
  }

  /** Ends the channel and cancels all its calls, because no response can reach the client. */
  #abandon(): void {
    if (this.#ended) return;
    this.#finish();
    for (const { started } of this.#running.list()) started?.cancel();
    this.#running.clear();
  }

  #finish(): void {
    this.#ended = true;
    this.#answers = [];
    this.#account.close();
    this.#incoming.close();
    // Unread data would block the connection.
    this.#frames.resume();
    this.onEnd(this);
  }
}

function isWrite({ kind }: v1.Call): boolean {
  return kind === v1.CallKind.CALL_PUT || kind === v1.CallKind.CALL_APPLY;
}
