import { constants } from 'node:crypto';
import type { Socket } from 'node:net';
import {
  createServer as createTlsServer,
  type Server as TlsServer,
  type TLSSocket,
} from 'node:tls';
import { ServerCredentials, type Server } from '@grpc/grpc-js';
import type { Caller } from '../../core/access/caller.js';
import type { Holder } from './certificate.js';
import { addressOf, fromOf, type OpenConnection } from './connections.js';
import type { Identity } from './identity.js';
import type { NodeSecurity } from './node-security.js';
import { provenHolder } from './proven-holder.js';
import { NO_ROOM, peek, refusalLine, type Refusal } from './refusal.js';
import { Strangers, type Stranger } from './strangers.js';

/** The first byte of every TLS connection. */
const TLS_HANDSHAKE = 0x16;
/**
 * How long a refused connection stays open. Closing a socket with unread bytes resets it, and the
 * client may then lose the refusal.
 */
const LINGER_MS = 1_000;
const NEEDS_IDENTITY =
  'it accepts only TLS. Give an identity file with QUORATE_IDENTITY or --identity';

/** An incoming TCP connection, from its arrival until it closes. */
interface Arrival extends Stranger {
  /** The remote `ADDRESS:PORT`. */
  readonly from: string;
  readonly tcp: Socket;
  /**
   * The socket to destroy. Once TLS is established, this is the TLS socket: destroying `tcp` first
   * can crash Node.js 20.
   */
  top: Socket;
  /** Set when the handshake begins. From then on, only TLS may write to the socket. */
  inHandshake?: true;
  /** Set once the connection is accepted. */
  connection?: OpenConnection;
}

/**
 * Authenticates the incoming connections of a node that uses TLS. It detects TLS from the first
 * byte, rate-limits handshakes, and verifies the client's certificate. Only accepted connections
 * are passed to grpc-js.
 */
export class Listener {
  readonly #strangers: Strangers;
  /**
   * Keyed by remote `ADDRESS:PORT`, which is all that gRPC tells a handler about its connection.
   */
  readonly #arrivals = new Map<string, Arrival>();
  #tls: { readonly identity: Identity; readonly server: TlsServer } | undefined;

