import dns from 'node:dns';
import { once } from 'node:events';
import { connect as connectHttp2, type ClientHttp2Session } from 'node:http2';
import { connect as connectTcp, isIP, type Socket } from 'node:net';
import { KvError, messageOf } from '../../core/errors.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import { MAX_WINDOW_BYTES } from './grpc-options.js';
import { dial, type TrackSocket } from '../tls/dial.js';
import { peek, parseRefusal } from '../tls/refusal.js';
import { beginCall, writeFrame } from './grpc-call.js';
import type {
  ConnectionEvents,
  TransportDialer,
  DialTarget,
  Transport,
  WriteFrame,
} from './transport.js';

/**
 * If a name has several addresses, the next one is dialed in parallel after this delay (Happy
 * Eyeballs, RFC 8305).
 */
const NEXT_ADDRESS_DELAY_MS = 250;
const HTTP2_PREFACE = 'PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n';

const SOCKET_ERRORS: Readonly<Record<string, string>> = {
  ECONNREFUSED: 'connection refused',
  ECONNRESET: 'connection reset',
  EHOSTUNREACH: 'no route to the host',
  ENETUNREACH: 'no route to its network',
  ETIMEDOUT: 'the connection attempt timed out',
};

export const dialNode: TransportDialer<NodeConnection> = (target, events) =>
  new NodeConnection(target, events);

/**
 * One HTTP/2 client connection to a node. It starts connecting when it is constructed, and never
 * reconnects. `ConnectionManager` creates a new one for each attempt.
 *
 * 1. `#connect` resolves the host name, and dials its addresses with staggered starts.
 * 2. `#dial` opens TCP, optional TLS, and HTTP/2 to one address.
 * 3. `#adoptSession` keeps the first dial that succeeds, and cancels the others.
 * 4. `end` is called when all dials have failed, or when the connection closes.
 */
export class NodeConnection implements Transport {
  /** Set before `onConnected`. */
  session!: ClientHttp2Session;
  failure: KvError | undefined;
  /**
   * One entry for each address that is being dialed. An entry lists the sockets opened for that
   * address (TCP, then TLS), oldest first. Removing an entry cancels its dial. Once connected, only
   * the winner's entry remains.
   */
  readonly #dials = new Set<Socket[]>();
  #tcp: Socket | undefined;
  #cancelNextAddress: CancelTimer | undefined;
  /** Whether any address has accepted a TCP connection. */
  #hasTcpConnected = false;

  constructor(
    readonly target: DialTarget,
    private readonly events: ConnectionEvents,
  ) {
    this.#connect().catch((error: unknown) => this.end(this.#toConnectionError(error)));
  }

  get resolvedAddress(): string | undefined {
    const { remoteAddress: ip, remotePort: port } = this.#tcp ?? {};
    return ip && (isIP(ip) === 6 ? `[${ip}]:${port}` : `${ip}:${port}`);
  }

  get receivedBytes(): number {
    return this.#tcp?.bytesRead ?? 0;
  }

