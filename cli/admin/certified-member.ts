import { dirname, join } from 'node:path';
import type { Member } from '../../src/core/cluster/placement.js';
import { parseSetting } from '../../src/node/settings.js';
import { IdentitySource } from '../../src/wire/tls/identity-source.js';
import { tryOrUndefined } from '../process/system.js';

/**
 * Returns the address and zone recorded for node `id` when its certificate was issued, or undefined
 * if no identity file lists that node. Access commands use this to recognize node names.
 *
 * `ownIdentity` is the identity file that kvctl runs with. The member list in `<id>.pem` in the
 * same directory is tried first, and then the one in `ownIdentity`.
 */
export function findCertifiedMember(
  ownIdentity: IdentitySource | undefined,
  id: string,
): Member | undefined {
  if (ownIdentity === undefined) return undefined;
  const find = (open: () => IdentitySource): Member | undefined =>
    tryOrUndefined(() => {
      const { holder, members } = open().identity;
      if (holder.cluster !== ownIdentity.identity.holder.cluster) return undefined;
      return parseSetting('members', members, 'members').find((member) => member.id === id);
    });
  return (
    find(() => new IdentitySource(join(dirname(ownIdentity.pathOrPem), `${id}.pem`))) ??
    find(() => ownIdentity)
  );
}
