import type { Incarnations } from '../../io/messages/peer.js';
import type { Timers } from '../../io/ports/timers.js';
import { FrameWriter } from '../messages/frame-writer.js';
import type { v1 } from '../messages/messages.js';
import type { SenderState } from './channel-host.js';
import type { ChannelLedger } from './channel-ledger.js';
import { fillFrame, type QueuedResponse } from './response-frames.js';
import type { ServerStream } from './server-stream.js';

export interface ResponseWriterOptions {
  readonly stream: Pick<ServerStream, 'write'>;
  /** Counts the channel's calls and memory, and pauses reading when there are too many. */
  readonly ledger: ChannelLedger;
  /** This node's incarnations and commit counter. Undefined if the client is an SDK. */
  readonly sender: SenderState | undefined;
  readonly timers: Timers;
  /** Called when the channel's load has fallen, so that it may resume reading, or end. */
  readonly onRelease: () => void;
}

/** Writes the frames of a server. The responses of one event loop turn share their frames. */
export class ResponseWriter {
  #state: 'idle' | 'scheduled' | 'closed' = 'idle';
  #queue: QueuedResponse[] = [];
  /**
   * The incarnations (this node's own, and those that it knows of other nodes) at the time when the
   * queued responses were produced.
   */
  #queuedIncarnations: Incarnations | undefined;
  /** The incarnations that were last sent to the client. */
  #sentIncarnations: Incarnations | undefined;

  constructor(private readonly options: ResponseWriterOptions) {}

  get isEmpty(): boolean {
    return this.#queue.length === 0;
  }

  /** Queues a response for the next flush, which packs the queue into frames and writes them. */
  add(response: QueuedResponse): void {
    const incarnations = this.options.sender?.incarnations;
    // A frame states one set of incarnations for all its responses. If the set has changed, first
    // send the responses that were produced under the old one.
    if (incarnations !== this.#queuedIncarnations) {
      this.#writeQueue();
      this.#queuedIncarnations = incarnations;
    }
    this.#queue.push(response);
  }

  scheduleFlush(): void {
    if (this.#state !== 'idle') return;
    this.#state = 'scheduled';
    const { ledger, timers } = this.options;
    // If no other call is running, no other response can join this frame, so it need not wait.
    if (ledger.calls === 0) timers.afterCallback(this.#flush);
    else timers.turn(this.#flush);
  }

  writeWelcome(welcome: v1.Welcome.$Properties): void {
    this.#write(this.#newFrame(this.options.sender?.incarnations).welcome(welcome));
  }

  /** Tells the client to send no more calls. */
  writeClosing(): void {
    // Send no new incarnation here, because the queued responses belong to the earlier one.
    const frame = this.#newFrame(/* incarnations */ undefined);
    frame.addClosing();
    this.#write(frame);
  }

  /** Writes an empty frame as a sign of life, unless another frame is still being written. */
  writeProgress(): void {
    if (this.options.ledger.unwrittenBytes === 0)
      this.#write(this.#newFrame(/* incarnations */ undefined));
  }

  /** Discards the queued responses. */
  close(): void {
    this.#state = 'closed';
    this.#queue = [];
  }

  readonly #flush = (): void => {
    if (this.#state === 'closed') return;
    this.#state = 'idle';
    this.options.ledger.flush(this.#writeQueue);
    this.options.onRelease();
  };

  readonly #writeQueue = (): void => {
    const responses = this.#queue;
    const incarnations = this.#queuedIncarnations;
    this.#queue = [];
    for (let next = 0; next < responses.length;) {
      const frame = this.#newFrame(incarnations);
      next = fillFrame(frame, responses, next);
      this.#write(frame);
    }
  };

  /**
   * Creates a frame. Between nodes, a frame starts with this node's commit counter. It also states
   * `incarnations`, unless they are undefined or the client already has them.
   */
  #newFrame(incarnations: Incarnations | undefined): FrameWriter {
    const { sender } = this.options;
    const frame = new FrameWriter();
    if (sender === undefined) return frame;
    frame.addCommitCounter(sender.commitCounter);
    if (incarnations !== undefined && incarnations !== this.#sentIncarnations) {
      this.#sentIncarnations = incarnations;
      frame.addIncarnations(incarnations);
    }
    return frame;
  }

  #write(frame: FrameWriter): void {
    const { stream, ledger, timers, onRelease } = this.options;
    const { size } = frame;
    ledger.startWrite(size);
    stream.write(frame, () => {
      // Freeing the frame's memory may start calls that are waiting for memory. Their responses go
      // in a later flush.
      ledger.endWrite(size);
      if (ledger.flow === 'paused') timers.afterCallback(onRelease);
    });
  }
}
