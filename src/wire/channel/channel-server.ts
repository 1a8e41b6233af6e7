// The server side of a channel: a long-lived gRPC stream that multiplexes many calls from an SDK or
// another node, and batches them into messages called frames.
//
// 1. `ServerChannel` decodes the frames, and owns the handshake and the end of the stream.
// 2. `CallDispatcher` hands each call to the `ChannelHost`, which executes it.
// 3. `ResponseWriter` batches the responses into frames.
//
// All three record their memory in a `ChannelLedger`, which decides when calls wait and when
// reading pauses.

import { NO_BYTES } from '../../core/bytes.js';
import {
  invalidArgument,
  KvError,
  messageOf,
  withoutStackTraces,
  type ErrorCode,
} from '../../core/errors.js';
import { SLOW_FRAME_MS } from '../../core/load/tuning.js';
import { decodeCallFrame, MAX_MESSAGES, tooManyError } from '../messages/frame-decoder.js';
import { FrameSplitter, joinChunks } from '../messages/frame-splitter.js';
import { v1 } from '../messages/messages.js';
import { errorToStatus, toKvError } from '../messages/status.js';
import { decodeBatchTail } from './batch-frame.js';
import { CallDispatcher } from './call-dispatcher.js';
import type { ChannelHost, ChannelPorts } from './channel-host.js';
import { ChannelLedger } from './channel-ledger.js';
import { ResponseWriter } from './response-writer.js';
import type { ServerStream } from './server-stream.js';

/**
 * A channel passes through these states in order, and may skip some. While it is `draining`, it
 * refuses new calls, and ends once those in flight have their responses.
 */
type ChannelState = 'handshake' | 'open' | 'draining' | 'ended';

export class ServerChannel {
  readonly #ledger: ChannelLedger;
  readonly #writer: ResponseWriter;
  readonly #dispatcher: CallDispatcher;
  #state: ChannelState = 'handshake';
  #receivedFrames = 0;
  #isProgressReportScheduled = false;

