// Keeps changes of the access record from locking out the running command or the members, and
// merges the revocations of a file or backup into those of a cluster.

import { isDeepStrictEqual } from 'node:util';
import {
  findRejectionReason,
  issuedAtMsOf,
  rejects,
  type CertificateDates,
  type Revocation,
  type RevocationsByName,
} from '../../../src/core/access/revocations.js';
import { majority } from '../../../src/core/quorums/consistency.js';
import type { NodeReport } from '../node-reports.js';
import { servesAsReplica } from '../tolerance/availability.js';
import { refusalError } from '../../output/failure.js';
import { note } from '../../output/output.js';
import type { Settings } from '../../options/settings.js';

/**
 * Throws if the change would leave nobody able to undo it: if it rejects this command's certificate,
 * or revokes so many of the access record's `replicas` that those left serving are no quorum.
 */
export function checkLockouts(
  before: RevocationsByName,
  after: RevocationsByName,
  replicas: readonly NodeReport[],
  { identity }: Pick<Settings, 'identity'>,
): void {
  const holder = identity?.identity.holder;
  if (holder && !findRejectionReason(before, holder) && findRejectionReason(after, holder)) {
    throw refusalError(
      'LOCKOUT',
      `this would lock out ${holder.name}, the identity of this command`,
      "Nothing was changed. Run the command with another admin's or a node's --identity. `kvctl cert add NAME --role admin` creates an admin.",
    );
  }
  // A replica that is down may never return, and one that is being rebuilt needs the others.
  const listAbsent = (revocations: RevocationsByName) =>
    replicas.filter(
      ({ id, report }) =>
        !report ||
        !servesAsReplica(report) ||
        findRejectionReason(revocations, { name: id, ...certificateDatesOf(report) }) !== undefined,
    );
  const absentIds = listAbsent(after).map(({ id }) => id);
  const hasQuorum = replicas.length - absentIds.length >= majority(replicas.length);
  if (hasQuorum || absentIds.length <= listAbsent(before).length) return;
  throw refusalError(
    'LOCKOUT',
    `without ${absentIds.join(' and ')}, the cluster would have no quorum, not even for kvctl readmit`,
    "Nothing was changed. First get the other members to serve, or remove them. A revoked one needs kvctl readmit, and then a new certificate. If a node's identity was stolen, replace the CA: kvctl cert renew --new-ca",
  );
}

/**
 * The dates assumed for a certificate that cannot be inspected. They precede every revocation, so
 * every revocation of the name counts as a possible lockout.
 */
const UNKNOWN_DATES: CertificateDates = { notBeforeMs: 0 };

function certificateDatesOf(report: NodeReport['report']): CertificateDates {
  const { issuedAtMs = 0, renewedAtMs = 0 } = report?.identity ?? {};
  return { notBeforeMs: issuedAtMs, renewedAtMs };
}

/**
 * Returns the dates of each certificate that must keep working, by name: those of all members
 * and the one that this command runs with. They are unknown for a member that is down, is
 * joining, or has no identity file yet.
 */
export function listEssentialCertificates(
  nodes: readonly NodeReport[],
  { identity }: Pick<Settings, 'identity'>,
): Map<string, CertificateDates> {
  const dates = new Map<string, CertificateDates>();
  // A node's list of peers may name nodes that are not in `nodes`, so all peers are entered first,
  // with unknown dates. The second loop fills in the known ones.
  for (const { nodeId } of nodes.flatMap(({ report }) => report?.peers ?? []))
    dates.set(nodeId, UNKNOWN_DATES);
  for (const { id, report } of nodes) dates.set(id, certificateDatesOf(report));
  if (identity !== undefined) {
    const { holder } = identity.identity;
    // The command may use another certificate of a member's name.
    const member = dates.get(holder.name) ?? holder;
    dates.set(holder.name, {
      notBeforeMs: Math.min(holder.notBeforeMs, member.notBeforeMs),
      renewedAtMs: Math.min(issuedAtMsOf(holder), issuedAtMsOf(member)),
    });
  }
  return dates;
}

/**
 * Adds saved revocations to the current ones. It lifts no revocation, and undoes no later
 * readmission. It skips those that would reject a certificate in `essential`, because a file may
 * come from a cluster that uses the same names.
 */
export function addRevocations(
  current: RevocationsByName,
  saved: RevocationsByName,
  essential: ReadonlyMap<string, CertificateDates>,
): { revoked: RevocationsByName; added: string[]; skipped: string[] } {
  const revoked = new Map(current);
  const added: string[] = [];
  const skipped: string[] = [];
  for (const [name, revocation] of saved) {
    const old = current.get(name);
    const merged = mergeRevocation(old, revocation);
    if (isDeepStrictEqual(merged, old)) continue;
    const certificate = essential.get(name);
    if (certificate === undefined || !rejects(merged, certificate)) {
      revoked.set(name, merged);
      added.push(name);
      continue;
    }
    skipped.push(name);
    // If the certificate is newer than the revocation, the older ones can still be rejected.
    const dated = mergeRevocation(old, { ...revocation, state: 'dated' });
    if (!rejects(dated, certificate)) revoked.set(name, dated);
  }
  return { revoked, added, skipped };
}

function mergeRevocation(current: Revocation | undefined, saved: Revocation): Revocation {
  if (current === undefined) return saved;
  if (current.state === 'readmitted') return saved.atMs > current.atMs ? saved : current;
  const isRevoked = current.state === 'revoked' || saved.state === 'revoked';
  return { state: isRevoked ? 'revoked' : 'dated', atMs: Math.max(current.atMs, saved.atMs) };
}

export function warnOfSkippedRevocations(names: readonly string[]): void {
  for (const name of names) {
    note(
      `warning: the revocation of ${name} is not applied in full, because it could lock out a member or this command. Its old certificates are rejected only if ${name} is running with a newer one; if it is down, start it and repeat this command. Otherwise run \`kvctl revoke ${name}\` and \`kvctl readmit ${name}\` with another identity, and then give ${name} a new certificate.`,
    );
  }
}

export function warnOfLockouts(names: readonly string[]): void {
  for (const name of names) {
    note(
      `warning: the file revokes ${name}, which is a member or the identity of this command. It is locked out until it is readmitted and has a newer certificate.`,
    );
  }
}
