import dns from 'node:dns';
import { once } from 'node:events';
import { connect as connectHttp2, type ClientHttp2Session } from 'node:http2';
import { connect as connectTcp, isIP, type Socket } from 'node:net';
import { KvError, messageOf } from '../../core/errors.js';
import type { ConnectStep } from '../../io/messages/link.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import { MAX_WINDOW_BYTES } from '../client/grpc-options.js';
import { dial, type DialOptions, type OwnSocket } from '../tls/dial.js';
import { peek, refusalIn } from '../tls/refusal.js';

/** The next address of a name is dialled after this time, beside the earlier ones (RFC 8305). */
const NEXT_ADDRESS_MS = 250;
const HTTP2_PREFACE = 'PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n';

const SOCKET_ERRORS: Readonly<Record<string, string>> = {
  ECONNREFUSED: 'connection refused',
  ECONNRESET: 'connection reset',
  EHOSTUNREACH: 'no route to the host',
  ENETUNREACH: 'no route to its network',
  ETIMEDOUT: 'no answer to connecting',
};

export interface DialTarget extends Pick<SystemPorts, 'timers' | 'random'> {
  /** `host:port`. */
  readonly endpoint: string;
  /** Undefined for a connection without TLS. */
  readonly tls?: DialOptions | undefined;
}

export interface ConnectionEvents {
  onStep(step: ConnectStep): void;
  /** Both sides speak HTTP/2. */
  onConnected(): void;
  /** Nothing follows this. */
  onEnd(why: KvError): void;
}

/** One HTTP/2 connection to an endpoint, from the lookup to its end. It never connects again. */
export class NodeConnection {
  /** Set before `onConnected`. */
  session!: ClientHttp2Session;
  /** Why the connection has ended; undefined until then. */
  failure: KvError | undefined;
  /** For each address that is being dialled its sockets, oldest first. Then those of the winner. */
  readonly #dials = new Set<Socket[]>();
  #tcp: Socket | undefined;
  #cancelNextAddress: CancelTimer | undefined;
  #hasReached = false;

  constructor(
    readonly target: DialTarget,
    private readonly events: ConnectionEvents,
  ) {
    this.#connect().catch((error: unknown) => this.end(this.#explain(error)));
  }

  /** The `ip:port` that the endpoint resolved to. Undefined until connected. */
  get resolvedAddress(): string | undefined {
    const { remoteAddress: ip, remotePort: port } = this.#tcp ?? {};
    return ip && (isIP(ip) === 6 ? `[${ip}]:${port}` : `${ip}:${port}`);
  }

  /** The bytes that have arrived, of any kind. */
  get receivedBytes(): number {
    return this.#tcp?.bytesRead ?? 0;
  }

