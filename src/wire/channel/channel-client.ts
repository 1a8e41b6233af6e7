// The client side of a channel: a long-lived gRPC stream to one node that multiplexes many calls
// and batches them into messages called frames. The SDK uses it to call nodes, and nodes use it to
// call each other.
//
// 1. A `ConnectionManager` connects, and calls `onConnected`, which sends a hello.
// 2. The server's first frame holds a welcome. `#handleWelcome` checks it and opens the channel.
// 3. `send` queues a call, and `#flush` writes the queued calls as frames.
// 4. `onFrame` passes each response to its call.
// 5. If the connection ends, `onDown` fails all calls, and the manager starts again at step 1.

import { KvError, isConnectionRejected, type ErrorCode } from '../../core/errors.js';
import { TRANSFER_GAP_MS } from '../../core/load/tuning.js';
import { FRAME_CUT_BYTES, type Limits } from '../../core/limits.js';
import type { ConnectStep, LinkState, Welcome } from '../../io/messages/link.js';
import type { Incarnations } from '../../io/messages/peer.js';
import { nextTurn } from '../../io/ports/timers.js';
import { incarnationsFromWire } from '../messages/rpc-fields.js';
import { CallTable, DEFAULT_CHANNEL_BOUNDS, type ChannelBounds } from './call-table.js';
import { ClientStream, type ClientStreamListener } from './client-stream.js';
import {
  isForeign,
  ConnectionManager,
  type ConnectionManagerOptions,
  type ConnectionUser,
} from '../connection/connection-manager.js';
import { dialNode } from '../connection/node-connection.js';
import type { TransportDialer, Transport } from '../connection/transport.js';
import { welcomeFromWire } from '../messages/codec.js';
import { FrameWriter, LARGE_RECORD_BYTES, type OutgoingMessage } from '../messages/frame-writer.js';
import { checkWelcome } from '../messages/handshake.js';
import type { v1 } from '../messages/messages.js';
import type { OutgoingCall } from './outgoing-call.js';
import { MAX_BATCH_CALLS, collectBatchTail } from './batch-frame.js';
import { toKvError } from '../messages/status.js';

/**
 * The timeout that is sent with a call is shorter than the caller's by up to this much, so that the
 * server's own, more informative timeout error arrives in time.
 */
const MAX_TIMEOUT_MARGIN_MS = 20;
/**
 * No valid frame responds to more calls than this, because a channel never has that many in flight.
 */
const MAX_RESPONSES_PER_FRAME = 65_536;
/**
 * Calls that time out or are cancelled before they are written stay in the queue. They are removed
 * when they outnumber the calls in flight by more than this.
 */
const MAX_FINISHED_IN_QUEUE = 1_024;
/** `CallTable` resets the id of a call to this value when the call finishes. */
const FINISHED_ID = 0;

export interface ChannelClientOptions extends Omit<ConnectionManagerOptions, 'redials'> {
  /** The gRPC path of the channel. */
  readonly path: string;
  readonly hello: v1.Hello.$Properties;
  /** Validates the server's welcome. Returning an error closes the channel as refused. */
  readonly checkPeer?: (welcome: Welcome) => KvError | undefined;
  /**
   * Like `checkPeer`, but called only when no older connection remains, so it may reset what the
   * owner knows about the server.
   */
  readonly onWelcome?: (welcome: Welcome) => KvError | undefined;
  /** Called when the channel opens, and when it closes or fails to open. */
  readonly onState: (state: LinkState) => void;
  /**
   * For channels between nodes: receives the state that the server reports in each frame, before
   * the frame's responses are delivered. For the first frame, it is called before the channel
   * opens.
   *
   * `incarnations` is undefined if they have not changed.
   */
  readonly onSenderState?: (incarnations: Incarnations | undefined, commitCounter: number) => void;
  /** Whether to keep reconnecting to a node of another cluster or with an incompatible protocol. */
  readonly retryRefused: boolean;
  readonly limits: Limits;
  /** The limits on the calls and bytes in flight. */
  readonly bounds?: ChannelBounds;
  /** Default: the real network. */
  readonly dialer?: TransportDialer;
}

/**
 * Sends calls over a channel, while a `ConnectionManager` opens and replaces the connections. Each
 * call is written at most once. If the stream breaks before the response arrives, the call fails,
 * because only the caller knows whether it is safe to retry.
 */
export class ChannelClient implements ClientStreamListener, ConnectionUser {
  readonly #calls: CallTable;
  readonly #connections: ConnectionManager;
  /** The active stream. A new stream becomes active when its handshake completes. */
  #stream: ClientStream | undefined;
  #state: LinkState | undefined;
  #closed = false;

