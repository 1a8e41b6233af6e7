import type { Socket } from 'node:net';
import {
  CallCredentials,
  ChannelCredentials,
  type ChannelOptions,
  type Client,
  type StatusObject,
} from '@grpc/grpc-js';
import { KvError, type Outcome } from '../../core/errors.js';
import { systemTimers } from '../../io/ports/timers.js';
import { abortableClient } from './abortable-dial.js';
import { fromGrpcStatus } from '../messages/status.js';
import { dial, sameTarget, type DialOptions, type OwnSocket } from '../tls/dial.js';
import { peek, refusalIn } from '../tls/refusal.js';

type SecureConnector = ReturnType<ChannelCredentials['_createSecureConnector']>;

const ASK_WHY_MS = 2_000;

/** What an attempt to connect waits for: the addresses of a name, a TCP connection, or the node. */
export type ConnectStep = 'lookup' | 'dial' | 'greeting';

/**
 * TCP or TLS with sockets that can be destroyed. Closing a gRPC client only half-closes its sockets
 * and waits for the other side. A stopped process never answers, so each attempt to reach it would
 * leave a socket open.
 */
export class CuttableCredentials extends ChannelCredentials {
  readonly #sockets = new Set<Socket>();
  readonly #endpoint: string;
  readonly #tls: DialOptions | undefined;
  readonly #cut = new AbortController();
  #onStep: ((step: ConnectStep) => void) | undefined;
  #lastPlain: Socket | undefined;
  /** Finds out whether the last attempt to connect was refused. */
  #findRefusal: (() => Promise<KvError | undefined>) | undefined;

  constructor(endpoint: string, tls?: DialOptions) {
    super();
    this.#endpoint = endpoint;
    this.#tls = tls;
  }

  /** A client with these credentials. `onStep` is told when an attempt to connect gets further. */
  client(options: ChannelOptions, onStep?: (step: ConnectStep) => void): Client {
    this.#onStep = onStep;
    const dialing = { signal: this.#cut.signal, onLookedUp: () => onStep?.('dial') };
    return abortableClient(this.#endpoint, this, options, dialing);
  }

  /** The error of a failed call. If its connection was refused, this says why; gRPC does not. */
  async explain(status: StatusObject, outcome: Outcome): Promise<KvError> {
    const wasNotSent = status.details.startsWith('No connection established');
    const refusal = wasNotSent ? await this.#findRefusal?.() : undefined;
    return refusal ?? fromGrpcStatus(status, this.#endpoint, outcome);
  }

  /** Destroys all sockets, also those that are still connecting. Close the client first. */
  cut(): void {
    // Newest first, so that TLS ends before the TCP socket below it. `dial` says why.
    for (const socket of [...this.#sockets].reverse()) socket.destroy();
    this.#cut.abort();
  }

  override compose(): never {
    throw new Error('Calls carry no credentials of their own.');
  }

  override _isSecure(): boolean {
    return this.#tls !== undefined;
  }

  override _equals(other: ChannelCredentials): boolean {
    return this === other;
  }

  override _createSecureConnector(): SecureConnector {
    const none = CallCredentials.createEmpty();
    return {
      // gRPC asks before each dial, also for a client that has been closed.
      waitForReady: async () => this.#cut.signal.throwIfAborted(),
      getCallCredentials: () => none,
      destroy() {},
      // gRPC destroys the socket if this rejects.
      connect: async (tcp) => {
        const socket = await this.#connect(this.#own(tcp));
        return { socket, secure: 'encrypted' in socket };
      },
    };
  }

  async #connect(tcp: Socket): Promise<Socket> {
    this.#findRefusal = undefined;
    this.#onStep?.('greeting');
    if (this.#tls === undefined) {
      const again = sameTarget(tcp);
      // gRPC repeats a slow attempt at once, before it reports that the attempt has failed.
      const failed = this.#lastPlain?.bytesRead ? this.#lastPlain : tcp;
      this.#lastPlain = tcp;
      let asked: Promise<KvError | undefined> | undefined;
      this.#findRefusal = () => (asked ??= this.#askWhy(failed, again).catch(() => undefined));
      return tcp;
    }
    try {
      return await dial(tcp, this.#endpoint, this.#tls, this.#own);
    } catch (error) {
      if (error instanceof KvError) this.#findRefusal = () => Promise.resolve(error);
      throw error;
    }
  }

  /**
   * Without TLS the client must speak first, so HTTP/2 has the socket by the time a refusal comes,
   * and discards it. This asks again, with only the first byte of the HTTP/2 preface.
   */
  async #askWhy(failed: Socket, again: () => Socket): Promise<KvError | undefined> {
    if (failed.bytesRead === 0) return undefined;
    const socket = this.#own(again());
    const cancel = systemTimers.after(ASK_WHY_MS, () => socket.destroy());
    try {
      socket.write('P');
      return refusalIn(await peek(socket), this.#endpoint);
    } finally {
      cancel();
      socket.destroy();
    }
  }

  readonly #own: OwnSocket = (socket) => {
    socket.on('error', () => socket.destroy());
    if (this.#cut.signal.aborted) {
      socket.destroy();
      throw new Error('The connection has been cut.');
    }
    this.#sockets.add(socket);
    return socket.once('close', () => this.#sockets.delete(socket));
  };
}
