import type { Socket } from 'node:net';
import type { Caller } from '../../core/access/caller.js';
import type { Revocations } from '../../core/access/revocations.js';
import type { AuditLog } from '../../io/audit-log.js';
import type { Clock } from '../../io/ports/clock.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import { expiresSoon, NODE_ROLE, type CertificateHolder } from './certificate.js';
import type { ConnectionLimits } from './connection-limits.js';
import type { Refusal } from './refusal.js';

export interface SecurityPorts extends Omit<SystemPorts, 'clock'> {
  readonly limits: ConnectionLimits;
  readonly revocations: Revocations;
  readonly audit: AuditLog;
  /** A clock without injected skew, because OpenSSL checks dates against the machine's clock. */
  readonly clock: Clock;
}

/** An open connection of this node, in either direction. */
export interface OpenConnection extends Caller {
  /** The identity in the other side's certificate. Undefined on a connection without TLS. */
  readonly principal: CertificateHolder | undefined;
  /** Whether this node opened the connection. */
  readonly outgoing: boolean;
  /** Stops accepting new calls, and closes when those in flight have completed. */
  drain(): void;
  destroy(): void;
}

interface ConnectionState {
  readonly openedAtMs: number;
  /** Set once the connection is being retired. Cancels the timer of the next step. */
  cancelRetiring?: CancelTimer;
}

/**
 * Tracks a node's open connections and their certificates, and enforces the limits on clients. TLS
 * checks a certificate only during the handshake. So when that check is out of date, the connection
 * is retired: it is drained after a random delay, and the other side reconnects.
 */
export class ConnectionRegistry {
  readonly #openConnections = new Map<OpenConnection, ConnectionState>();
  /**
   * The latest certificate that each node has presented, by node id. After a renewal, the node's
   * older connections still carry its previous certificate.
   */
  readonly #nodeCertificates = new Map<string, CertificateHolder>();
  /** The IP address at which each node was last seen, by node id. */
  readonly #nodeAddresses = new Map<string, string>();
  /** The values of `#nodeAddresses`, for fast lookup. */
  #nodeAddressSet = new Set<string>();

  constructor(private readonly ports: SecurityPorts) {}

  /**
   * Returns why this certificate's holder may not open another connection, or undefined if it may.
   */
  checkAdmission(holder: CertificateHolder): Refusal | undefined {
    const { revocations, limits } = this.ports;
    const revoked = revocations.findRejectionReason(holder);
    if (revoked !== undefined) return { kind: 'refused', reason: revoked };
    if (holder.role === NODE_ROLE) return undefined;
    const clients = this.holders().filter(({ role }) => role !== NODE_ROLE);
    const sameNameCount = clients.filter(({ name }) => name === holder.name).length;
    if (sameNameCount >= limits.clients / 2) {
      return {
        kind: 'is full',
        reason: `${holder.name} has ${sameNameCount} connections, which is the limit for one name`,
      };
    }
    if (clients.length < limits.clients) return undefined;
    return {
      kind: 'is full',
      reason: `clients have ${clients.length} connections, which is the limit`,
    };
  }

  add(connection: OpenConnection): void {
    this.#openConnections.set(connection, { openedAtMs: this.ports.clock.monotonicMs() });
    const { principal } = connection;
    if (principal?.role !== NODE_ROLE) return;
    this.#nodeCertificates.set(principal.name, principal);
    this.#nodeAddresses.set(principal.name, ipAddressOf(connection));
    this.#nodeAddressSet = new Set(this.#nodeAddresses.values());
  }

  remove(connection: OpenConnection): void {
    this.#openConnections.get(connection)?.cancelRetiring?.();
    this.#openConnections.delete(connection);
  }

  /** Returns whether a node was last seen at this IP address. */
  isNodeAddress(address: string): boolean {
    return this.#nodeAddressSet.has(address);
  }

  /** Returns the other side's current certificate for each TLS connection. */
  holders(): CertificateHolder[] {
    return [...this.#openConnections.keys()].flatMap(({ principal }) =>
      principal === undefined ? [] : this.#latestCertificate(principal),
    );
  }

  /** Returns the remote IP address of each connection without TLS. */
  plainAddresses(): string[] {
    return [...this.#openConnections.keys()]
      .filter(({ principal }) => principal === undefined)
      .map(ipAddressOf);
  }

  destroyRevoked(): void {
    for (const connection of this.#openConnections.keys()) {
      const { principal, from } = connection;
      const message = principal && this.ports.revocations.findRejectionReason(principal);
      if (message === undefined) continue;
      this.ports.audit.record({ audit: 'refused', principal, from, message });
      connection.destroy();
    }
  }

  /**
   * Retires the connections of clients whose certificates have expired or expire soon. Nodes stay
   * connected, because an expired certificate is not evidence of an attack, and must not cause a
   * loss of quorum.
   */
  retireExpiring(): void {
    const { clock, limits } = this.ports;
    const nowMs = clock.wallMs();
    this.#retire((holder, _, { openedAtMs }) => {
      if (holder.role === NODE_ROLE || !expiresSoon(holder, nowMs)) return false;
      // A client presents a renewed certificate only when it connects. Until the certificate
      // expires, make the client reconnect once every `recheckMs`.
      return nowMs >= holder.notAfterMs || clock.monotonicMs() - openedAtMs >= limits.recheckMs;
    });
  }

  /**
   * Makes other nodes reconnect, so that they see this node's new certificate. Skips a peer whose
   * certificate would expire before it has reconnected, because its handshake would then fail.
   */
  retireNodes(): void {
    const { clock, limits } = this.ports;
    const reconnectByMs = clock.wallMs() + limits.retireWithinMs + limits.retireGraceMs;
    this.#retire(
      (holder, { outgoing }) =>
        !outgoing &&
        holder.role === NODE_ROLE &&
        this.#latestCertificate(holder).notAfterMs > reconnectByMs,
    );
  }

  /** Makes all TLS connections authenticate again, because a CA is no longer trusted. */
  retireAll(): void {
    this.#retire(() => true);
  }

  #latestCertificate(holder: CertificateHolder): CertificateHolder {
    return holder.role === NODE_ROLE ? (this.#nodeCertificates.get(holder.name) ?? holder) : holder;
  }

  /**
   * Retires each TLS connection for which `isDue` returns true, unless it is already being retired.
   * The connection is drained after a random delay, so that few reconnect at once, and is destroyed
   * if it is still open after the grace period.
   */
  #retire(
    isDue: (
      holder: CertificateHolder,
      connection: OpenConnection,
      state: ConnectionState,
    ) => boolean,
  ): void {
    const { timers, random, limits } = this.ports;
    for (const [connection, state] of this.#openConnections) {
      if (connection.principal === undefined || !isDue(connection.principal, connection, state))
        continue;
      if (state.cancelRetiring !== undefined) continue;
      state.cancelRetiring = timers.after(random.fraction() * limits.retireWithinMs, () => {
        state.cancelRetiring = timers.after(limits.retireGraceMs, () => connection.destroy());
        connection.drain();
      });
    }
  }
}

/** Returns the remote `ADDRESS:PORT`, in the format of gRPC's `getPeer`. */
export function remoteEndpointOf({ remoteAddress, remotePort }: Socket): string {
  return `${remoteAddress}:${remotePort}`;
}

/**
 * Returns the IP address without the port, and without the prefix that a socket listening on `::`
 * adds to IPv4 addresses.
 */
export function ipAddressOf({ from }: Pick<Caller, 'from'>): string {
  return from.replace(/^::ffff:(?=\d+\.)|:\d+$/g, '');
}