  /** The bytes for which the system's buffer has no room. Node.js has no public name for them. */
  get blockedBytes(): number {
    const handle = Reflect.get(this.#tcp ?? {}, '_handle') as { writeQueueSize?: number } | null;
    return handle?.writeQueueSize ?? 0;
  }

  /** A text `why` follows the endpoint in the message. Destroys all sockets: a frozen node would never close them. */
  end(why: KvError | string): void {
    if (this.failure !== undefined) return;
    this.failure = typeof why === 'string' ? this.#unavailable(` ${why}`) : why;
    this.#endDials();
    this.events.onEnd(this.failure);
  }

  async #connect(): Promise<void> {
    const [, host = '', port] = /^\[?(.*?)\]?:(\d+)$/.exec(this.target.endpoint) ?? [];
    if (host === '') throw this.#unavailable(' is not host:port');
    const addresses = rotated(await lookUp(host), this.target.random.fraction());
    if (this.failure !== undefined) return;
    this.events.onStep('dial');
    let refusal: KvError | undefined;
    const dialNext = (): void => {
      const address = addresses.shift();
      if (address === undefined) return;
      this.#cancelNextAddress?.();
      if (addresses.length > 0)
        this.#cancelNextAddress = this.target.timers.after(NEXT_ADDRESS_MS, dialNext);
      const sockets: Socket[] = [];
      this.#dials.add(sockets);
      this.#dial(address, Number(port), sockets)
        .then((session) => this.#dials.has(sockets) && this.#use(session, sockets))
        .catch((error: unknown) => {
          if (!this.#dials.delete(sockets)) return;
          destroy(sockets);
          // A refusal says more than the socket error of another address.
          if (error instanceof KvError) refusal = error;
          if (addresses.length + this.#dials.size > 0) dialNext();
          else this.end(this.#explain(refusal ?? error));
        });
    };
    dialNext();
  }

  /** A frozen node still accepts TCP connections. So an address wins only when it has spoken. */
  async #dial(host: string, port: number, sockets: Socket[]): Promise<ClientHttp2Session> {
    const { endpoint, tls } = this.target;
    const own: OwnSocket = (socket) => {
      sockets.push(socket.on('error', () => socket.destroy()));
      return this.#dials.has(sockets) ? socket : socket.destroy();
    };
    const openTcp = async (): Promise<Socket> => {
      const socket = own(connectTcp({ host, port, noDelay: true }));
      await once(socket, 'connect');
      return socket;
    };
    const tcp = await openTcp();
    if (!this.#hasReached && this.failure === undefined) this.events.onStep('greeting');
    this.#hasReached = true;
    const socket = tls === undefined ? tcp : await dial(tcp, endpoint, tls, own, openTcp);
    try {
      return await beginHttp2(socket);
    } catch (error) {
      if (tls !== undefined || tcp.bytesRead === 0 || !this.#dials.has(sockets)) throw error;
      // Without TLS the client speaks first, so HTTP/2 has discarded the answer. Ask for it again.
      const again = await openTcp();
      again.write(HTTP2_PREFACE);
      throw refusalIn(await peek(again), endpoint) ?? error;
    }
  }

  #use(session: ClientHttp2Session, sockets: Socket[]): void {
    this.#dials.delete(sockets);
    this.#endDials();
    this.#dials.add(sockets);
    this.session = session;
    this.#tcp = sockets.findLast((socket) => !('encrypted' in socket));
    if (session.closed || session.destroyed) return this.end('closed the connection');
    session.setLocalWindowSize(MAX_WINDOW_BYTES);
    session.on('error', (error) => this.end(this.#explain(error)));
    session.on('close', () => this.end('closed the connection'));
    this.events.onConnected();
  }

  #endDials(): void {
    this.#cancelNextAddress?.();
    for (const sockets of this.#dials) destroy(sockets);
    this.#dials.clear();
  }

  #explain(error: unknown): KvError {
    if (error instanceof KvError) return error;
    const { code = '', syscall } = error as NodeJS.ErrnoException;
    if (syscall === 'getaddrinfo') return this.#unavailable(': its name cannot be resolved');
    return this.#unavailable(`: ${SOCKET_ERRORS[code] ?? messageOf(error)}`, syscall && code);
  }

  #unavailable(what: string, socketError?: string): KvError {
    const node = this.target.endpoint;
    return new KvError('UNAVAILABLE', node + what, { node, socketError });
  }
}

/** Resolves when the other side has sent its settings. */
function beginHttp2(socket: Socket): Promise<ClientHttp2Session> {
  return new Promise((resolve, reject) => {
    // Each call names its own authority. A client reads at once, so its window costs no memory.
    const session = connectHttp2('http://node', {
      createConnection: () => socket,
      settings: { initialWindowSize: MAX_WINDOW_BYTES },
      // Node.js counts the requests that wait to be sent, and beyond this bound refuses their answers.
      maxSessionMemory: Number.MAX_SAFE_INTEGER,
    });
    session.on('error', reject).once('remoteSettings', () => resolve(session));
    session.once('close', () => reject(new Error('it closed the connection')));
  });
}

/** Newest first, so that TLS ends before the TCP socket below it. `dial` says why. */
function destroy(sockets: readonly Socket[]): void {
  for (const socket of sockets.toReversed()) socket.destroy();
}

const lookups = new Map<string, Promise<readonly string[]>>();

/**
 * A lookup cannot be ended. It holds a thread of the pool, and the process, until the name server
 * has answered or the system gives up. So all who need a name meanwhile share one lookup.
 */
function lookUp(host: string): Promise<readonly string[]> {
  if (isIP(host) !== 0) return Promise.resolve([host]);
  const lookup =
    lookups.get(host) ??
    dns.promises
      .lookup(host, { all: true })
      .then((found) => found.map(({ address }) => address))
      .finally(() => lookups.delete(host));
  lookups.set(host, lookup);
  return lookup;
}

/** Begins at a random address of the preferred family, so that dialling again may reach another node. */
function rotated(addresses: readonly string[], fraction: number): string[] {
  const preferred = addresses.filter((address) => isIP(address) === isIP(addresses[0] ?? ''));
  return [...new Set([...preferred.slice(Math.floor(fraction * preferred.length)), ...addresses])];
}
