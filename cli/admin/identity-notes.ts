// Builds the warnings about security that `kvctl cluster status` and `kvctl cert` print: nodes that
// accept unauthenticated clients, identity files (a node's private key and certificate) that cannot
// be reloaded, and certificates that expire soon.

import type { CertificateReport, IdentityReport } from '../../src/wire/messages/reports.js';
import { formatDuration, formatItems } from '../output/format.js';

interface NodeIdentityReport {
  readonly id: string;
  readonly report: { readonly identity?: IdentityReport | undefined } | undefined;
}

const DAY_MS = 86_400_000;

/** Returns all such warnings, one line each. */
export function listIdentityWarnings(
  nodes: readonly NodeIdentityReport[],
  nowMs: number,
): string[] {
  // A node sets `soon` once a certificate is in the last fifth of its lifetime.
  const expiring = listCertificatesInUse(nodes).filter(({ soon }) => soon);
  return [
    ...nodes.flatMap(describeInsecureNode),
    ...describeStaleIdentities(nodes),
    ...describeExpiringCertificates(expiring, nowMs),
  ];
}

/**
 * Returns, for each role and name, the earliest-expiring certificate that any node sees, sorted by
 * expiry.
 */
export function listCertificatesInUse(nodes: readonly NodeIdentityReport[]): CertificateReport[] {
  const earliestByHolder = new Map<string, CertificateReport>();
  const certificates = nodes.flatMap(({ report }) => report?.identity?.certificates ?? []);
  for (const each of certificates.sort((a, b) => a.endsAtMs - b.endsAtMs)) {
    const holderKey = `${each.role}/${each.name}`;
    if (!earliestByHolder.has(holderKey)) earliestByHolder.set(holderKey, each);
  }
  return [...earliestByHolder.values()];
}

export function describeExpiringCertificates(
  expiring: readonly CertificateReport[],
  nowMs: number,
): string[] {
  if (expiring.length === 0) return [];
  const expiryText = expiring
    .map(({ name, endsAtMs }) => `${name} ${formatRelativeTime(endsAtMs - nowMs)}`)
    .join(', ');
  const [verb, them] = expiring.length === 1 ? ['expires', 'it'] : ['expire', 'them'];
  return [
    `${formatItems(expiring.length, 'certificate')} ${verb} soon: ${expiryText}. Renew ${them}: kvctl cert renew`,
  ];
}

/**
 * Describes the nodes that could not load their changed identity file, and still use the previous
 * one.
 */
export function describeStaleIdentities(nodes: readonly NodeIdentityReport[]): string[] {
  return nodes.flatMap(({ id, report }) => {
    const loadError = report?.identity?.stale ?? '';
    return loadError === ''
      ? []
      : `${id} cannot load its identity file, and still uses the previous one: ${loadError}`;
  });
}

/** Formats a time relative to now, such as `in 12 days` or `3 h ago`. */
export function formatRelativeTime(leftMs: number): string {
  const ms = Math.abs(leftMs);
  const span = ms < 2 * DAY_MS ? formatDuration(ms) : formatItems(Math.round(ms / DAY_MS), 'day');
  return leftMs < 0 ? `${span} ago` : `in ${span}`;
}

function describeInsecureNode({ id, report }: NodeIdentityReport): string[] {
  if (report?.identity?.insecure !== true) return [];
  const { tls, plainClients } = report.identity;
  const openWarning = `${id} is open: anyone who can reach it can read and write`;
  if (!tls) return [`${openWarning}. Give it --identity (kvctl cert init makes one)`];
  const connectionCounts = plainClients.map(
    ({ address, connections }) => `${connections} from ${address}`,
  );
  return [
    `${openWarning} (--insecure). Connections without TLS: ${connectionCounts.join(', ') || 'none'}`,
  ];
}