  /**
   * When the latest hello was sent. The handshake's round trip is used to estimate the server's
   * clock.
   */
  #helloSentAtMs = 0;
  /**
   * When a partially transferred frame last made progress, in either direction. It is -Infinity
   * once a complete frame of responses has arrived.
   */
  #lastProgressAtMs = -Infinity;

  /** Calls that have not been written yet. A call that finishes while queued stays here. */
  #queue: OutgoingCall[] = [];
  /** The ids of cancelled calls, which the next frame reports to the server. */
  #cancelledIds: number[] = [];
  /** Whether a written call was ever cancelled on this channel. */
  #hasCancelled = false;
  #isFlushScheduled = false;

  constructor(private readonly options: ChannelClientOptions) {
    const { endpoint, bounds = DEFAULT_CHANNEL_BOUNDS, dialer = dialNode, clock, timers } = options;
    this.#calls = new CallTable({ endpoint, bounds, clock, timers });
    // A "foreign" node belongs to another cluster, or uses an incompatible protocol.
    const redials = options.retryRefused ? 'always' : 'unless-foreign';
    this.#connections = new ConnectionManager(dialer, { ...options, redials }, this);
    this.#connections.connect();
  }

  /** Undefined until the first connection attempt has finished. */
  get state(): LinkState | undefined {
    return this.#state;
  }

  /** Whether calls can be sent now. */
  get open(): boolean {
    return this.#state?.kind === 'open' && !this.#closed;
  }

  /**
   * Whether a frame is partially transferred and made progress recently, so the node is not silent.
   */
  get isTransferring(): boolean {
    return (
      this.#lastProgressAtMs > -Infinity &&
      this.options.clock.monotonicMs() - this.#lastProgressAtMs < TRANSFER_GAP_MS
    );
  }

  /** What the latest connection attempt is waiting for: DNS, TCP or the handshake. */
  get step(): ConnectStep {
    return this.#connections.step;
  }

  get resolvedAddress(): string | undefined {
    return this.#connections.resolvedAddress;
  }

  /** Skips the reconnect backoff, because the node is known to be running again. */
  reconnectNow(): void {
    this.#connections.reconnectNow();
  }

  get inFlight(): number {
    return this.#calls.size;
  }

