import { dirname, join } from 'node:path';
import type { Member } from '../../src/core/cluster/placement.js';
import { parseSetting } from '../../src/node/settings.js';
import { IdentitySource } from '../../src/wire/tls/identity-source.js';
import { unlessFails } from '../process/system.js';

/**
 * The address and zone for which a node was certified: from the node's identity file if that lies
 * beside `own`, or else from the member list in `own`.
 */
export function certifiedMember(own: IdentitySource | undefined, id: string): Member | undefined {
  if (own === undefined) return undefined;
  const find = (open: () => IdentitySource): Member | undefined =>
    unlessFails(() => {
      const { holder, members } = open().identity;
      if (holder.cluster !== own.identity.holder.cluster) return undefined;
      return parseSetting('members', members, 'members').find((member) => member.id === id);
    });
  return find(() => new IdentitySource(join(dirname(own.given), `${id}.pem`))) ?? find(() => own);
}
