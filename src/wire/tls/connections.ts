import type { Socket } from 'node:net';
import type { Caller } from '../../core/access/caller.js';
import type { Revocations } from '../../core/access/revocations.js';
import type { AuditLog } from '../../io/audit-log.js';
import type { Clock } from '../../io/ports/clock.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import { endsSoon, NODE_ROLE, type Holder } from './certificate.js';
import type { ConnectionLimits } from './connection-limits.js';
import type { Refusal } from './refusal.js';

export interface SecurityPorts extends Omit<SystemPorts, 'clock'> {
  readonly limits: ConnectionLimits;
  readonly revocations: Revocations;
  readonly audit: AuditLog;
  /** Without injected skew, because OpenSSL checks dates by the clock of the machine. */
  readonly clock: Clock;
}

/** An open connection of this node, in either direction. */
export interface OpenConnection extends Caller {
  readonly principal: Holder | undefined;
  /** Whether this node has opened it. */
  readonly outgoing: boolean;
  /** Takes no new calls, and closes when those in flight are answered. */
  drain(): void;
  destroy(): void;
}

interface Age {
  readonly sinceMs: number;
  cancelRetiring?: CancelTimer;
}

/**
 * The open connections of a node. TLS checks a certificate only once, at the handshake. So a
 * connection is retired when that check is out of date, and the other side connects again.
 */
export class Connections {
  readonly #open = new Map<OpenConnection, Age>();
  /** The certificate that each node has shown last. Its older connections may have another. */
  readonly #nodes = new Map<string, Holder>();
  readonly #nodeAddresses = new Map<string, string>();
  #knownAddresses = new Set<string>();

  constructor(private readonly ports: SecurityPorts) {}

  /** Why this holder may not have another connection. */
  refusalOf(holder: Holder): Refusal | undefined {
    const { revocations, limits } = this.ports;
    const revoked = revocations.refusalOf(holder);
    if (revoked !== undefined) return { kind: 'refused', why: revoked };
    if (holder.role === NODE_ROLE) return undefined;
    const clients = this.holders().filter(({ role }) => role !== NODE_ROLE);
    const own = clients.filter(({ name }) => name === holder.name).length;
    if (own >= limits.clients / 2) {
      return {
        kind: 'is full',
        why: `${holder.name} has ${own} connections, the limit for one name`,
      };
    }
    if (clients.length < limits.clients) return undefined;
    return { kind: 'is full', why: `clients have ${clients.length} connections, the limit` };
  }

  add(connection: OpenConnection): void {
    this.#open.set(connection, { sinceMs: this.ports.clock.monotonicMs() });
    const { principal } = connection;
    if (principal?.role !== NODE_ROLE) return;
    this.#nodes.set(principal.name, principal);
    this.#nodeAddresses.set(principal.name, addressOf(connection));
    this.#knownAddresses = new Set(this.#nodeAddresses.values());
  }

  remove(connection: OpenConnection): void {
    this.#open.get(connection)?.cancelRetiring?.();
    this.#open.delete(connection);
  }

  /** Whether a node was last seen at this IP address. */
  isNode(address: string): boolean {
    return this.#knownAddresses.has(address);
  }

  /** For each connection with TLS, the certificate that the other side uses. */
  holders(): Holder[] {
    return [...this.#open.keys()].flatMap(({ principal }) =>
      principal === undefined ? [] : this.#present(principal),
    );
  }

  /** For each connection without TLS, the IP address that it comes from. */
  plainAddresses(): string[] {
    return [...this.#open.keys()].filter(({ principal }) => principal === undefined).map(addressOf);
  }

  destroyRevoked(): void {
    for (const connection of this.#open.keys()) {
      const { principal, from } = connection;
      const message = principal && this.ports.revocations.refusalOf(principal);
      if (message === undefined) continue;
      this.ports.audit.record({ audit: 'refused', principal, from, message });
      connection.destroy();
    }
  }

  /**
   * Retires clients whose certificates have ended or end soon. Nodes stay connected: an expired
   * certificate is no sign of an attack, and must not cost a quorum.
   */
  retireEnding(): void {
    const { clock, limits } = this.ports;
    const nowMs = clock.wallMs();
    this.#retire((holder, _, { sinceMs }) => {
      if (holder.role === NODE_ROLE || !endsSoon(holder, nowMs)) return false;
      return nowMs >= holder.notAfterMs || clock.monotonicMs() - sinceMs >= limits.recheckMs;
    });
  }

  /**
   * Makes other nodes reconnect, so that they see this node's new certificate. A node stays
   * connected if its own certificate ends too soon for another handshake.
   */
  retireNodes(): void {
    const { clock, limits } = this.ports;
    const backByMs = clock.wallMs() + limits.retireWithinMs + limits.retireGraceMs;
    this.#retire(
      (holder, { outgoing }) =>
        !outgoing && holder.role === NODE_ROLE && this.#present(holder).notAfterMs > backByMs,
    );
  }

  /** Makes everybody prove their identity again, because a CA is no longer trusted. */
  retireAll(): void {
    this.#retire(() => true);
  }

  #present(holder: Holder): Holder {
    return holder.role === NODE_ROLE ? (this.#nodes.get(holder.name) ?? holder) : holder;
  }

  #retire(isDue: (holder: Holder, connection: OpenConnection, age: Age) => boolean): void {
    const { timers, random, limits } = this.ports;
    for (const [connection, age] of this.#open) {
      if (connection.principal === undefined || !isDue(connection.principal, connection, age))
        continue;
      age.cancelRetiring ??= timers.after(random.fraction() * limits.retireWithinMs, () => {
        age.cancelRetiring = timers.after(limits.retireGraceMs, () => connection.destroy());
        connection.drain();
      });
    }
  }
}

/** The remote `ADDRESS:PORT`, as `getPeer` of gRPC writes it. */
export function fromOf({ remoteAddress, remotePort }: Socket): string {
  return `${remoteAddress}:${remotePort}`;
}

/** The IP address alone. A socket that listens on `::` writes IPv4 addresses with a prefix. */
export function addressOf({ from }: Pick<Caller, 'from'>): string {
  return from.replace(/^::ffff:(?=\d+\.)|:\d+$/g, '');
}