  /** Node.js has no public API for this. */
  get blockedBytes(): number {
    const handle = Reflect.get(this.#tcp ?? {}, '_handle') as { writeQueueSize?: number } | null;
    return handle?.writeQueueSize ?? 0;
  }

  get isDraining(): boolean {
    return this.session.closed;
  }

  get acceptsStreams(): boolean {
    return !this.session.closed && !this.session.destroyed;
  }

  openChannel(path: string, onData: (chunk: Uint8Array) => void): WriteFrame {
    let sentBytes = 0;
    const stream = beginCall(this, {
      path,
      // If the stream fails, the calls that were written to it may or may not have taken effect.
      outcome: 'unknown',
      sentBytes: () => sentBytes,
      onEnd: (failure) => this.end(failure ?? 'ended the channel'),
    }).on('data', onData);
    return (frame, onWritten) => {
      sentBytes += frame.size;
      writeFrame(stream, frame, onWritten);
    };
  }

  ping(onAcknowledged: (roundTripMs: number) => void): void {
    if (this.session.destroyed) return;
    this.session.ping((error, roundTripMs) => {
      if (error === null) onAcknowledged(roundTripMs);
    });
  }

  /** The sockets are destroyed, because a frozen node would never complete a graceful close. */
  end(reason: KvError | string): void {
    if (this.failure !== undefined) return;
    this.failure = typeof reason === 'string' ? this.#unavailableError(` ${reason}`) : reason;
    this.#endDials();
    this.events.onEnd(this.failure);
  }

  /** Resolves the host, and races its addresses. The first to complete the HTTP/2 setup wins. */
  async #connect(): Promise<void> {
    // Matches `host:port` and `[IPv6]:port`.
    const [, host = '', port] = /^\[?(.*?)\]?:(\d+)$/.exec(this.target.endpoint) ?? [];
    if (host === '') throw this.#unavailableError(' is not host:port');
    const addresses = rotateAddresses(await resolveHost(host), this.target.random.fraction());
    if (this.failure !== undefined) return;
    this.events.onStep('dial');
    let refusal: KvError | undefined;
    // Runs at the start, after each `NEXT_ADDRESS_DELAY_MS`, and whenever a dial fails.
    const dialNext = (): void => {
      const address = addresses.shift();
      if (address === undefined) return;
      this.#cancelNextAddress?.();
      if (addresses.length > 0)
        this.#cancelNextAddress = this.target.timers.after(NEXT_ADDRESS_DELAY_MS, dialNext);
      const sockets: Socket[] = [];
      this.#dials.add(sockets);
      this.#dial(address, Number(port), sockets)
        // A dial that is no longer in `#dials` was cancelled, so its result is ignored.
        .then((session) => this.#dials.has(sockets) && this.#adoptSession(session, sockets))
        .catch((error: unknown) => {
          if (!this.#dials.has(sockets)) return;
          this.#dials.delete(sockets);
          destroySockets(sockets);
          // A refusal by a node is more informative than the socket error of another address.
          if (error instanceof KvError) refusal = error;
          const mayStillConnect = addresses.length > 0 || this.#dials.size > 0;
          if (mayStillConnect) dialNext();
          else this.end(this.#toConnectionError(refusal ?? error));
        });
    };
    dialNext();
  }

  /**
   * Connects to one address. A frozen node still accepts TCP connections, so this resolves only
   * when the node has sent its HTTP/2 settings.
   */
  async #dial(host: string, port: number, sockets: Socket[]): Promise<ClientHttp2Session> {
    const { endpoint, tls } = this.target;
    // Registers a socket for cleanup, and destroys it at once if this dial has been cancelled.
    const trackSocket: TrackSocket = (socket) => {
      sockets.push(socket.on('error', () => socket.destroy()));
      return this.#dials.has(sockets) ? socket : socket.destroy();
    };
    const openTcp = async (): Promise<Socket> => {
      const socket = trackSocket(connectTcp({ host, port, noDelay: true }));
      await once(socket, 'connect');
      return socket;
    };
    const tcp = await openTcp();
    if (!this.#hasTcpConnected && this.failure === undefined) this.events.onStep('greeting');
    this.#hasTcpConnected = true;
    // `dial` performs the TLS handshake. During a migration to TLS, it may instead fall back to a
    // new plain connection from `openTcp`.
    const socket = tls === undefined ? tcp : await dial(tcp, endpoint, tls, trackSocket, openTcp);
    try {
      return await beginHttp2(socket);
    } catch (error) {
      const hasReceivedPlainData = tls === undefined && tcp.bytesRead > 0;
      const isCancelled = !this.#dials.has(sockets);
      if (!hasReceivedPlainData || isCancelled) throw error;
      // The node may have refused this client with a line of plain text, which the HTTP/2 client
      // has discarded. Connect again to read that line. Without TLS the client must speak first, so
      // send the HTTP/2 preface.
      const probeSocket = await openTcp();
      probeSocket.write(HTTP2_PREFACE);
      throw parseRefusal(await peek(probeSocket), endpoint) ?? error;
    }
  }

  /** Keeps the winning dial, and destroys the sockets of all others. */
  #adoptSession(session: ClientHttp2Session, sockets: Socket[]): void {
    this.#dials.delete(sockets);
    this.#endDials();
    this.#dials.add(sockets);
    this.session = session;
    // Only a TLS socket has the property `encrypted`.
    this.#tcp = sockets.findLast((socket) => !('encrypted' in socket));
    if (session.closed || session.destroyed) return this.end('closed the connection');
    session.setLocalWindowSize(MAX_WINDOW_BYTES);
    session.on('error', (error) => this.end(this.#toConnectionError(error)));
    session.on('close', () => this.end('closed the connection'));
    this.events.onConnected();
  }

  #endDials(): void {
    this.#cancelNextAddress?.();
    for (const sockets of this.#dials) destroySockets(sockets);
    this.#dials.clear();
  }

  #toConnectionError(error: unknown): KvError {
    if (error instanceof KvError) return error;
    const { code = '', syscall } = error as NodeJS.ErrnoException;
    if (syscall === 'getaddrinfo') return this.#unavailableError(': its name cannot be resolved');
    // Only the error of a system call has a code that is worth reporting as `socketError`.
    const socketError = syscall === undefined ? undefined : code;
    return this.#unavailableError(`: ${SOCKET_ERRORS[code] ?? messageOf(error)}`, socketError);
  }

  #unavailableError(what: string, socketError?: string): KvError {
    const node = this.target.endpoint;
    return new KvError('UNAVAILABLE', node + what, { node, socketError });
  }
}

/** Starts HTTP/2 on the socket, and resolves when the server has sent its settings. */
function beginHttp2(socket: Socket): Promise<ClientHttp2Session> {
  return new Promise((resolve, reject) => {
    // The URL is a placeholder, because each call sets its own authority. A client reads
    // immediately, so its large window costs no memory.
    const session = connectHttp2('http://node', {
      createConnection: () => socket,
      settings: { initialWindowSize: MAX_WINDOW_BYTES },
      // Node.js counts unsent requests against this limit, and rejects their responses once it is
      // exceeded.
      maxSessionMemory: Number.MAX_SAFE_INTEGER,
    });
    session.on('error', reject).once('remoteSettings', () => resolve(session));
    session.once('close', () => reject(new Error('it closed the connection')));
  });
}

/**
 * Destroys the newest socket first, so that TLS closes before its TCP socket. Otherwise Node.js 20
 * can crash.
 */
function destroySockets(sockets: readonly Socket[]): void {
  for (const socket of sockets.toReversed()) socket.destroy();
}

const pendingLookups = new Map<string, Promise<readonly string[]>>();

/**
 * Resolves a host name. A lookup cannot be cancelled: it occupies a pool thread, and keeps the
 * process alive, until the name server responds or the system gives up. So concurrent lookups of a
 * name are shared.
 */
function resolveHost(host: string): Promise<readonly string[]> {
  if (isIP(host) !== 0) return Promise.resolve([host]);
  const lookup =
    pendingLookups.get(host) ??
    dns.promises
      .lookup(host, { all: true })
      .then((found) => found.map(({ address }) => address))
      .finally(() => pendingLookups.delete(host));
  pendingLookups.set(host, lookup);
  return lookup;
}

/**
 * Reorders the addresses to start at a random one of the preferred IP family (that of the first
 * address), so that a reconnect may reach another node. `fraction` is a random number from 0 to 1.
 * For example, [a, b, c] with 0.5 becomes [b, c, a].
 */
function rotateAddresses(addresses: readonly string[], fraction: number): string[] {
  const preferred = addresses.filter((address) => isIP(address) === isIP(addresses[0] ?? ''));
  return [...new Set([...preferred.slice(Math.floor(fraction * preferred.length)), ...addresses])];
}
