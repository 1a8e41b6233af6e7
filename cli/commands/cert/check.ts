import type { CertificateReport } from '../../../src/wire/messages/reports.js';
import { formatCertificateTime } from '../../../src/wire/tls/certificate.js';
import { requireAllResponded } from '../../admin/node-failures.js';
import { refusalError } from '../../output/failure.js';
import { fetchClusterStatus } from '../../admin/node-reports.js';
import { note, printRows, type Column } from '../../output/output.js';
import { durationArgument } from '../../options/settings.js';
import {
  listCertificatesInUse,
  describeExpiringCertificates,
  describeStaleIdentities,
  formatRelativeTime,
} from '../../admin/identity-notes.js';
import { KvCommand } from '../../options/kv-command.js';

const COLUMNS: readonly Column<CertificateReport>[] = [
  { title: 'NAME', cell: ({ name }) => name },
  { title: 'ROLE', cell: ({ role }) => role },
  { title: 'VALID UNTIL', cell: ({ endsAtMs }) => formatCertificateTime(endsAtMs) },
  { title: 'ENDS', cell: ({ endsAtMs }) => formatRelativeTime(endsAtMs - Date.now()) },
];

/**
 * `kvctl cert check` asks every node which TLS certificates are in use and lists them. It fails if
 * a certificate expires soon, or if a node has no identity or cannot load its identity file.
 */
export function certCheckCommand(): KvCommand {
  return new KvCommand(
    'check',
    'list certificates in use; exit with 1 if one expires soon or a node cannot load its file',
  )
    .option(
      '--within <duration>',
      'report certificates that expire within this time, such as 30d (default: a fifth of their lifetime)',
      durationArgument,
    )
    .run(async (settings, { within }: { readonly within?: number }) => {
      const { nodes } = await fetchClusterStatus(settings);
      const nowMs = Date.now();
      const certificates = listCertificatesInUse(nodes);
      await printRows(settings.output, COLUMNS, certificates);
      for (const { id, reason } of nodes) if (reason) note(`${id} cannot be reached: ${reason}`);
      // `soon` means that the certificate is in the last fifth of its lifetime.
      const expiring = certificates.filter(({ soon, endsAtMs }) =>
        within === undefined ? soon : endsAtMs - nowMs <= within,
      );
      const nodesWithoutTls = nodes.filter(
        ({ report }) => report !== undefined && report.identity?.tls !== true,
      );
      const problems = [
        ...nodesWithoutTls.map(({ id }) => `${id} has no identity`),
        // Nodes that cannot load their changed identity file, and still use the previous one.
        ...describeStaleIdentities(nodes),
        ...describeExpiringCertificates(expiring, nowMs),
      ];
      if (problems.length > 0) throw refusalError('CERTIFICATES', problems.join('; '));
      requireAllResponded(nodes);
    });
}
