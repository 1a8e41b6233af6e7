// Decides whether the certificate revocations in a backup apply to the cluster that it is restored
// to. A backup records the certificate authorities (CAs) of its cluster in the field `cas`. An
// `Identity` is a parsed TLS certificate: whom it names (`holder`), its signers (`issuers`) and the
// trusted CAs (`roots`).

import { createHash } from 'node:crypto';
import { exportPublicKey } from '../../../src/wire/tls/certificate.js';
import type { Identity } from '../../../src/wire/tls/identity.js';
import type { SavedAccess } from './file-format.js';

/**
 * Returns a hash of the public key of each CA that a TLS identity trusts or is signed by. Keys are
 * compared rather than certificates, because a renewed CA has a new certificate and still vouches
 * for everything that it has signed.
 */
export function hashCaKeys({ roots, issuers }: Identity): string[] {
  const hashes = [...roots, ...issuers].map((ca) =>
    createHash('sha256').update(exportPublicKey(ca), 'base64').digest('hex'),
  );
  return [...new Set(hashes)];
}

/**
 * Removes the saved revocations if they cannot apply to the cluster that is being restored.
 * `cluster` names the cluster that was backed up, and `target` holds the TLS certificates with
 * which this command connects.
 *
 * If the target accepts no certificate of the backed-up cluster, the revocations protect nothing
 * there, and would reject the target's own certificates with the same names. `foreign` lists the
 * names that were removed.
 *
 * If in doubt, the revocations are kept. A backup from release 0.6.0 has no `cas`, so only the
 * cluster names can be compared.
 */
export function dropForeignRevocations(
  saved: SavedAccess,
  cluster: string,
  target: Identity | undefined,
  note: (line: string) => void,
): { access: SavedAccess; foreign: string[] } {
  const foreignIssuer = target && describeForeignIssuer(saved, cluster, target);
  if (foreignIssuer === undefined || saved.revoked.size === 0)
    return { access: saved, foreign: [] };
  const foreign = [...saved.revoked.keys()];
  note(
    `not applying the revocations of ${formatRevokedNames(foreign)}: they are for certificates of ${foreignIssuer}, which this cluster does not accept`,
  );
  return { access: { ...saved, revoked: new Map() }, foreign };
}

/**
 * Describes the other CA or cluster that the revocations were made for. Returns undefined if they
 * may apply to `target`.
 */
function describeForeignIssuer(
  { cas }: SavedAccess,
  cluster: string,
  target: Identity,
): string | undefined {
  if (cas !== undefined && !hashCaKeys(target).some((hash) => cas.includes(hash)))
    return 'another CA';
  // Every certificate names its cluster, and nodes reject those of other clusters.
  return cluster === target.holder.cluster ? undefined : `cluster ${cluster}`;
}

const MAX_LISTED_NAMES = 20;

export function formatRevokedNames(names: readonly string[]): string {
  const rest = names.length - MAX_LISTED_NAMES;
  return names.slice(0, MAX_LISTED_NAMES).join(', ') + (rest > 0 ? ` and ${rest} more` : '');
}
