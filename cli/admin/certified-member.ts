import { dirname, join } from 'node:path';
import type { Member } from '../../src/core/cluster/placement.js';
import { parseSetting } from '../../src/node/settings.js';
import { IdentitySource } from '../../src/wire/tls/identity-source.js';
import { tryOrUndefined } from '../process/system.js';

/**
 * Looks up node `id` in the identity files on this machine, and returns its address and zone, or
 * undefined if no file lists it. Access commands use this to recognize node names.
 *
 * An identity file holds a private key, a certificate, and the cluster's member list as of when the
 * certificate was issued. `ownIdentity` is the file that kvctl runs with. The file `<id>.pem` in
 * the same directory is tried first, and then `ownIdentity`. A file that is unreadable or belongs
 * to another cluster is ignored.
 */
export function findCertifiedMember(
  ownIdentity: IdentitySource | undefined,
  id: string,
): Member | undefined {
  if (ownIdentity === undefined) return undefined;
  const findInFile = (open: () => IdentitySource): Member | undefined =>
    tryOrUndefined(() => {
      const { holder, members } = open().identity;
      if (holder.cluster !== ownIdentity.identity.holder.cluster) return undefined;
      // The list has the same syntax as a node's `members` setting.
      return parseSetting('members', members, 'members').find((member) => member.id === id);
    });
  return (
    findInFile(() => new IdentitySource(join(dirname(ownIdentity.pathOrPem), `${id}.pem`))) ??
    findInFile(() => ownIdentity)
  );
}
