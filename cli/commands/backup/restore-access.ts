// The step of `kvctl restore` that restores custom roles and certificate revocations. A restore
// only adds to the cluster's access record: it never changes a role or lifts a revocation.

import { isDeepStrictEqual } from 'node:util';
import { ACCESS_KEY, type AccessRecord } from '../../../src/core/access/access-record.js';
import { BUILT_IN_ROLES } from '../../../src/core/access/grant.js';
import { KvError } from '../../../src/core/errors.js';
import {
  fetchNodesAndTime,
  storeAccess,
  decodeStoredAccess,
  waitUntilInForce,
} from '../../admin/access/change-access.js';
import {
  listEssentialCertificates,
  warnOfSkippedRevocations,
} from '../../admin/access/lockouts.js';
import { note } from '../../output/output.js';
import type { Settings } from '../../options/settings.js';
import { planAccessRestore, type AccessPlan } from './access-plan.js';
import type { BackupFile } from './backup-file.js';
import type { SavedAccess } from './file-format.js';
import type { RestoreJob } from './restore-job.js';
import { retry } from './retry.js';
import { dropForeignRevocations, formatRevokedNames } from './revocation-scope.js';
import { findSavedAccess, formatAccessCounts } from './saved-access.js';

/** What a restore did with the roles and revocations. These are fields of its JSON output. */
export interface AccessRestoreResult {
  /**
   * `partial`: a role or revocation was left out because it conflicts with the cluster. `skipped`:
   * nothing was attempted, because of the options or because this is the cluster that was backed
   * up.
   */
  readonly access: 'restored' | 'partial' | 'skipped' | 'not-in-backup' | 'not-permitted';
  readonly revocations: {
    readonly added: readonly string[];
    /**
     * The names whose revocation was left out because it could lock out a member or this command.
     */
    readonly skipped: readonly string[];
    /**
     * The names whose revocation was left out because this cluster does not accept their
     * certificates anyway.
     */
    readonly foreign: readonly string[];
  };
}

export function resultWithoutRevocations(
  access: AccessRestoreResult['access'],
): AccessRestoreResult {
  return { access, revocations: { added: [], skipped: [], foreign: [] } };
}

const LOAD_ROLES_COMMAND =
  'kvctl restore BACKUP --print-roles --identity ADMIN | kvctl role load - --spare-members --identity ADMIN';

/**
 * Adds the backup's roles and revocations to the cluster, and reports what it did. It runs before
 * any key is written, so that a revoked certificate cannot read the restored data.
 */
export async function restoreAccess(
  job: RestoreJob,
  settings: Settings,
  isDryRun: boolean,
): Promise<AccessRestoreResult> {
  // `job.chain` lists the files being restored: a full backup, followed by its increments.
  const saved = await findSavedAccess(job.chain, job.folder, note);
  if (saved === undefined) {
    if (settings.identity !== undefined) {
      note(
        'warning: this backup has no roles and revocations, so a new cluster accepts revoked certificates and lacks custom roles. Set them with kvctl role load FILE, which replaces all custom roles.',
      );
    }
    return resultWithoutRevocations('not-in-backup');
  }
  const { cluster } = (job.chain.at(-1) as BackupFile).header;
  // This command's TLS certificate tells the target cluster's name and certificate authority (CA).
  // Revocations that were made for another cluster or CA are dropped.
  const targetIdentity = settings.identity?.identity;
  const { access, foreign } = dropForeignRevocations(saved, cluster, targetIdentity, note);
  const result = await applyIfPermitted(job, settings, access, isDryRun);
  return { ...result, revocations: { ...result.revocations, foreign } };
}

/**
 * Applies the saved roles and revocations, with retries. A lack of permission is only a warning, so
 * that the keys are still restored.
 */
async function applyIfPermitted(
  job: RestoreJob,
  settings: Settings,
  saved: SavedAccess,
  isDryRun: boolean,
): Promise<AccessRestoreResult> {
  if (saved.roles.size + saved.revoked.size === 0) return resultWithoutRevocations('restored');
  const counts = formatAccessCounts(saved.roles.size, saved.revoked.size);
  try {
    return await retry(job, () => applyAccess(job, settings, saved, isDryRun));
  } catch (error) {
    if (isNotPermitted(error)) {
      note(`warning: the backup's ${counts} were not restored: ${error.message}`);
      const risk = saved.revoked.size > 0 ? 'accepts revoked certificates' : 'lacks these roles';
      note(`A new cluster ${risk} until an admin runs: ${LOAD_ROLES_COMMAND}`);
      note(
        'That replaces all roles. If the cluster has custom roles, the admin should run `kvctl restore BACKUP` instead, which keeps them.',
      );
      return resultWithoutRevocations('not-permitted');
    }
    note(`Restoring ${counts} failed, so no key was written. --no-roles restores only the keys.`);
    throw error;
  }
}

