// Builds the warnings about security that `kvctl cluster status` and `kvctl cert` print: nodes that
// accept unauthenticated clients, identity files that cannot be reloaded, and certificates that
// expire soon.

import type { CertificateReport, IdentityReport } from '../../src/wire/messages/reports.js';
import { formatDuration, formatItems } from '../output/format.js';

interface Reporting {
  readonly id: string;
  readonly report: { readonly identity?: IdentityReport | undefined } | undefined;
}

const DAY_MS = 86_400_000;

/** Returns all such warnings, one line each. */
export function identityNotes(nodes: readonly Reporting[], nowMs: number): string[] {
  const ending = certificatesInUse(nodes).filter(({ soon }) => soon);
  return [...nodes.flatMap(openNotes), ...staleNotes(nodes), ...endingNotes(ending, nowMs)];
}

/**
 * Returns, for each role and name, the earliest-expiring certificate that any node sees, sorted by
 * expiry.
 */
export function certificatesInUse(nodes: readonly Reporting[]): CertificateReport[] {
  const first = new Map<string, CertificateReport>();
  const seen = nodes.flatMap(({ report }) => report?.identity?.certificates ?? []);
  for (const each of seen.sort((a, b) => a.endsAtMs - b.endsAtMs)) {
    const who = `${each.role}/${each.name}`;
    if (!first.has(who)) first.set(who, each);
  }
  return [...first.values()];
}

export function endingNotes(ending: readonly CertificateReport[], nowMs: number): string[] {
  if (ending.length === 0) return [];
  const list = ending
    .map(({ name, endsAtMs }) => `${name} ${whenText(endsAtMs - nowMs)}`)
    .join(', ');
  const [end, them] = ending.length === 1 ? ['ends', 'it'] : ['end', 'them'];
  return [
    `${formatItems(ending.length, 'certificate')} ${end} soon: ${list}. Renew ${them}: kvctl cert renew`,
  ];
}

/**
 * Describes the nodes that could not load their changed identity file, and still use the previous
 * one.
 */
export function staleNotes(nodes: readonly Reporting[]): string[] {
  return nodes.flatMap(({ id, report }) => {
    const why = report?.identity?.stale ?? '';
    return why === '' ? [] : `${id} cannot take its identity file, and uses the one before: ${why}`;
  });
}

/** Formats a time relative to now, such as `in 12 days` or `3 h ago`. */
export function whenText(leftMs: number): string {
  const ms = Math.abs(leftMs);
  const span = ms < 2 * DAY_MS ? formatDuration(ms) : formatItems(Math.round(ms / DAY_MS), 'day');
  return leftMs < 0 ? `${span} ago` : `in ${span}`;
}

function openNotes({ id, report }: Reporting): string[] {
  if (report?.identity?.insecure !== true) return [];
  const { tls, plainClients } = report.identity;
  const open = `${id} is open: whoever reaches it can read and write`;
  if (!tls) return [`${open}. Give it --identity (kvctl cert init makes one)`];
  const list = plainClients.map(({ address, connections }) => `${connections} from ${address}`);
  return [`${open} (--insecure). Connections without TLS: ${list.join(', ') || 'none'}`];
}
