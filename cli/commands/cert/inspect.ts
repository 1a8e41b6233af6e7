import type { X509Certificate } from 'node:crypto';
import type { CertificateReport } from '../../../src/wire/messages/reports.js';
import { toSecond, validityOf } from '../../../src/wire/tls/certificate.js';
import { requireAllAnswered } from '../cluster/cluster.js';
import { refusal, usageError } from '../../output/failure.js';
import { reportNodes } from '../../admin/node-reports.js';
import { note, printFields, printRows, type Column, type Field } from '../../output/output.js';
import { durationArgument, openIdentity, outputOf, settingsOf } from '../../options/settings.js';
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

export function showCommand(): KvCommand {
  return new KvCommand('show', 'show the holder and expiry time of an identity')
    .argument('[file]', 'an identity file, folder or context (default: --identity)')
    .action(async (file: string | undefined, _options: unknown, command: KvCommand) => {
      const source = file === undefined ? settingsOf(command).identity : openIdentity(file);
      if (source === undefined)
        throw usageError('file: missing; name one, or set QUORATE_IDENTITY');
      const { holder, members, issuers, roots } = source.identity;
      const signedBy = authorityView(issuers[0] as X509Certificate);
      const trusts = roots.map(authorityView);
      const fields: Field[] = [
        ['name', holder.name],
        ['role', holder.role],
        ['cluster', holder.cluster],
        ['members', members ?? 'not stated'],
        ['serial', holder.serial.toLowerCase()],
        ['valid from', toSecond(holder.notBeforeMs)],
        [
          'valid until',
          `${toSecond(holder.notAfterMs)} (${whenText(holder.notAfterMs - Date.now())})`,
        ],
        ['signed by', signedBy.subject],
        ...trusts.map((ca): Field => ['trusts', `${ca.subject}, until ${toSecond(ca.notAfterMs)}`]),
      ];
      await printFields(outputOf(command), fields, { ...holder, members, signedBy, trusts });
    });
}

function authorityView(certificate: X509Certificate) {
  return { subject: certificate.subject.replaceAll('\n', ', '), ...validityOf(certificate) };
}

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
