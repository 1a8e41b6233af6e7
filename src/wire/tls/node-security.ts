import { invalidArgument } from '../../core/errors.js';
import type { CertificateReport, IdentityReport } from '../messages/reports.js';
import {
  expiresSoon,
  NODE_ROLE,
  exportPublicKey,
  formatCertificateTime,
  parseValidity,
  type Validity,
} from './certificate.js';
import { ConnectionRegistry, remoteEndpointOf, type SecurityPorts } from './connection-registry.js';
import type { DialOptions } from './dial.js';
import { findIdentityProblem, type Identity } from './identity.js';
import type { IdentitySource } from './identity-source.js';

/** The limit on certificates and client addresses in a status report, which must stay small. */
const MAX_REPORTED = 64;
const WARNING_INTERVAL_MS = 86_400_000;

/** Throws INVALID_ARGUMENT unless the identity belongs to this node and is currently valid. */
export function checkNodeIdentity(
  { identity, label }: IdentitySource,
  self: { readonly cluster: string; readonly node: string },
  nowMs: number,
): void {
  const { cluster, role, name } = identity.holder;
  const problem =
    role === NODE_ROLE && name === self.node && cluster === self.cluster
      ? findIdentityProblem(identity, nowMs)
      : `it belongs to ${role} ${name} of cluster ${cluster}, not to node ${self.node} of cluster ${self.cluster}`;
  if (problem !== undefined) throw invalidArgument('identity', `${label}: ${problem}`);
}

/**
 * Manages the TLS identity (key, certificate and CAs) of a running node. It reloads the identity
 * file when it changes, closes connections whose credentials are out of date, and warns about
 * certificates that expire soon.
 */
export class NodeSecurity {
  readonly connections: ConnectionRegistry;
  readonly #source: IdentitySource;
  #identity: Identity;
  /** Why the identity file could not be loaded at the last check, or undefined if it could. */
  #loadProblem: string | undefined;
  /**
   * When the last warning was logged for each certificate that expires soon, by `role/name`. It is
   * rebuilt at every check, so it is empty if no certificate expires soon.
   */
  #warnedAtMs = new Map<string, number>();

  constructor(
    source: IdentitySource,
    /** Whether connections without TLS are accepted too. */
    readonly allowPlain: boolean,
    readonly ports: SecurityPorts,
  ) {
    this.#source = source;
    this.#identity = source.identity;
    this.connections = new ConnectionRegistry(ports);
  }

  get identity(): Identity {
    return this.#identity;
  }

  /**
   * False while an operator needs to act: a certificate expires soon, or the identity file is
   * invalid.
   */
  get healthy(): boolean {
    return this.#loadProblem === undefined && this.#warnedAtMs.size === 0;
  }

  /**
   * Starts the periodic checks and the enforcement of revocations. Returns a function that stops
   * them.
   */
  watch(): () => void {
    const { timers, limits, revocations } = this.ports;
    const check = (): void => {
      this.#reloadIdentity();
      this.connections.retireExpiring();
      this.#warnAboutExpiry();
    };
    check();
    this.connections.destroyRevoked();
    const stopChecking = timers.every(limits.checkIntervalMs, check);
    const stopListening = revocations.onChange(() => this.connections.destroyRevoked());
    return () => {
      stopChecking();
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
      // Runs once the other node's certificate is verified. Returns the reason to refuse that node,
      // or registers the connection and returns undefined.
      admit: (principal, socket) => {
        if (nodeId !== undefined && principal.name !== nodeId) {
          return `it is node ${principal.name}, not ${nodeId}`;
        }
        const refusal = this.connections.checkAdmission(principal);
        if (refusal !== undefined) return refusal.reason;
        const from = remoteEndpointOf(socket);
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
    const plainCountByAddress = new Map<string, number>();
    for (const address of this.connections.plainAddresses()) {
      plainCountByAddress.set(address, (plainCountByAddress.get(address) ?? 0) + 1);
    }
    return {
      tls: true,
      issuedAtMs: this.#identity.holder.notBeforeMs,
      renewedAtMs: this.#identity.holder.renewedAtMs ?? 0,
      insecure: this.allowPlain,
      // Why the identity file could not be reloaded, or empty.
      stale: this.#loadProblem ?? '',
      certificates: this.#listCertificates(),
      plainClients: [...plainCountByAddress]
        .slice(0, MAX_REPORTED)
        .map(([address, connections]) => ({ address, connections })),
    };
  }

  #reloadIdentity(): void {
    const previous = this.#identity;
    this.#identity = this.#source.refresh();
    const { holder: principal, roots } = this.#identity;
    const { problem, label } = this.#source;
    const record = (message: string): void =>
      this.ports.audit.record({ audit: 'identity', principal, message });
    if (problem !== undefined && problem !== this.#loadProblem) {
      record(`cannot load ${label}: ${problem}. The previous identity stays in use`);
    }
    this.#loadProblem = problem;
    if (this.#identity === previous) return;
    record(
      `loaded a new identity from ${label}, valid until ${formatCertificateTime(principal.notAfterMs)}`,
    );
    const trusted = new Set(roots.map(exportPublicKey));
    // Retiring a connection closes it gracefully, so that the other side reconnects. If a root CA
    // was removed, every connection must authenticate again. Otherwise only other nodes reconnect,
    // to see the new certificate.
    const keepsAllRoots = previous.roots.every((root) => trusted.has(exportPublicKey(root)));
    if (keepsAllRoots) this.connections.retireNodes();
    else this.connections.retireAll();
  }

  #warnAboutExpiry(): void {
    const nowMs = this.ports.clock.monotonicMs();
    const previous = this.#warnedAtMs;
    this.#warnedAtMs = new Map();
    for (const { role, name, endsAtMs, soon } of this.#listCertificates()) {
      if (!soon) continue;
      const who = `${role}/${name}`;
      const lastWarnedAtMs = previous.get(who) ?? -Infinity;
      const isDue = nowMs - lastWarnedAtMs >= WARNING_INTERVAL_MS;
      this.#warnedAtMs.set(who, isDue ? nowMs : lastWarnedAtMs);
      if (!isDue) continue;
      this.ports.log.warn(
        { event: 'identity.ending', who, endsAtMs },
        `the certificate of ${name} is valid only until ${formatCertificateTime(endsAtMs)}. Renew it: kvctl cert renew`,
      );
    }
  }

  /**
   * Lists the earliest-expiring certificate of each name, among this node's own, its CAs' and those
   * of its connections. Those that expire soon come first.
   */
  #listCertificates(): CertificateReport[] {
    const nowMs = this.ports.clock.wallMs();
    const { holder, issuers } = this.#identity;
    const earliest = new Map<string, CertificateReport>();
    const addIfEarliest = (role: string, name: string, validity: Validity): void => {
      const endsAtMs = validity.notAfterMs;
      if (endsAtMs >= (earliest.get(`${role}/${name}`)?.endsAtMs ?? Infinity)) return;
      earliest.set(`${role}/${name}`, { role, name, endsAtMs, soon: expiresSoon(validity, nowMs) });
    };
    for (const each of [holder, ...this.connections.holders()])
      addIfEarliest(each.role, each.name, each);
    // All CAs share one entry, with the role and name `ca`.
    for (const issuer of issuers) addIfEarliest('ca', 'ca', parseValidity(issuer));
    return [...earliest.values()]
      .sort((a, b) => Number(b.soon) - Number(a.soon) || a.endsAtMs - b.endsAtMs)
      .slice(0, MAX_REPORTED);
  }
}
