import type { X509Certificate } from 'node:crypto';
import { formatCertificateTime, parseValidity } from '../../../src/wire/tls/certificate.js';
import { usageError } from '../../output/failure.js';
import { printFields, type Field } from '../../output/output.js';
import { openIdentity, outputFormatOf, resolveSettings } from '../../options/settings.js';
import { formatRelativeTime } from '../../admin/identity-notes.js';
import { KvCommand } from '../../options/kv-command.js';

/**
 * `kvctl cert show` describes an identity file: whom its TLS certificate names, when it is valid,
 * and which certificate authorities sign it and are trusted. It needs no cluster.
 */
export function certShowCommand(): KvCommand {
  return new KvCommand('show', 'show the holder and expiry time of an identity')
    .argument('[file]', 'an identity file, folder or context (default: --identity)')
    .action(async (file: string | undefined, _options: unknown, command: KvCommand) => {
      const source = file === undefined ? resolveSettings(command).identity : openIdentity(file);
      if (source === undefined)
        throw usageError('file: missing; name one, or set QUORATE_IDENTITY');
      // `holder` is whom the certificate names, `issuers` is its chain of signers, and `roots` are
      // the trusted authorities.
      const { holder, members, issuers, roots } = source.identity;
      const signedBy = describeAuthority(issuers[0] as X509Certificate);
      const trusts = roots.map(describeAuthority);
      const fields: Field[] = [
        ['name', holder.name],
        ['role', holder.role],
        ['cluster', holder.cluster],
        ['members', members ?? 'not stated'],
        ['serial', holder.serial.toLowerCase()],
        ['valid from', formatCertificateTime(holder.notBeforeMs)],
        ...(holder.renewedAtMs === undefined
          ? []
          : [['renewed', formatCertificateTime(holder.renewedAtMs)] satisfies Field]),
        [
          'valid until',
          `${formatCertificateTime(holder.notAfterMs)} (${formatRelativeTime(holder.notAfterMs - Date.now())})`,
        ],
        ['signed by', signedBy.subject],
        ...trusts.map((ca): Field => [
          'trusts',
          `${ca.subject}, until ${formatCertificateTime(ca.notAfterMs)}`,
        ]),
      ];
      await printFields(outputFormatOf(command), fields, { ...holder, members, signedBy, trusts });
    });
}

function describeAuthority(certificate: X509Certificate) {
  return { subject: certificate.subject.replaceAll('\n', ', '), ...parseValidity(certificate) };
}
