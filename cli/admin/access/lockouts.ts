// Helps `kvctl role` and `kvctl restore` load revocations from a file without unknowingly locking
// out a member or the running command. A revocation rejects all certificates of a name that
// start before a given time.

import type { AccessRecord } from '../../../src/core/access/access-record.js';
import type { NodeReport } from '../node-reports.js';
import { note } from '../../output/output.js';
import type { Settings } from '../../options/settings.js';

/** The time of each revocation in milliseconds, by revoked name. */
type Revocations = AccessRecord['revoked'];

/**
 * The start assumed for a certificate that cannot be inspected. It precedes every revocation, so
 * every revocation of the name counts as a possible lockout.
 */
const UNKNOWN_ISSUE_TIME = 0;

/**
 * Returns the start of each certificate that must keep working, by name: those of all members
 * and the one that this command runs with. The time is unknown for a member that is down, is
 * joining, or has no identity file yet.
 */
export function listEssentialCertificates(
  nodes: readonly NodeReport[],
  { identity }: Pick<Settings, 'identity'>,
): Map<string, number> {
  const issuedAtMs = new Map<string, number>();
  // A node's list of peers may name nodes that are not in `nodes`, so all peers are entered first,
  // with an unknown time. The second loop fills in the known times.
  for (const { nodeId } of nodes.flatMap(({ report }) => report?.peers ?? []))
    issuedAtMs.set(nodeId, UNKNOWN_ISSUE_TIME);
  for (const { id, report } of nodes)
    issuedAtMs.set(id, report?.identity?.tls ? report.identity.issuedAtMs : UNKNOWN_ISSUE_TIME);
  if (identity !== undefined) {
    const { name, notBeforeMs } = identity.identity.holder;
    issuedAtMs.set(name, Math.min(notBeforeMs, issuedAtMs.get(name) ?? Infinity));
  }
  return issuedAtMs;
}

/**
 * Adds saved revocations to the current ones, and lifts none. It skips those that would reject a
 * certificate in `issuedAtMs`, because a file may come from a cluster that uses the same names.
 */
export function addRevocations(
  current: Revocations,
  saved: Revocations,
  issuedAtMs: ReadonlyMap<string, number>,
): { revoked: Revocations; added: string[]; skipped: string[] } {
  const revoked = new Map(current);
  const added: string[] = [];
  const skipped: string[] = [];
  for (const [name, revokedAtMs] of saved) {
    // Skip a revocation that an equal or later one already covers.
    if (revokedAtMs <= (revoked.get(name) ?? -Infinity)) continue;
    const locksNobodyOut = revokedAtMs <= (issuedAtMs.get(name) ?? Infinity);
    if (locksNobodyOut) {
      revoked.set(name, revokedAtMs);
      added.push(name);
    } else skipped.push(name);
  }
  return { revoked, added, skipped };
}

export function warnOfSkippedRevocations(names: readonly string[]): void {
  for (const name of names) {
    note(
      `warning: the revocation of ${name} is not applied, because it could lock out a member or this command. If ${name} is down and has a newer certificate, start it and repeat this command. Otherwise, to make its old certificate invalid, run \`kvctl revoke ${name}\` and then give ${name} a new one.`,
    );
  }
}

export function warnOfLockouts(names: readonly string[]): void {
  for (const name of names) {
    note(
      `warning: the file revokes ${name}, which is a member or the identity of this command. It is locked out until it has a newer certificate.`,
    );
  }
}
