import { setTimeout as sleep } from 'node:timers/promises';
import { changeAccess, storedAccess } from './change-access.js';
import { KvCommand } from '../kv-command.js';

/** Certificates state whole seconds. One from the second of the revocation counts as revoked. */
const NEXT_SECOND_MS = 1_000;

export function revokeCommand(): KvCommand {
  return new KvCommand('revoke', 'shut out all certificates that a name has had until now')
    .argument('<name>', 'name of a program, a person or a node, as kvctl cert show prints it')
    .details(
      `
Needs the role admin, and a quorum. Nodes close the open connections of the name, whatever its
role. A certificate that is issued after this command has ended works at once.

Waits up to 10 s for all nodes. Exit code 5 names those that do not follow yet.

Example:
  kvctl revoke shop --identity prod/admin.pem`,
    )
    .run(async (settings, name: string) => {
      let nextSecond: Promise<void> | undefined;
      await changeAccess(settings, {
        revokes: name,
        edit(stored, nowMs) {
          nextSecond ??= sleep(NEXT_SECOND_MS);
          const { roles, revoked } = storedAccess(stored);
          // After a clock was set back, an earlier time would let revoked certificates in again.
          const atMs = Math.max(nowMs, revoked.get(name) ?? nowMs);
          return { roles, revoked: new Map(revoked).set(name, atMs) };
        },
      });
      await nextSecond;
    });
}
