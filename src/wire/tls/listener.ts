import { constants } from 'node:crypto';
import type { Socket } from 'node:net';
import {
  createServer as createTlsServer,
  type Server as TlsServer,
  type TLSSocket,
} from 'node:tls';
import { ServerCredentials, type Server } from '@grpc/grpc-js';
import type { Caller } from '../../core/access/caller.js';
import type { CertificateHolder } from './certificate.js';
import { ipAddressOf, remoteEndpointOf, type OpenConnection } from './connection-registry.js';
import type { Identity } from './identity.js';
import type { NodeSecurity } from './node-security.js';
import { verifyPeerCertificate } from './verify-peer-certificate.js';
import { OVERLOAD_ALERT, peek, formatRefusal, type Refusal } from './refusal.js';
import {
  UnauthenticatedConnections,
  type UnauthenticatedConnection,
} from './unauthenticated-connections.js';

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
interface IncomingConnection extends UnauthenticatedConnection {
  /** The remote `ADDRESS:PORT`. */
  readonly from: string;
  readonly tcp: Socket;
  /**
   * The socket to destroy. Once TLS is established, this is the TLS socket: destroying `tcp` first
   * can crash Node.js 20.
   */
  outerSocket: Socket;
  /** Set when the handshake begins. From then on, only TLS may write to the socket. */
  inHandshake?: true;
  /** Set once the connection is accepted. */
  connection?: OpenConnection;
}

/**
 * Authenticates the incoming connections of a node that uses TLS.
 *
 * 1. `onConnection` registers a TCP connection as unauthenticated, and waits for its first byte.
 * 2. `#onFirstByte` detects TLS from that byte, and queues the handshake, which is rate-limited.
 * 3. `#onHandshake` verifies the client's certificate.
 * 4. `#accept` passes the connection to grpc-js, or `#refuse` sends the reason and closes it.
 */
export class TlsListener {
  readonly #unauthenticated: UnauthenticatedConnections;
  /**
   * Keyed by remote `ADDRESS:PORT`, which is all that gRPC tells a handler about its connection.
   */
  readonly #incoming = new Map<string, IncomingConnection>();
  #tls: { readonly identity: Identity; readonly server: TlsServer } | undefined;

  constructor(
    /** Provides this node's own TLS identity, and the registry of accepted connections. */
    private readonly security: NodeSecurity,
    private readonly grpc: Server,
    /**
     * Ends the long-lived streams of the connection from this address, once their calls complete.
     */
    private readonly drainChannels: (from: string) => void,
  ) {
    const { limits, timers } = security.ports;
    this.#unauthenticated = new UnauthenticatedConnections(limits, timers, (address) =>
      security.connections.isNodeAddress(address),
    );
  }

  /** Returns the accepted connection from this `ADDRESS:PORT`, if there is one. */
  callerOf(from: string): Caller | undefined {
    return this.#incoming.get(from)?.connection;
  }

  /** Closes the unauthenticated connections. Call this once the port has stopped accepting. */
  stop(): void {
    this.#unauthenticated.stop();
  }

  /** Closes all remaining connections. */
  destroy(): void {
    for (const { outerSocket } of this.#incoming.values()) outerSocket.destroy();
  }

  onConnection(tcp: Socket): void {
    const from = remoteEndpointOf(tcp);
    // One remote port can connect to two addresses of this machine. Reject the second connection,
    // or its calls would get the permissions of the first.
    if (tcp.remotePort === undefined || this.#incoming.has(from)) {
      tcp.destroy();
      return;
    }
    const close = (message: string): void => {
      this.security.ports.audit.record({ audit: 'refused', from, message });
      incoming.outerSocket.destroy();
    };
    const notifyOverloaded = (): void => {
      if (incoming.inHandshake !== true && tcp.writable) tcp.write(OVERLOAD_ALERT.alert);
    };
    const address = ipAddressOf({ from });
    const incoming: IncomingConnection = {
      notifyOverloaded,
      from,
      tcp,
      outerSocket: tcp,
      address,
      close,
    };
    this.#incoming.set(from, incoming);
    tcp.once('close', () => {
      this.#incoming.delete(from);
      this.#unauthenticated.remove(incoming);
    });
    peek(tcp).then(
      ([firstByte]) => this.#onFirstByte(incoming, firstByte),
      () => tcp.destroy(),
    );
    this.#unauthenticated.add(incoming);
  }

  #onFirstByte(incoming: IncomingConnection, firstByte: number | undefined): void {
    const { tcp } = incoming;
    if (firstByte === TLS_HANDSHAKE) {
      // The callback runs when the rate limit allows another handshake.
      this.#unauthenticated.queue(incoming, () => {
        incoming.inHandshake = true;
        if (!tcp.destroyed) this.#tlsServer().emit('connection', tcp);
      });
    } else if (this.security.allowPlain) {
      this.#accept(incoming, tcp, /* principal */ undefined);
    } else {
      this.#refuse(incoming, tcp, { kind: 'refused', reason: NEEDS_IDENTITY });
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
      const incoming = this.#incoming.get(remoteEndpointOf(socket));
      socket.destroy();
      incoming?.close(`the TLS handshake failed (${error.code})`);
    });
    this.#tls = { identity, server };
    return server;
  }

  #onHandshake(socket: TLSSocket, handshakeIdentity: Identity): void {
    const { identity, connections, ports } = this.security;
    const incoming = this.#incoming.get(remoteEndpointOf(socket));
    socket.on('error', () => socket.destroy());
    // A handshake that began before a certificate rotation may rely on a CA that is no longer
    // trusted.
    if (incoming === undefined || handshakeIdentity !== identity) {
      socket.destroy();
      return;
    }
    incoming.outerSocket = socket;
    // The result is the identity in the client's certificate, or a string that says why it is
    // invalid.
    const holder = verifyPeerCertificate(socket, identity.holder.cluster, ports.clock.wallMs());
    if (typeof holder === 'string') {
      this.#refuse(incoming, socket, { kind: 'refused', reason: holder });
      return;
    }
    const refusal = connections.checkAdmission(holder);
    if (refusal === undefined) this.#accept(incoming, socket, holder);
    else this.#refuse(incoming, socket, refusal, holder);
  }

  /** Sends the reason and closes. Until it has closed, the connection counts as unauthenticated. */
  #refuse(
    { from }: IncomingConnection,
    socket: Socket,
    refusal: Refusal,
    principal?: CertificateHolder,
  ): void {
    const { identity, ports } = this.security;
    ports.audit.record({ audit: 'refused', principal, from, message: refusal.reason });
    socket.end(formatRefusal(identity.holder.name, refusal));
    const cancelLinger = ports.timers.after(LINGER_MS, () => socket.destroy());
    socket.once('close', cancelLinger);
  }

  #accept(
    incoming: IncomingConnection,
    socket: Socket,
    principal: CertificateHolder | undefined,
  ): void {
    const { connections, ports } = this.security;
    const { from, tcp } = incoming;
    if (tcp.destroyed) return;
    this.#unauthenticated.remove(incoming);
    // An injector hands connections to grpc-js. It can drain (gracefully close) only all its
    // connections together, so each connection gets its own. "Insecure" means that grpc-js adds no
    // TLS of its own.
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
    incoming.connection = connection;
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
