import type { CertificateReport } from '../../../src/wire/messages/reports.js';
import { toSecond } from '../../../src/wire/tls/certificate.js';
import { requireAllAnswered } from '../../admin/node-failures.js';
import { refusal } from '../../output/failure.js';
import { reportNodes } from '../../admin/node-reports.js';
import { note, printRows, type Column } from '../../output/output.js';
import { durationArgument } from '../../options/settings.js';
import {
  certificatesInUse,
  endingNotes,
  staleNotes,
  whenText,
} from '../../admin/identity-notes.js';
import { KvCommand } from '../../options/kv-command.js';

const COLUMNS: readonly Column<CertificateReport>[] = [
  { title: 'NAME', cell: ({ name }) => name },
  { title: 'ROLE', cell: ({ role }) => role },
  { title: 'VALID UNTIL', cell: ({ endsAtMs }) => toSecond(endsAtMs) },
  { title: 'ENDS', cell: ({ endsAtMs }) => whenText(endsAtMs - Date.now()) },
];

/**
 * `kvctl cert check` asks every node which TLS certificates are in use and lists them. It fails if
 * a certificate expires soon, or if a node has no identity or cannot load its identity file.
 */
export function checkCommand(): KvCommand {
  return new KvCommand(
    'check',
    'list certificates in use; exit with 1 if one expires soon or a node cannot load its file',
  )
    .option(
      '--within <duration>',
      'report certificates that expire within this time, such as 30d (default: a fifth of their validity period)',
      durationArgument,
    )
    .run(async (settings, { within }: { readonly within?: number }) => {
      const { nodes } = await reportNodes(settings);
      const nowMs = Date.now();
      const certificates = certificatesInUse(nodes);
      await printRows(settings.output, COLUMNS, certificates);
      for (const { id, reason } of nodes) if (reason) note(`${id} cannot be reached: ${reason}`);
      const ending = certificates.filter(({ soon, endsAtMs }) =>
        within === undefined ? soon : endsAtMs - nowMs <= within,
      );
      const without = nodes.filter(
        ({ report }) => report !== undefined && report.identity?.tls !== true,
      );
      const found = [
        ...without.map(({ id }) => `${id} has no identity`),
        ...staleNotes(nodes),
        ...endingNotes(ending, nowMs),
      ];
      if (found.length > 0) throw refusal('CERTIFICATES', found.join('; '));
      requireAllAnswered(nodes);
    });
}
