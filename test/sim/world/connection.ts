// Simulates DNS, TCP, TLS and HTTP/2. A connection is a pair of byte streams. The real channel
// client uses one end, and the real channel server the other.

import { KvError } from '../../../src/core/errors.js';
import type {
  ServerStream,
  ServerStreamListener,
} from '../../../src/wire/channel/server-stream.js';
import {
  MAX_WINDOW_BYTES,
  SERVER_WINDOW_BYTES,
} from '../../../src/wire/connection/grpc-options.js';
import type {
  ConnectionEvents,
  Transport,
  TransportDialer,
  WriteFrame,
} from '../../../src/wire/connection/transport.js';
import type { FrameWriter } from '../../../src/wire/messages/frame-writer.js';
import { errorFromStatus, errorToStatus } from '../../../src/wire/messages/status.js';
import { ByteStream } from './byte-stream.js';
import type { Listener, Network, OpenConnection } from './network.js';
import type { SimProcess } from './process.js';

/** Resolves an endpoint to a machine. */
export type HostOf = (endpoint: string) => number | undefined;

export function createDialer(
  network: Network,
  process: SimProcess,
  hostOf: HostOf,
): TransportDialer {
  process.onDeath(() => network.died(process));
  return ({ endpoint }, events) => {
    const host = hostOf(endpoint);
    if (host === undefined) throw new Error(`no machine has the endpoint ${endpoint}`);
    const client = new ClientEnd(process, endpoint, events);
    process.post(0, () => client.dial(network, host));
    return client;
  };
}

class ClientEnd implements Transport {
  failure: KvError | undefined;
  readonly blockedBytes = 0;
  readonly isDraining = false;
  readonly acceptsStreams = true;
  readonly resolvedAddress = undefined;
  #connection: SimConnection | undefined;

  constructor(
    readonly process: SimProcess,
    readonly endpoint: string,
    private readonly events: ConnectionEvents,
  ) {}

  get receivedBytes(): number {
    return this.#connection?.toClient.receivedBytes ?? 0;
  }

  dial(network: Network, host: number): void {
    const isWanted = (): boolean => this.failure === undefined;
    if (!isWanted()) return;
    this.events.onStep('dial');
    network.dial(this.process, host, isWanted, (listener) => {
      if (listener === undefined) return this.end('refused the connection');
      this.process.say(`connection open to ${listener.process.name}`);
      this.#connection = new SimConnection(network, this, listener);
      this.events.onStep('greeting');
      this.events.onConnected();
    });
  }

  openChannel(path: string, onData: (chunk: Uint8Array) => void): WriteFrame {
    const connection = this.#connection as SimConnection;
    const { toServer, toClient, listener } = connection;
    toServer.signal(() => listener.accept(path, connection, this));
    toClient.onData = (chunk) => {
      if (this.failure === undefined) onData(chunk);
    };
    return (frame, onWritten) => toServer.write(frame.toGrpcChunks(), onWritten);
  }

  ping(onAcknowledged: (roundTripMs: number) => void): void {
    const { toServer, toClient } = this.#connection as SimConnection;
    const { clock } = this.process;
    const sentAtMs = clock.monotonicMs();
    const acknowledge = (): void => {
      if (this.failure === undefined) onAcknowledged(clock.monotonicMs() - sentAtMs);
    };
    toServer.signal(() => toClient.signal(acknowledge));
  }

  end(reason: KvError | string): void {
    if (this.failure !== undefined) return;
    const node = this.endpoint;
    this.failure =
      typeof reason === 'string'
        ? new KvError('UNAVAILABLE', `${node} ${reason}`, { node })
        : reason;
    this.process.say(`connection broken: ${this.failure.message}`);
    this.#connection?.break(0);
    this.events.onEnd(this.failure);
  }
}

/** An established connection, which is also the server's end. */
class SimConnection implements ServerStream, OpenConnection {
  readonly toServer: ByteStream;
  readonly toClient: ByteStream;
  readonly processes: readonly SimProcess[];
  readonly remoteAddress: string;
  #reader: ServerStreamListener | undefined;

  constructor(
    private readonly network: Network,
    private readonly client: ClientEnd,
    readonly listener: Listener,
  ) {
    this.toServer = new ByteStream(
      network,
      client.process,
      listener.process,
      network.windowBytes ?? SERVER_WINDOW_BYTES,
    );
    this.toClient = new ByteStream(
      network,
      listener.process,
      client.process,
      network.windowBytes ?? MAX_WINDOW_BYTES,
    );
    this.toServer.onData = (chunk) => this.#reader?.onData(chunk);
    this.processes = [client.process, listener.process];
    this.remoteAddress = client.process.name;
    network.connections.add(this);
  }

  listen(reader: ServerStreamListener): void {
    this.#reader = reader;
  }

  write(frame: FrameWriter, onWritten: () => void): void {
    this.toClient.write(frame.toGrpcChunks(), onWritten);
  }

  pause(): void {
    this.toServer.pause();
  }

  resume(): void {
    this.toServer.resume();
  }

  end(error?: KvError): void {
    const { client, listener } = this;
    const status = error && errorToStatus(error, listener.process.name);
    const failure = status && errorFromStatus(status, client.endpoint, 'unknown');
    this.toClient.end(() => client.end(failure ?? 'ended the channel'));
  }

  destroy(): void {
    this.#reader = undefined;
    this.break(0);
  }

  break(lostShare: number): void {
    this.network.connections.delete(this);
    this.toClient.break(lostShare, () => this.client.end('closed the connection'));
    this.toServer.break(lostShare, () => this.#reader?.onClose());
  }
}
