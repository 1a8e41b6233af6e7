import type { X509Certificate } from 'node:crypto';
import { toSecond, validityOf } from '../../../src/wire/tls/certificate.js';
import { usageError } from '../../output/failure.js';
import { printFields, type Field } from '../../output/output.js';
import { openIdentity, outputOf, settingsOf } from '../../options/settings.js';
import { whenText } from '../../admin/identity-notes.js';
import { KvCommand } from '../../options/kv-command.js';

/**
 * `kvctl cert show` describes an identity file: whom its TLS certificate names, when it is valid,
 * and which certificate authorities sign it and are trusted. It needs no cluster.
 */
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
