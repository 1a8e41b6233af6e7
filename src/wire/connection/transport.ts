// The interface between a client and its network. `node-connection.ts` implements it with DNS, TCP,
// TLS and HTTP/2, and the simulation supplies its own.

import type { KvError } from '../../core/errors.js';
import type { ConnectStep } from '../../io/messages/link.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import type { FrameWriter } from '../messages/frame-writer.js';
import type { DialOptions } from '../tls/dial.js';

export interface DialTarget extends Pick<SystemPorts, 'timers' | 'random'> {
  /** `host:port`. */
  readonly endpoint: string;
  /** Undefined for a connection without TLS. */
  readonly tls?: DialOptions | undefined;
}

export interface ConnectionEvents {
  /** Called when connecting moves on to TCP (`dial`), and then to the handshakes (`greeting`). */
  onStep(step: ConnectStep): void;
  /** Called when both sides have started HTTP/2. */
  onConnected(): void;
  /** Called when the connection has ended or failed to open. No event follows it. */
  onEnd(reason: KvError): void;
}

/** Starts opening a connection. No event occurs before this returns. */
export type TransportDialer<C extends Transport = Transport> = (
  target: DialTarget,
  events: ConnectionEvents,
) => C;

/**
 * Unless the stream has ended, `onWritten` is called when the frame has left this process. It must
 * not use the stream synchronously, or Node.js may crash (nodejs/node issue 49147).
 */
export type WriteFrame = (frame: FrameWriter, onWritten: () => void) => void;

/** One connection to a node. It never reconnects. */
export interface Transport {
  /** Why the connection has ended; undefined until then. */
  readonly failure: KvError | undefined;
  /** The `ip:port` that the endpoint resolved to. Undefined until connected. */
  readonly resolvedAddress: string | undefined;
  /** The number of bytes received, including pings and TLS records. */
  readonly receivedBytes: number;
  /** The number of bytes that are waiting for space in the kernel's send buffer. */
  readonly blockedBytes: number;
  /** Whether the node has sent GOAWAY, so that only the open streams continue. */
  readonly isDraining: boolean;
  readonly acceptsStreams: boolean;
  /** Opens the stream of a channel at this gRPC path. When it ends, so does the connection. */
  openChannel(path: string, onData: (chunk: Uint8Array) => void): WriteFrame;
  /** The node acknowledges a ping even while it has paused reading calls. */
  ping(onAcknowledged: (roundTripMs: number) => void): void;
  /** Closes the connection. A string `reason` is appended to the endpoint to form the message. */
  end(reason: KvError | string): void;
}
