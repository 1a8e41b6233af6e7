import { invalidArgument } from '../../core/errors.js';
import type { CertificateReport, IdentityReport } from '../messages/reports.js';
import {
  endsSoon,
  NODE_ROLE,
  publicKeyOf,
  toSecond,
  validityOf,
  type Validity,
} from './certificate.js';
import { Connections, fromOf, type SecurityPorts } from './connections.js';
import type { DialOptions } from './dial.js';
import { problemOf, type Identity } from './identity.js';
import type { IdentitySource } from './identity-source.js';

/** The limit on certificates and client addresses in a status report, which must stay small. */
const MAX_REPORTED = 64;
const WARN_AGAIN_MS = 86_400_000;

/** Throws INVALID_ARGUMENT unless the identity belongs to this node and is currently valid. */
export function checkNodeIdentity(
  { identity, label }: IdentitySource,
  self: { readonly cluster: string; readonly node: string },
  nowMs: number,
): void {
  const { cluster, role, name } = identity.holder;
  const problem =
    role === NODE_ROLE && name === self.node && cluster === self.cluster
      ? problemOf(identity, nowMs)
      : `it belongs to ${role} ${name} of cluster ${cluster}, not to node ${self.node} of cluster ${self.cluster}`;
  if (problem !== undefined) throw invalidArgument('identity', `${label}: ${problem}`);
}

/**
 * Manages the TLS identity (key, certificate and CAs) of a running node. It reloads the identity
 * file when it changes, closes connections whose credentials are out of date, and warns about
 * certificates that expire soon.
 */
export class NodeSecurity {
  readonly connections: Connections;
  readonly #source: IdentitySource;
  #identity: Identity;
  #problem: string | undefined;
  /** When the last warning was logged for each certificate that expires soon, by `role/name`. */
  #warnedAtMs = new Map<string, number>();

  constructor(
    source: IdentitySource,
    /** Whether connections without TLS are accepted too. */
    readonly allowPlain: boolean,
    readonly ports: SecurityPorts,
  ) {
    this.#source = source;
    this.#identity = source.identity;
    this.connections = new Connections(ports);
  }

  get identity(): Identity {
    return this.#identity;
  }

  /**
   * False while an operator needs to act: a certificate expires soon, or the identity file is
   * invalid.
   */
  get healthy(): boolean {
    return this.#problem === undefined && this.#warnedAtMs.size === 0;
  }

  /**
   * Starts the periodic checks and the enforcement of revocations. Returns a function that stops
   * them.
   */
  watch(): () => void {
    const { timers, limits, revocations } = this.ports;
    const look = (): void => {
      this.#followFile();
      this.connections.retireEnding();
      this.#warn();
    };
    look();
    this.connections.destroyRevoked();
    const stopLooking = timers.every(limits.lookMs, look);
    const stopListening = revocations.onChange(() => this.connections.destroyRevoked());
    return () => {
      stopLooking();
      stopListening();
    };
  }

  /**
   * Returns the options for connecting to a member, or to any node of the cluster if `nodeId` is
   * omitted.
   */
  dialOptions(nodeId?: string): DialOptions {
    return {
      identity: this.#source,
      allowPlain: this.allowPlain,
      admit: (principal, socket) => {
        if (nodeId !== undefined && principal.name !== nodeId) {
          return `it is node ${principal.name}, not ${nodeId}`;
        }
        const refusal = this.connections.refusalOf(principal);
        if (refusal !== undefined) return refusal.why;
        const from = fromOf(socket);
        // Only the server side can drain a connection, so draining closes it. Calls in flight fail,
        // and clients retry them.
        const destroy = (): void => void socket.destroy();
        const connection = { from, principal, outgoing: true, drain: destroy, destroy };
        this.connections.add(connection);
        socket.once('close', () => this.connections.remove(connection));
        return undefined;
      },
    };
  }

  report(): IdentityReport {
    const plain = new Map<string, number>();
    for (const address of this.connections.plainAddresses()) {
      plain.set(address, (plain.get(address) ?? 0) + 1);
    }
    return {
      tls: true,
      issuedAtMs: this.#identity.holder.notBeforeMs,
      insecure: this.allowPlain,
      stale: this.#problem ?? '',
      certificates: this.#certificates(),
      plainClients: [...plain]
        .slice(0, MAX_REPORTED)
        .map(([address, connections]) => ({ address, connections })),
    };
  }

  #followFile(): void {
    const before = this.#identity;
    this.#identity = this.#source.refresh();
    const { holder: principal, roots } = this.#identity;
    const { problem, label } = this.#source;
    const record = (message: string): void =>
      this.ports.audit.record({ audit: 'identity', principal, message });
    if (problem !== undefined && problem !== this.#problem) {
      record(`cannot take ${label}: ${problem}. The identity before it stays in use`);
    }
    this.#problem = problem;
    if (this.#identity === before) return;
    record(`took a new identity from ${label}, valid until ${toSecond(principal.notAfterMs)}`);
    const trusted = new Set(roots.map(publicKeyOf));
    // If a root CA was removed, every connection must authenticate again. Otherwise only other
    // nodes reconnect, to see the new certificate.
    if (before.roots.every((root) => trusted.has(publicKeyOf(root))))
      this.connections.retireNodes();
    else this.connections.retireAll();
  }

  #warn(): void {
    const nowMs = this.ports.clock.monotonicMs();
    const before = this.#warnedAtMs;
    this.#warnedAtMs = new Map();
    for (const { role, name, endsAtMs, soon } of this.#certificates()) {
      if (!soon) continue;
      const who = `${role}/${name}`;
      const lastMs = before.get(who) ?? -Infinity;
      const isDue = nowMs - lastMs >= WARN_AGAIN_MS;
      this.#warnedAtMs.set(who, isDue ? nowMs : lastMs);
      if (!isDue) continue;
      this.ports.log.warn(
        { event: 'identity.ending', who, endsAtMs },
        `the certificate of ${name} is valid only until ${toSecond(endsAtMs)}. Renew it: kvctl cert renew`,
      );
    }
  }

  /** Lists the earliest-expiring certificate of each name. Those that expire soon come first. */
  #certificates(): CertificateReport[] {
    const nowMs = this.ports.clock.wallMs();
    const { holder, issuers } = this.#identity;
    const first = new Map<string, CertificateReport>();
    const note = (role: string, name: string, validity: Validity): void => {
      const endsAtMs = validity.notAfterMs;
      if (endsAtMs >= (first.get(`${role}/${name}`)?.endsAtMs ?? Infinity)) return;
      first.set(`${role}/${name}`, { role, name, endsAtMs, soon: endsSoon(validity, nowMs) });
    };
    for (const each of [holder, ...this.connections.holders()]) note(each.role, each.name, each);
    for (const issuer of issuers) note('ca', 'ca', validityOf(issuer));
    return [...first.values()]
      .sort((a, b) => Number(b.soon) - Number(a.soon) || a.endsAtMs - b.endsAtMs)
      .slice(0, MAX_REPORTED);
  }
}