  constructor(
    private readonly stream: ServerStream,
    private readonly host: ChannelHost,
    private readonly ports: ChannelPorts,
    private readonly onEnd: (channel: ServerChannel) => void,
  ) {
    const { clock, timers, log, sizes } = ports;
    const onRelease = (): void => this.#updateFlow();
    const ledger = new ChannelLedger(ports.budget, {
      onFlow: (flow) => (flow === 'paused' ? stream.pause() : stream.resume()),
      onEvicted: (reason) => this.#onEvicted(reason),
    });
    const writer = new ResponseWriter({ stream, ledger, sender: host.sender, timers, onRelease });
    this.#ledger = ledger;
    this.#writer = writer;
    this.#dispatcher = new CallDispatcher({
      clock,
      timers,
      log,
      sizes,
      host,
      ledger,
      writer,
      onRelease,
      logRefusal: (code, message) => this.#logRefusal(code, message),
    });
    const frames = new FrameSplitter(ports.maxMessageBytes, {
      // Join the chunks. Otherwise a record that spans chunks would be copied, while its key, a
      // view, would still keep a whole chunk in memory.
      onFrame: (chunks) => withoutStackTraces(() => this.#onFrame(joinChunks(chunks))),
      onPartialFrame: (bytes) => this.#onPartialFrame(bytes),
      onTooLarge: (problem) => this.#abort(new KvError('OVERLOADED', problem)),
    });
    stream.listen({
      onData: (chunk) => frames.push(chunk),
      onHalfClose: () => this.#startDraining(),
      onClose: () => this.#finish(),
    });
  }

  /** The id of the node at the other end, or empty for an SDK. */
  get peerNodeId(): string {
    return this.#dispatcher.peerNodeId;
  }

  get inFlight(): number {
    return this.#ledger.calls;
  }

  /** The number of this channel's calls that have had to wait for memory. */
  get memoryWaits(): number {
    return this.#ledger.waits;
  }

  /** Tells the client to send no more calls, responds to those in flight, and ends the stream. */
  drain(): void {
    if (this.#state === 'open') this.#writer.writeClosing();
    this.#startDraining();
  }

  /**
   * A client cannot see whether a large frame is getting through. On a slow link it would consider
   * this node silent, and send the frame again. So if a frame stays incomplete, the server sends an
   * empty frame to report progress.
   */
  #onPartialFrame(bytes: number): void {
    this.#ledger.setPartialFrame(bytes);
    if (this.#isProgressReportScheduled || this.#state === 'handshake') return;
    this.#isProgressReportScheduled = true;
    const framesBefore = this.#receivedFrames;
    this.ports.timers.after(SLOW_FRAME_MS, () => {
      this.#isProgressReportScheduled = false;
      const isSameFrame = this.#receivedFrames === framesBefore;
      if (isSameFrame && this.#state !== 'ended') this.#writer.writeProgress();
    });
  }

  #onFrame(bytes: Uint8Array): void {
    this.#receivedFrames++;
    this.#ledger.setPartialFrame(0);
    if (this.#state === 'ended') return;
    const arrivedAtMs = this.ports.clock.monotonicMs();
    let frame: v1.CallFrame;
    try {
      frame = decodeCallFrame(bytes);
    } catch (error) {
      if (error instanceof KvError) return this.#abort(error);
      return this.#abortForField('frame', `not a valid quorate.v1.CallFrame (${messageOf(error)})`);
    }
    const { hello, calls, cancelled } = frame;
    if (this.#state === 'handshake') this.#greet(hello as v1.Hello | null);
    else if (hello) this.#abortForField('hello', 'only the first frame of a channel may carry it');
    // The writes of batches count as calls too, because each takes as much memory.
    let callCount = calls.length;
    for (let i = 0; i < calls.length; i++) {
      const call = calls[i] as v1.Call;
      // Only the first write of a batch has a body, which holds the other writes.
      if (isWrite(call) && call.body.length > 0)
        callCount += this.#onBatch(call, MAX_MESSAGES - callCount, arrivedAtMs);
      else this.#onCall(call, arrivedAtMs);
    }
    for (let i = 0; i < cancelled.length; i++) this.#dispatcher.cancel(cancelled[i] as number);
    this.#updateFlow();
  }

  /** Opens the channel, or aborts it. */
  #greet(hello: v1.Hello | null): void {
    if (!hello) return this.#abortForField('hello', 'the first frame of a channel must carry it');
    const welcome = this.host.greet(hello, this.#dispatcher);
    if (welcome instanceof Error) return this.#abort(welcome);
    this.#state = 'open';
    this.#dispatcher.peerNodeId = hello.nodeId;
    this.#writer.writeWelcome(welcome);
  }

  /**
   * The writes of a batch share the fields of `call`. Its body has the other keys and records.
   * Returns the number of those other writes, which may not exceed `maxWrites`.
   */
  #onBatch(call: v1.Call, maxWrites: number, arrivedAtMs: number): number {
    if (this.#state === 'ended') return 0;
    let tail: readonly Uint8Array[];
    try {
      tail = decodeBatchTail(call);
      if (tail.length / 2 > maxWrites) throw tooManyError('calls');
    } catch (error) {
      this.#abort(toKvError(error));
      return 0;
    }
    call.body = NO_BYTES;
    this.#onCall(call, arrivedAtMs);
    for (let i = 0; i < tail.length; i += 2) {
      // `ChannelHost.start` keeps no reference to the message, so it can be reused.
      call.id += 1;
      call.key = tail[i] as Uint8Array;
      call.record = tail[i + 1] as Uint8Array;
      this.#onCall(call, arrivedAtMs);
    }
    return tail.length / 2;
  }

  #onCall(call: v1.Call, arrivedAtMs: number): void {
    if (this.#state === 'ended') return;
    const { id } = call;
    if (id === 0) return this.#abortForField('calls.id', 'must not be 0');
    if (this.#dispatcher.has(id))
      return this.#abortForField('calls.id', `${id} is already in use by another call`);
    if (this.#state === 'open') this.#dispatcher.admit(call, arrivedAtMs);
    else this.#dispatcher.refuse(call, 'UNAVAILABLE', 'the node is stopping');
  }

  #startDraining(): void {
    if (this.#state === 'ended') return;
    this.#state = 'draining';
    this.#updateFlow();
  }

  /** Pauses or resumes reading. Ends a draining stream once all responses have been sent. */
  #updateFlow(): void {
    if (this.#state === 'draining' && this.#ledger.calls === 0 && this.#writer.isEmpty) {
      this.#finish();
      this.stream.end();
    } else if (this.#state !== 'ended') this.#ledger.updateFlow();
  }

  #abortForField(field: string, problem: string): void {
    this.#abort(invalidArgument(field, problem));
  }

  #abort(error: KvError): void {
    if (this.#state === 'ended') return;
    this.#logRefusal(error.code, errorToStatus(error, this.host.nodeId).details);
    this.#finish();
    this.stream.end(error);
  }

  /** Destroys the connection, because a gRPC status would only wait behind the unsent frames. */
  #onEvicted(reason: string): void {
    this.#logRefusal('OVERLOADED', reason);
    this.stream.destroy();
    this.#finish();
  }

  /** Releases the channel's memory, and cancels its remaining calls. Every ending leads here. */
  #finish(): void {
    if (this.#state === 'ended') return;
    this.#state = 'ended';
    this.#writer.close();
    this.#ledger.close();
    // Unread data would block the connection.
    this.stream.resume();
    this.onEnd(this);
    this.#dispatcher.abandon();
  }

  #logRefusal(code: ErrorCode, message: string): void {
    this.ports.refusals.record(code, this.stream.remoteAddress, message);
  }
}

function isWrite({ kind }: v1.Call): boolean {
  return kind === v1.CallKind.CALL_PUT || kind === v1.CallKind.CALL_APPLY;
}
