import {
  connectivityState,
  status as grpcStatus,
  type Client,
  type ClientDuplexStream,
  type StatusObject,
} from '@grpc/grpc-js';
import { KvError, messageOf } from '../../core/errors.js';
import type { Limits } from '../../core/limits.js';
import { CuttableCredentials, type ConnectStep } from './cuttable-credentials.js';
import { FrameReader } from './frame-reader.js';
import { FrameStream } from './frame-stream.js';
import { http2OfClient } from './http2-streams.js';
import type { FrameWriter } from './frame-writer.js';
import { clientOptions, maxMessageBytes } from '../client/grpc-options.js';
import { v1 } from '../messages/messages.js';
import { asIs } from '../messages/services.js';
import type { DialOptions } from '../tls/dial.js';

/**
 * HTTP/2 buffers what it cannot write yet. Beyond this size the channel keeps calls itself, because
 * it can then still report them as not sent.
 */
const MAX_UNWRITTEN_BYTES = 1024 * 1024;

export interface ClientStreamOptions {
  /** `host:port`. */
  readonly endpoint: string;
  /** The gRPC path of the channel. */
  readonly path: string;
  readonly limits: Limits;
  /** Without it, the connection has no TLS. */
  readonly tls?: DialOptions | undefined;
  readonly listener: ClientStreamListener;
}

export interface ClientStreamListener {
  /** Called when connecting has come to this step. */
  onStep(step: ConnectStep): void;
  /** Called when the connection is established. What was written before is sent now. */
  onConnected(): void;
  onFrame(frame: v1.AnswerFrame): void;
  /** A part of a frame has come, and the rest has not. */
  onPart(): void;
  /** Called when the stream takes frames again after pushing back. */
  onWritable(): void;
  /** Called when the stream has ended. No other call follows. */
  onEnd(why: KvError): void;
}

/** One stream of frames over its own connection. The two end together. */
export class ClientStream {
  readonly #endpoint: string;
  readonly #listener: ClientStreamListener;
  readonly #credentials: CuttableCredentials;
  readonly #client: Client;
  readonly #stream: ClientDuplexStream<Buffer, Buffer>;
  readonly #frames: FrameStream;
  #unwrittenBytes = 0;
  #pushedBack = false;
  #over = false;

  constructor(options: ClientStreamOptions) {
    const { endpoint, path, limits, listener } = options;
    this.#endpoint = endpoint;
    this.#listener = listener;
    this.#credentials = new CuttableCredentials(endpoint, options.tls);
    this.#client = this.#credentials.client(
      {
        ...clientOptions(limits),
        // The channel decides when to connect again. gRPC would repeat a slow attempt at once.
        'grpc.initial_reconnect_backoff_ms': 10_000,
        'grpc.max_reconnect_backoff_ms': 10_000,
      },
      (step) => {
        if (!this.#over) listener.onStep(step);
      },
    );
    this.#awaitReady();
    this.#stream = this.#client.makeBidiStreamRequest<Buffer, Buffer>(path, asIs, asIs);
    this.#frames = new FrameStream(this.#stream, maxMessageBytes(limits), {
      onFrame: (bytes) => this.#onData(bytes),
      onPart: () => listener.onPart(),
      onTooLarge: (problem) => this.#end(this.#failure(`sent ${problem}`)),
    });
    // Only the greeting is written before the node has answered, so no frame overtakes another.
    this.#stream.on('metadata', () => this.#frames.bypass(http2OfClient(this.#stream)));
    // Errors also arrive as a status.
    this.#stream.on('error', () => {});
    this.#stream.on('status', (status: StatusObject) => this.#onStatus(status));
  }

  /** Whether its buffer is full. Frames written now would only wait. */
  get pushedBack(): boolean {
    return this.#pushedBack;
  }

  write(frame: FrameWriter): void {
    const { size } = frame;
    this.#unwrittenBytes += size;
    this.#frames.write(frame, () => {
      this.#unwrittenBytes -= size;
      if (this.#pushedBack) this.#settleFlow();
    });
    this.#pushedBack = this.#unwrittenBytes > MAX_UNWRITTEN_BYTES;
  }

  /** Ends the stream. The listener is not called any more. */
  cancel(): void {
    this.#over = true;
    this.#stream.cancel();
    this.#client.close();
    this.#credentials.cut();
  }

  /** `waitForReady` of grpc-js would make the client dial again after it has been closed. */
  #awaitReady(): void {
    if (this.#over) return;
    const channel = this.#client.getChannel();
    const state = channel.getConnectivityState(false);
    if (state === connectivityState.READY) this.#listener.onConnected();
    else channel.watchConnectivityState(state, Infinity, () => this.#awaitReady());
  }

  #settleFlow(): void {
    if (!this.#pushedBack || this.#over) return;
    if (this.#unwrittenBytes > MAX_UNWRITTEN_BYTES / 2) return;
    this.#pushedBack = false;
    this.#listener.onWritable();
  }

  #onData(bytes: Uint8Array): void {
    if (this.#over) return;
    let frame: v1.AnswerFrame;
    try {
      frame = v1.AnswerFrame.decode(new FrameReader(bytes));
    } catch (cause) {
      this.#end(this.#failure(`sent a malformed frame (${messageOf(cause)})`));
      return;
    }
    this.#listener.onFrame(frame);
  }

  #end(why: KvError): void {
    if (this.#over) return;
    this.cancel();
    this.#listener.onEnd(why);
  }

  #onStatus(status: StatusObject): void {
    if (status.code === grpcStatus.OK) this.#end(this.#failure('ended the channel'));
    else void this.#credentials.explain(status, 'unknown').then((why) => this.#end(why));
  }

  #failure(what: string): KvError {
    const node = this.#endpoint;
    return new KvError('UNAVAILABLE', `${node} ${what}`, { outcome: 'unknown', node });
  }
}
