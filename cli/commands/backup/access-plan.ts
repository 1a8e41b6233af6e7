// Computes how `kvctl restore` merges a backup's roles and certificate revocations into the
// cluster's access record.

import { isDeepStrictEqual } from 'node:util';
import type { AccessRecord } from '../../../src/core/access/access-record.js';
import type { CertificateDates } from '../../../src/core/access/revocations.js';
import { addRevocations } from '../../admin/access/lockouts.js';

export interface AccessPlan {
  /** The access record after the restore. */
  readonly record: AccessRecord;
  readonly addedRoles: readonly string[];
  readonly addedRevocations: readonly string[];
  /** Roles that the cluster defines differently. They keep the cluster's rules. */
  readonly conflictingRoles: readonly string[];
  /**
   * The names whose revocation is left out, because it would reject a certificate that must stay
   * valid.
   */
  readonly skippedRevocations: readonly string[];
}

/**
 * Adds a saved access record to the current one, without changing a role or lifting a revocation.
 * `essential` maps the name of each certificate that must stay valid to its dates.
 */
export function planAccessRestore(
  current: AccessRecord,
  saved: AccessRecord,
  essential: ReadonlyMap<string, CertificateDates>,
): AccessPlan {
  const roles = new Map(current.roles);
  const addedRoles: string[] = [];
  const conflictingRoles: string[] = [];
  for (const [name, rules] of saved.roles) {
    if (!roles.has(name)) {
      roles.set(name, rules);
      addedRoles.push(name);
    } else if (!isDeepStrictEqual(roles.get(name), rules)) conflictingRoles.push(name);
  }

  // `revoked` merges both lists of revocations, except for the `skipped` saved ones, which would
  // reject a certificate in `essential`.
  const { revoked, added, skipped } = addRevocations(current.revoked, saved.revoked, essential);
  return {
    record: { roles, revoked },
    addedRoles,
    addedRevocations: added,
    conflictingRoles,
    skippedRevocations: skipped,
  };
}