  constructor(
    private readonly security: NodeSecurity,
    private readonly grpc: Server,
    private readonly drainChannels: (from: string) => void,
  ) {
    const { limits, timers } = security.ports;
    this.#strangers = new Strangers(limits, timers, (address) =>
      security.connections.isNode(address),
    );
  }

  callerOf(from: string): Caller | undefined {
    return this.#arrivals.get(from)?.connection;
  }

  /** Closes the unauthenticated connections. Call this once the port has stopped accepting. */
  stop(): void {
    this.#strangers.stop();
  }

  /** Closes all remaining connections. */
  destroy(): void {
    for (const { top } of this.#arrivals.values()) top.destroy();
  }

  onArrival(tcp: Socket): void {
    const from = fromOf(tcp);
    // One remote port can connect to two addresses of this machine. Reject the second connection,
    // or its calls would get the permissions of the first.
    if (tcp.remotePort === undefined || this.#arrivals.has(from)) {
      tcp.destroy();
      return;
    }
    const close = (message: string): void => {
      this.security.ports.audit.record({ audit: 'refused', from, message });
      arrival.top.destroy();
    };
    const sayNoRoom = (): void => {
      if (arrival.inHandshake !== true && tcp.writable) tcp.write(NO_ROOM.alert);
    };
    const address = addressOf({ from });
    const arrival: Arrival = { sayNoRoom, from, tcp, top: tcp, address, close };
    this.#arrivals.set(from, arrival);
    tcp.once('close', () => {
      this.#arrivals.delete(from);
      this.#strangers.remove(arrival);
    });
    peek(tcp).then(
      ([first]) => this.#onFirstByte(arrival, first),
      () => tcp.destroy(),
    );
    this.#strangers.add(arrival);
  }

  #onFirstByte(arrival: Arrival, first: number | undefined): void {
    const { tcp } = arrival;
    if (first === TLS_HANDSHAKE) {
      this.#strangers.queue(arrival, () => {
        arrival.inHandshake = true;
        if (!tcp.destroyed) this.#tlsServer().emit('connection', tcp);
      });
    } else if (this.security.allowPlain) {
      this.#accept(arrival, tcp, undefined);
    } else {
      this.#refuse(arrival, tcp, { kind: 'refused', why: NEEDS_IDENTITY });
    }
  }

  /**
   * Returns the TLS server that performs handshakes with the current identity. It does not listen
   * on a port.
   */
  #tlsServer(): TlsServer {
    const { identity } = this.security;
    if (this.#tls?.identity === identity) return this.#tls.server;
    const server = createTlsServer({
      ...identity.tlsOptions(),
      ALPNProtocols: ['h2'],
      requestCert: true,
      // Node.js would drop a rejected client without a reason. `verifyPeerCertificate` rejects it
      // instead.
      rejectUnauthorized: false,
      // A resumed session would count as authorized even if its certificate has since expired.
      secureOptions: constants.SSL_OP_NO_TICKET,
    });
    server.on('secureConnection', (socket) => this.#onHandshake(socket, identity));
    server.on('tlsClientError', (error: NodeJS.ErrnoException, socket) => {
      const arrival = this.#arrivals.get(fromOf(socket));
      socket.destroy();
      arrival?.close(`the TLS handshake failed (${error.code})`);
    });
    this.#tls = { identity, server };
    return server;
  }

  #onHandshake(socket: TLSSocket, checkedBy: Identity): void {
    const { identity, connections, ports } = this.security;
    const arrival = this.#arrivals.get(fromOf(socket));
    socket.on('error', () => socket.destroy());
    // A handshake that began before a certificate rotation may rely on a CA that is no longer
    // trusted.
    if (arrival === undefined || checkedBy !== identity) {
      socket.destroy();
      return;
    }
    arrival.top = socket;
    const holder = provenHolder(socket, identity.holder.cluster, ports.clock.wallMs());
    if (typeof holder === 'string') {
      this.#refuse(arrival, socket, { kind: 'refused', why: holder });
      return;
    }
    const refusal = connections.refusalOf(holder);
    if (refusal === undefined) this.#accept(arrival, socket, holder);
    else this.#refuse(arrival, socket, refusal, holder);
  }

  /** Sends the reason and closes. Until it has closed, the connection counts as unauthenticated. */
  #refuse({ from }: Arrival, socket: Socket, refusal: Refusal, principal?: Holder): void {
    const { identity, ports } = this.security;
    ports.audit.record({ audit: 'refused', principal, from, message: refusal.why });
    socket.end(refusalLine(identity.holder.name, refusal));
    socket.once(
      'close',
      ports.timers.after(LINGER_MS, () => socket.destroy()),
    );
  }

  #accept(arrival: Arrival, socket: Socket, principal: Holder | undefined): void {
    const { connections, ports } = this.security;
    const { from, tcp } = arrival;
    if (tcp.destroyed) return;
    this.#strangers.remove(arrival);
    // grpc-js can drain only all the connections of an injector together, so each connection gets
    // its own. "Insecure" means that grpc-js adds no TLS of its own.
    const injector = this.grpc.createConnectionInjector(ServerCredentials.createInsecure());
    const connection: OpenConnection = {
      from,
      principal,
      outgoing: false,
      drain: () => {
        this.drainChannels(from);
        injector.drain(ports.limits.retireGraceMs);
      },
      destroy: () => void socket.destroy(),
    };
    arrival.connection = connection;
    connections.add(connection);
    tcp.once('close', () => {
      connections.remove(connection);
      injector.destroy();
    });
    if (principal !== undefined) {
      ports.audit.record({
        audit: 'connected',
        principal,
        from,
        message: `${principal.name} has connected`,
      });
    }
    injector.injectConnection(socket);
  }
}