/** Returns whether this command's certificate has the admin role. */
export function mayRestoreAccess({ identity }: Settings): boolean {
  return BUILT_IN_ROLES.get(identity?.identity.holder.role ?? '')?.isAdmin === true;
}

function isNotPermitted(error: unknown): error is KvError {
  return error instanceof KvError && error.code === 'FORBIDDEN';
}

async function applyAccess(
  { kv, chain }: RestoreJob,
  settings: Settings,
  saved: SavedAccess,
  isDryRun: boolean,
): Promise<AccessRestoreResult> {
  const current = await kv.get(ACCESS_KEY);
  // A cluster's `identity` is its random id, not a TLS identity. It is '' if it had none yet.
  const { identity: savedClusterId } = (chain.at(-1) as BackupFile).header;
  // When restoring into the cluster that was backed up, its access record is newer than the
  // backup's. A role that the record lacks was deleted on purpose, and must not come back.
  if (current !== undefined && savedClusterId !== '' && savedClusterId === kv.cluster().identity) {
    note('this is the cluster that was backed up, so it keeps its current roles and revocations');
    return resultWithoutRevocations('skipped');
  }

  const cluster = await fetchNodesAndTime(settings);
  const { nodes } = cluster;
  // The plan needs to know when the certificates of the members and of this command were issued, so
  // that it revokes none of them.
  const essential = listEssentialCertificates(nodes, settings);
  let plan = planAccessRestore(decodeStoredAccess(current), saved, essential);
  if (isDeepStrictEqual(plan.record, decodeStoredAccess(current)))
    return reportPlan(plan, saved, isDryRun);
  // The nodes check this too, but a dry run sends them no write.
  if (!mayRestoreAccess(settings))
    throw new KvError('FORBIDDEN', 'restoring them requires the admin role');
  if (isDryRun) return reportPlan(plan, saved, isDryRun);

  const change = {
    edit(stored: Uint8Array | undefined): AccessRecord {
      // Plan again, because the record may have changed since it was read above.
      plan = planAccessRestore(decodeStoredAccess(stored), saved, essential);
      return plan.record;
    },
  };
  // Stores the result of `edit` by compare-and-set, and then waits for each node to enforce it.
  const { version } = await storeAccess(kv, change, cluster, settings);
  await Promise.all(
    nodes.map(async (node) => {
      const reason = await waitUntilInForce(node, version, settings);
      if (reason !== undefined)
        note(`warning: ${node.id} may not enforce the roles and revocations yet: ${reason}`);
    }),
  );
  return reportPlan(plan, saved, isDryRun);
}

/** Prints what the plan adds and leaves out, and returns it as a result. */
function reportPlan(plan: AccessPlan, saved: SavedAccess, isDryRun: boolean): AccessRestoreResult {
  const { addedRoles, addedRevocations, conflictingRoles, skippedRevocations } = plan;
  const counts = formatAccessCounts(addedRoles.length, addedRevocations.length);
  if (addedRoles.length + addedRevocations.length === 0) note('no roles or revocations to add');
  else note(`${isDryRun ? 'would restore' : 'restored'} ${counts}`);
  const readmitted = addedRevocations.filter(
    (name) => plan.record.revoked.get(name)?.state === 'readmitted',
  );
  const revoked = addedRevocations.filter((name) => !readmitted.includes(name));
  const verb = isDryRun ? 'would revoke' : 'revoked';
  if (revoked.length > 0) note(`${verb}: ${formatRevokedNames(revoked)}`);
  if (readmitted.length > 0)
    note(
      `${verb} the certificates from before the readmission of: ${formatRevokedNames(readmitted)}`,
    );
  if (addedRevocations.length > 0) {
    // `cas` is the plural of CA: the certificate authorities that the revocations were made for.
    if (saved.cas === undefined) {
      note(
        'warning: this backup does not identify its CA. Its revocations apply because the cluster name matches. Even if this cluster has a different CA, its certificates with those names are revoked: issue new ones afterward, or avoid this by restoring with --no-roles.',
      );
    }
  }
  for (const name of conflictingRoles) {
    note(
      `warning: role ${name} keeps its current rules, which differ from the backup's. Use --print-roles to see the backup's rules.`,
    );
  }
  warnOfSkippedRevocations(skippedRevocations);
  return {
    access: conflictingRoles.length + skippedRevocations.length === 0 ? 'restored' : 'partial',
    revocations: { added: addedRevocations, skipped: skippedRevocations, foreign: [] },
  };
}
