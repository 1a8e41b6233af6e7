// Fetches the access record for `kvctl backup`, and finds the saved copy that `kvctl restore`
// should apply.

import {
  ACCESS_KEY,
  decodeAccessIfValid,
  EMPTY_ACCESS,
  type AccessRecord,
} from '../../../src/core/access/access-record.js';
import type { Kv } from '../../../src/index.js';
import { addRevocations } from '../../admin/access/lockouts.js';
import { formatItems } from '../../output/format.js';
import type { BackupFile } from './backup-file.js';
import { listBackupNames, openBackupFile, type BackupChain } from './chain.js';
import { isDamagedBackupError, type SavedAccess } from './file-format.js';
import type { BackupFolder } from './folder.js';

type Note = (line: string) => void;

/** Reads the access record for a backup. Warns and returns undefined if it cannot be saved. */
export async function fetchAccess(
  kv: Kv<Uint8Array>,
  note: Note,
): Promise<AccessRecord | undefined> {
  const warn = (reason: string): undefined => {
    note(`warning: this backup has no roles and revocations, because ${reason}`);
  };
  const stored = await kv.get(ACCESS_KEY, { consistency: 'QUORUM' });
  if (stored === undefined) return EMPTY_ACCESS;
  return (
    decodeAccessIfValid(stored) ??
    warn('the stored access record is invalid. For instructions, run: kvctl role')
  );
}

/**
 * Returns the roles and revocations to restore with a chain (a full backup and its increments), or
 * undefined if none were saved. The chain must have been read to its end.
 *
 * The roles and revocations come from the chain's newest file that has any, or else from a later
 * backup in the folder. A later backup's revocations are always added. Otherwise, restoring
 * Monday's backup would readmit a certificate that was revoked on Tuesday.
 */
export async function findSavedAccess(
  chain: BackupChain,
  folder: BackupFolder | undefined,
  note: Note,
): Promise<SavedAccess | undefined> {
  const restoredFile = chain.at(-1) as BackupFile;
  const laterFile = folder && (await findNewestWithAccess(folder, restoredFile.name, note));
  const sourceFile = chain.findLast(({ access }) => access !== undefined) ?? laterFile;
  if (sourceFile?.access === undefined) return undefined;
  if (sourceFile !== restoredFile)
    note(
      `warning: ${restoredFile.name} has no roles and revocations; using those of ${sourceFile.name}`,
    );
  return laterFile?.access === undefined
    ? sourceFile.access
    : addLaterRevocations(sourceFile.access, laterFile.access);
}

/**
 * Adds the revocations of a later backup. The certificate authority may have been replaced in
 * between, so the result lists the authorities of both.
 */
function addLaterRevocations(first: SavedAccess, later: SavedAccess): SavedAccess {
  const withRevocations = [first, later].filter(({ revoked }) => revoked.size > 0);
  // `cas` is the plural of CA: the certificate authorities that a backup's revocations apply to.
  // The merged list is complete only if every backup with revocations recorded its own.
  const areCasKnown = withRevocations.every(({ cas }) => cas !== undefined);
  return {
    roles: first.roles,
    // The union of both lists, in which the later backup's readmissions stand. The empty map means
    // that no certificate is exempt.
    revoked: addRevocations(later.revoked, first.revoked, new Map()).revoked,
    cas: areCasKnown ? [...(first.cas ?? []), ...(later.cas ?? [])] : undefined,
  };
}

/** Returns the newest intact file after `afterName` that contains roles and revocations. */
async function findNewestWithAccess(
  folder: BackupFolder,
  afterName: string,
  note: Note,
): Promise<BackupFile | undefined> {
  const laterNames = (await listBackupNames(folder)).filter((name) => name > afterName);
  for (const name of laterNames.reverse()) {
    try {
      const file = await openBackupFile(folder, name);
      await file.verify();
      if (file.access !== undefined) return file;
    } catch (error) {
      if (!isDamagedBackupError(error)) throw error;
      note(`warning: ${error.message}; revocations that exist only in this file are not restored`);
    }
  }
  return undefined;
}

export function formatAccessCounts(roles: number, revocations: number): string {
  return `${formatItems(roles, 'role')} and ${formatItems(revocations, 'revocation')}`;
}
