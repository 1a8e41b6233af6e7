// Gives a new file the owner, group and mode of another, as far as this user may.

import { spawnSync } from 'node:child_process';
import { fchmodSync, fchownSync, fstatSync, type Stats } from 'node:fs';

export type Permissions = Pick<Stats, 'uid' | 'gid' | 'mode'>;

const READ = 0o4;

/** Returns what the open file has got. Nobody but its new owner gains access. */
export function copyPermissions({ uid, gid, mode }: Permissions, descriptor: number): Permissions {
  try {
    // Any member of a group may give a file to it, but only root may change the owner.
    fchownSync(descriptor, -1, gid);
    fchownSync(descriptor, uid, -1);
  } catch {
    // The result decides, because some file systems refuse the call but have only one owner.
  }
  const copy = fstatSync(descriptor);
  // With another group, users move between the group and the others, so both get what both had.
  const common = (mode >> 3) & mode & 0o7;
  const safeMode = copy.gid === gid ? mode & 0o777 : (mode & 0o700) | (common << 3) | common;
  if ((copy.mode & 0o777) !== safeMode) fchmodSync(descriptor, safeMode);
  return { uid: copy.uid, gid: copy.gid, mode: safeMode };
}

/** Returns whether somebody who could read the original may be unable to read the copy. */
export function losesReaders(original: Permissions, copy: Permissions): boolean {
  if ((original.mode & ~copy.mode & 0o044) !== 0) return true;
  if (original.uid === copy.uid || original.uid === 0) return false;
  const [groupReads, othersRead] = [((copy.mode >> 3) & READ) !== 0, (copy.mode & READ) !== 0];
  if (groupReads === othersRead) return !othersRead;
  return isMember(original.uid, copy.gid) ? !groupReads : !othersRead;
}

/** Node.js cannot list another user's groups. An unknown user has none. */
function isMember(uid: number, gid: number): boolean {
  const { status, stdout } = spawnSync('id', ['-G', String(uid)], { encoding: 'utf8' });
  return status === 0 && stdout.split(/\s/).includes(String(gid));
}