  /**
   * Sends the call together with the others of this event loop turn. If no other call is in flight,
   * sends it at the end of the current callback.
   */
  send(call: OutgoingCall): void {
    if (!this.#admit(call)) return;
    this.#queue.push(call);
    // If the server is not reading, timed-out calls accumulate in the queue. The length is compared
    // with twice the calls in flight, because it includes up to that many unfinished calls too.
    if (this.#queue.length > 2 * this.#calls.size + MAX_FINISHED_IN_QUEUE) {
      this.#queue = this.#queue.filter(({ id }) => id !== FINISHED_ID);
    }
    this.#scheduleFlush();
  }

  /**
   * For fault injection: tracks the call as sent but never writes it, so it fails at its deadline
   * as if the network had lost it. Also used to drop the response to a call.
   */
  simulateLoss(call: OutgoingCall): void {
    if (this.#admit(call)) call.written = true;
  }

  /** Cancels a call in flight and notifies the server. The call then fails with CANCELLED. */
  cancel(call: OutgoingCall): void {
    if (call.id === FINISHED_ID) return;
    if (call.written) {
      this.#cancelledIds.push(call.id);
      this.#hasCancelled = true;
      this.#scheduleFlush();
    }
    this.#calls.fail(call, 'CANCELLED', 'the caller canceled the request');
  }

  /**
   * Returns a call in flight that satisfies `matches`. This is slow, because it scans all calls.
   */
  find(matches: (call: OutgoingCall) => boolean): OutgoingCall | undefined {
    return this.#calls.find(matches);
  }

  /**
   * Waits up to `graceMs` for calls in flight, then closes. The remaining calls fail as if the
   * stream had broken. Calling this again can shorten the wait.
   */
  async close(graceMs: number): Promise<void> {
    this.#closed = true;
    const message = `the channel to ${this.options.endpoint} was closed`;
    this.#state = closedState('UNAVAILABLE', message, { willReconnect: false });
    this.#connections.stop();
    await this.#calls.waitUntilIdle(graceMs);
    if (this.#hasCancelled && this.#stream !== undefined) {
      // Deliver the cancellations before closing, or the node would keep a snapshot that a canceled
      // call has created. HTTP/2 writes them at the end of this event loop turn.
      this.#flush();
      await nextTurn(this.options.timers);
    }
    this.#connections.close(new KvError('UNAVAILABLE', message));
  }

  /** Called by `ConnectionManager`, as are `onConnected` and `onDown`. */
  hasCallsInFlight(): boolean {
    return this.#calls.size > 0;
  }

  /** Opens a stream on a new connection and sends the hello. `onFrame` receives the welcome. */
  onConnected(connection: Transport): void {
    this.#helloSentAtMs = this.options.clock.monotonicMs();
    new ClientStream(connection, this.options, this).write(
      new FrameWriter().hello(this.options.hello),
    );
  }

  /** Fails all calls, because the connection has ended or could not be opened. */
  onDown(reason: KvError): void {
    this.#stream = undefined;
    this.#queue = [];
    this.#cancelledIds = [];
    this.#calls.failAll('UNAVAILABLE', reason.message);
    // Keep the error's code if the node is foreign, or if the node or a proxy rejected this client.
    const code =
      isForeign(reason) || isConnectionRejected(reason.code) ? reason.code : 'UNAVAILABLE';
    const willReconnect = !isForeign(reason) || this.options.retryRefused;
    this.#setState(closedState(code, reason.message, { willReconnect }));
  }

  /** Called by `ClientStream`, as are `onFrame` and `onWritable`. */
  onPartialFrame(): void {
    this.#lastProgressAtMs = this.options.clock.monotonicMs();
  }

  onFrame(frame: v1.AnswerFrame, stream: ClientStream): void {
    // A frame from a stream that is not yet active must be that stream's welcome.
    const isStillOpen =
      stream === this.#stream
        ? this.#readSenderState(frame, stream)
        : this.#handleWelcome(frame, stream);
    if (!isStillOpen) return;
    const { answers: responses } = frame;
    // The server sends an empty frame to report that it is still receiving a large frame.
    if (responses.length === 0 && !frame.welcome) this.onPartialFrame();
    else this.#lastProgressAtMs = -Infinity;
    let responseCount = 0;
    for (let i = 0; i < responses.length; i++) {
      const response = responses[i] as v1.Answer;
      // `more` is a count: the same response also applies to that many ids after `response.id`.
      responseCount += 1 + response.more;
      if (response.more >= MAX_BATCH_CALLS || responseCount > MAX_RESPONSES_PER_FRAME)
        return stream.connection.end(`answered ${responseCount} calls in a frame`);
      for (let id = response.id; id <= response.id + response.more; id++) {
        const call = this.#calls.get(id);
        // The call was cancelled or timed out, and its caller has already received an error.
        if (call === undefined) continue;
        this.#calls.remove(call);
        call.onResponse(response);
      }
    }
    if (frame.closing && this.open) this.#onClosing();
  }

  onWritable(): void {
    this.#scheduleFlush();
  }

  /**
   * Handles the first frame of a stream, which must hold the welcome. Returns false if the stream
   * was closed as a result.
   */
  #handleWelcome(frame: v1.AnswerFrame, stream: ClientStream): boolean {
    const { endpoint, checkPeer, onWelcome, clock } = this.options;
    const { connection } = stream;
    if (!frame.welcome) {
      connection.end('sent no handshake in its first frame');
      return false;
    }
    const roundTripMs = clock.monotonicMs() - this.#helloSentAtMs;
    const welcome = welcomeFromWire(frame.welcome);
    // `checkWelcome` refuses an incompatible release. `checkPeer` adds the owner's own checks.
    let refusal = checkWelcome(frame.welcome, endpoint) ?? checkPeer?.(welcome);
    // If this connection was dialed to replace a silent one, `keeps` ends one of the two.
    if (refusal === undefined && !this.#connections.keeps(connection)) return false;
    refusal ??= onWelcome?.(welcome);
    if (refusal !== undefined) {
      connection.end(refusal);
      return false;
    }
    // `accept` makes the connection the active one. It returns false if it is no longer wanted.
    if (!this.#connections.accept(connection, roundTripMs)) return false;
    if (!this.#readSenderState(frame, stream)) return false;
    this.#stream = stream;
    this.#setState({ kind: 'open', welcome, roundTripMs });
    return true;
  }

  /**
   * Passes the sender's state to `onSenderState`. Returns false if the frame was malformed, which
   * closes the channel.
   */
  #readSenderState(frame: v1.AnswerFrame, stream: ClientStream): boolean {
    const { onSenderState } = this.options;
    if (onSenderState === undefined) return true;
    let incarnations: Incarnations | undefined;
    try {
      incarnations = incarnationsFromWire(frame);
    } catch (error) {
      stream.connection.end(`sent a malformed frame (${toKvError(error).message})`);
      return false;
    }
    onSenderState(incarnations, frame.commitCounter);
    return true;
  }

  /**
   * The server is shutting down. It responds to the calls that it has received, then ends the
   * stream.
   */
  #onClosing(): void {
    const message = `${this.options.endpoint} is stopping`;
    for (const call of this.#queue) {
      if (call.id !== FINISHED_ID) this.#calls.fail(call, 'UNAVAILABLE', message);
    }
    this.#queue = [];
    this.#setState(closedState('UNAVAILABLE', message, { willReconnect: true }));
  }

  #setState(state: LinkState): void {
    if (this.#closed) return;
    this.#state = state;
    this.options.onState(state);
  }

  /**
   * Registers the call as in flight. If the channel is closed or full, fails it and returns false.
   */
  #admit(call: OutgoingCall): boolean {
    if (this.open) return this.#calls.admit(call);
    const state = this.#state;
    const reason =
      state?.kind === 'closed'
        ? state.message
        : `${this.options.endpoint} has not completed the handshake yet`;
    this.#calls.failLater(call, 'UNAVAILABLE', `not connected: ${reason}`);
    return false;
  }

  #scheduleFlush(): void {
    if (this.#isFlushScheduled || this.#stream === undefined || this.#stream.isBackpressured)
      return;
    this.#isFlushScheduled = true;
    // As in Nagle's algorithm (RFC 896), a lone call is sent as soon as the current callback ends.
    // If others are in flight, wait for the next event loop turn, so that more calls share the
    // frame.
    if (this.#calls.size <= 1) this.options.timers.afterCallback(this.#flush);
    else this.options.timers.turn(this.#flush);
  }

  /** Writes the queued calls as frames, until the stream applies backpressure. */
  readonly #flush = (): void => {
    this.#isFlushScheduled = false;
    const stream = this.#stream;
    if (stream === undefined || stream.isBackpressured) return;
    const nowMs = this.options.clock.monotonicMs();
    const queue = this.#queue;
    let frame = new FrameWriter(estimateBufferBytes(queue, 0));
    let frameBytes = 0;
    if (this.#cancelledIds.length > 0) {
      frame.addCancelledIds(this.#cancelledIds);
      this.#cancelledIds = [];
    }
    let nextIndex = 0;
    for (; nextIndex < queue.length; nextIndex++) {
      const call = queue[nextIndex] as OutgoingCall;
      // Skip a call that was cancelled or timed out while it was queued.
      if (call.id === FINISHED_ID) continue;
      if (call.deadlineMs <= nowMs) {
        const message = `not sent to ${this.options.endpoint}: the deadline passed in this process`;
        this.#calls.fail(call, 'TIMED_OUT', message);
        continue;
      }
      // The frame is full, so send it and start another.
      if (frameBytes > 0 && frameBytes + call.frameBytes > FRAME_CUT_BYTES) {
        stream.write(frame);
        frame = new FrameWriter(estimateBufferBytes(queue, nextIndex));
        frameBytes = 0;
        if (stream.isBackpressured) break;
      }
      frameBytes += call.frameBytes;
      call.written = true;
      const remainingMs = call.deadlineMs - nowMs;
      const message: OutgoingMessage = call.message(call.id, timeoutToSend(remainingMs));
      // Similar writes that directly follow this call (the tail) travel in the body of its message.
      const tail = collectBatchTail(queue, nextIndex, remainingMs, FRAME_CUT_BYTES - frameBytes);
      if (tail !== undefined) {
        message.body = tail;
        frameBytes += tail.frameBytes;
        // Mark the calls of the tail as written, and advance `nextIndex` past them.
        const last = nextIndex + tail.callCount;
        while (nextIndex < last) (queue[++nextIndex] as OutgoingCall).written = true;
      }
      frame.addCall(message);
    }
    if (!frame.empty) stream.write(frame);
    // Start watching the connection for silence.
    this.#connections.expectResponse();
    this.#queue = nextIndex === queue.length ? [] : queue.slice(nextIndex);
  };
}

/**
 * Estimates the buffer size for the frame that starts at `queue[from]`. Large calls are not
 * counted, because their records are not copied into the buffer.
 */
function estimateBufferBytes(queue: readonly OutgoingCall[], from: number): number {
  let bytes = 0;
  let bufferBytes = 0;
  for (let i = from; i < queue.length && bytes < FRAME_CUT_BYTES; i++) {
    const { frameBytes } = queue[i] as OutgoingCall;
    bytes += frameBytes;
    if (frameBytes < LARGE_RECORD_BYTES) bufferBytes += frameBytes;
  }
  return bufferBytes;
}

/**
 * Returns the timeout for the server: the remaining time minus a margin of up to 10%. It is at
 * least 1 ms, because the server reads 0 as "use the default timeout".
 */
function timeoutToSend(remainingMs: number): number {
  return Math.max(1, Math.floor(remainingMs - Math.min(remainingMs / 10, MAX_TIMEOUT_MARGIN_MS)));
}

function closedState(
  code: ErrorCode,
  message: string,
  { willReconnect }: { readonly willReconnect: boolean },
): LinkState {
  return { kind: 'closed', code, message, fatal: !willReconnect };
}
