import type { KvError } from '../../core/errors.js';
import type { FrameWriter } from '../messages/frame-writer.js';

/**
 * The server's end of the byte stream under a channel. `server/grpc-stream.ts` implements it over
 * HTTP/2, and the simulation supplies its own.
 */
export interface ServerStream {
  /** The client's `ADDRESS:PORT`. */
  readonly remoteAddress: string;
  /** Starts reading. Call this once. */
  listen(listener: ServerStreamListener): void;
  /**
   * Writes one frame. Unless the stream has ended, `onWritten` is called when the frame has left
   * this process. It must not use the stream synchronously, or Node.js may crash.
   */
  write(frame: FrameWriter, onWritten: () => void): void;
  /** Stops reading. The client may still send one flow-control window, which is buffered. */
  pause(): void;
  resume(): void;
  /** Ends the stream after the frames that were written, with `error` as its status. */
  end(error?: KvError): void;
  /** Closes the whole connection at once, and discards unsent frames. */
  destroy(): void;
}

export interface ServerStreamListener {
  /** A chunk may hold several frames, or part of one. */
  onData(chunk: Uint8Array): void;
  /** The client sends no more calls, but still waits for responses. */
  onHalfClose(): void;
  /** No response can reach the client any more. */
  onClose(): void;
}
