import { ACCESS_KEY } from '../../../src/core/access/access-record.js';
import type { RevocationsByName } from '../../../src/core/access/revocations.js';
import { KvError, messageOf } from '../../../src/core/errors.js';
import { parseMemberEndpoints } from '../../../src/wire/tls/identity.js';
import type { IdentitySource } from '../../../src/wire/tls/identity-source.js';
import { decodeStoredAccess } from '../../admin/access/change-access.js';
import { withKv } from '../../options/connection.js';
import { note } from '../../output/output.js';
import { parseEndpointsOption, type Settings } from '../../options/settings.js';

/**
 * Fetches the revocations for `kvctl cert renew`. After a failure, it warns and returns undefined,
 * because certificates must be renewable while the cluster is down.
 *
 * It tries each of `identities`, because one may itself be revoked. Unless the user gave endpoints
 * (`hasEndpoints`), it uses those listed in the identity file.
 */
export async function fetchRevokedNames(
  settings: Settings,
  identities: readonly IdentitySource[],
  hasEndpoints: boolean,
): Promise<RevocationsByName | undefined> {
  let problem = 'the folder has no admin identity';
  for (const identity of identities) {
    const memberEndpoints = hasEndpoints ? undefined : parseMemberEndpoints(identity.identity);
    const endpoints =
      memberEndpoints === undefined ? settings.endpoints : parseEndpointsOption(memberEndpoints);
    try {
      // `ACCESS_KEY` holds the cluster's roles and revocations.
      const stored = await withKv({ ...settings, identity, endpoints }, (kv) =>
        kv.get(ACCESS_KEY, { consistency: 'QUORUM' }),
      );
      return decodeStoredAccess(stored).revoked;
    } catch (error) {
      problem = messageOf(error);
      // Another identity can help only if the cluster rejected this one.
      if (!(error instanceof KvError && ['UNAUTHENTICATED', 'FORBIDDEN'].includes(error.code)))
        break;
    }
  }
  note(
    `warning: could not read the revocations from the cluster, so no name is skipped as revoked, and each certificate keeps its start date. A revoked name stays locked out with its new file. (${problem})`,
  );
  return undefined;
}
