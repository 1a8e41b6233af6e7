// `kvctl revoke` rejects all certificates of a name, and `kvctl readmit` accepts new ones again.
// Both change the name's entry in the access record.

import { setTimeout as sleep } from 'node:timers/promises';
import type { AccessRecord } from '../../../src/core/access/access-record.js';
import type { Revocation } from '../../../src/core/access/revocations.js';
import { changeAccess, decodeStoredAccess } from '../../admin/access/change-access.js';
import { KvCommand } from '../../options/kv-command.js';
import { notFoundError } from '../../output/failure.js';
import { note } from '../../output/output.js';

/**
 * Certificates record their start in whole seconds, so one issued later in the second of the
 * readmission counts as older. The command waits this long, so that certificates issued after it
 * exits are valid.
 */
const NEXT_SECOND_MS = 1_000;

export function revokeCommand(): KvCommand {
  return createNameCommand('revoke', 'reject all certificates of a name, until it is readmitted')
    .details(
      `
Requires the admin role and a quorum. Nodes close all open connections that use the name,
regardless of role, and also reject certificates that are issued later. Only \`kvctl readmit\` ends
that. You cannot revoke your own name, or so many members that the others lack a quorum.

Waits up to 10 seconds for all nodes to apply the revocation. If some have not, it lists them and
exits with 5.

Example:
  kvctl revoke shop --identity prod/admin.pem`,
    )
    .run(async (settings, name: string, { dryRun }: { dryRun?: true }) => {
      await changeAccess(settings, {
        revokes: name,
        isDryRun: dryRun,
        edit: (stored, { wallMs }) => setState(decodeStoredAccess(stored), name, 'revoked', wallMs),
      });
    });
}

export function readmitCommand(): KvCommand {
  return createNameCommand('readmit', 'accept new certificates of a revoked name')
    .details(
      `
Requires the admin role and a quorum. All certificates that were issued to the name before this
command stay rejected, so issue a new one afterward. Repeating the command changes nothing.

Example:
  kvctl readmit shop --identity prod/admin.pem
  kvctl cert renew shop --in prod`,
    )
    .run(async (settings, name: string, { dryRun }: { dryRun?: true }) => {
      let nextSecondReached: Promise<void> | undefined;
      await changeAccess(settings, {
        readmits: name,
        isDryRun: dryRun,
        edit(stored, { wallMs }) {
          const record = decodeStoredAccess(stored);
          const state = record.revoked.get(name)?.state;
          if (state === undefined) throw notFoundError(`${name} is not revoked`, 'See kvctl role.');
          if (state === 'readmitted') return record;
          nextSecondReached ??= sleep(NEXT_SECOND_MS);
          return setState(record, name, 'readmitted', wallMs);
        },
      });
      await nextSecondReached;
      if (!dryRun && nextSecondReached !== undefined)
        note(`Now issue a new certificate to ${name}, with kvctl cert renew, cert add or your CA.`);
    });
}

function createNameCommand(name: string, description: string): KvCommand {
  return new KvCommand(name, description)
    .argument('<name>', 'name of an application, user or node, as shown by kvctl cert show')
    .option('--dry-run', 'show what would change, without changing it');
}

function setState(
  { roles, revoked }: AccessRecord,
  name: string,
  state: Revocation['state'],
  wallMs: number,
): AccessRecord {
  // Never move an entry back in time. After a clock was set back, that would make revoked
  // certificates valid again.
  const atMs = Math.max(wallMs, revoked.get(name)?.atMs ?? wallMs);
  return { roles, revoked: new Map(revoked).set(name, { state, atMs }) };
}
