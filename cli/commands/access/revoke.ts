// `kvctl revoke` rejects all certificates that have been issued to a name so far. It stores the
// time of the revocation in the access record.

import { setTimeout as sleep } from 'node:timers/promises';
import { changeAccess, decodeStoredAccess } from '../../admin/access/change-access.js';
import { KvCommand } from '../../options/kv-command.js';

/**
 * Certificates record their start in whole seconds, so one issued later in the second of the
 * revocation counts as revoked too. The command waits this long, so that certificates issued after
 * it exits are valid.
 */
const NEXT_SECOND_MS = 1_000;

export function revokeCommand(): KvCommand {
  return new KvCommand('revoke', 'revoke all certificates issued to a name so far')
    .argument('<name>', 'name of an application, user or node, as shown by kvctl cert show')
    .option('--dry-run', 'show what would change, without changing it')
    .details(
      `
Requires the admin role and a quorum. Nodes close all open connections that use the name,
regardless of role. Certificates that start after this command finishes are valid immediately.
To issue one, run \`kvctl cert renew NAME\`.

Waits up to 10 seconds for all nodes to apply the revocation. If some have not, it lists them and
exits with 5.

Example:
  kvctl revoke shop --identity prod/admin.pem`,
    )
    .run(async (settings, name: string, { dryRun }: { dryRun?: true }) => {
      let nextSecondReached: Promise<void> | undefined;
      // `changeAccess` stores the result of `edit` by compare-and-set, and waits until the nodes
      // enforce it. It calls `edit` again after a conflict. `wallMs` is the cluster's current time.
      await changeAccess(settings, {
        revokes: name,
        isDryRun: dryRun,
        edit(stored, { wallMs }) {
          nextSecondReached ??= sleep(NEXT_SECOND_MS);
          const { roles, revoked } = decodeStoredAccess(stored);
          // Never move a revocation back in time. After a clock was set back, that would make
          // revoked certificates valid again.
          const atMs = Math.max(wallMs, revoked.get(name) ?? wallMs);
          return { roles, revoked: new Map(revoked).set(name, atMs) };
        },
      });
      await nextSecondReached;
    });
}
