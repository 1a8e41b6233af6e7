// Gives a new file the owner, group and mode of another, as far as this user may.

import { spawnSync } from 'node:child_process';
import { fchmodSync, fchownSync, fstatSync, type Stats } from 'node:fs';

export type Permissions = Pick<Stats, 'uid' | 'gid' | 'mode'>;

const READ = 0o4;

/**
 * Applies the permissions to the open file, and returns those that the file ends up with. If the
 * owner or group cannot be set, nobody but the file's new owner gains access.
 */
export function copyPermissions({ uid, gid, mode }: Permissions, descriptor: number): Permissions {
  try {
    // Any member of a group may give a file to it, but only root may change the owner. So these are
    // two calls, in which -1 leaves the other id unchanged.
    fchownSync(descriptor, -1, gid);
    fchownSync(descriptor, uid, -1);
  } catch {
    // A failure is ignored, and the file's actual owner is read below. Some file systems refuse the
    // call although all their files have the same owner.
  }
  const copy = fstatSync(descriptor);
  // If the group differs, a user may move from "group" to "others" or back. So both classes get
  // only the rights that both had.
  const common = (mode >> 3) & mode & 0o7;
  const safeMode = copy.gid === gid ? mode & 0o777 : (mode & 0o700) | (common << 3) | common;
  if ((copy.mode & 0o777) !== safeMode) fchmodSync(descriptor, safeMode);
  return { uid: copy.uid, gid: copy.gid, mode: safeMode };
}

/** Returns whether somebody who could read the original may be unable to read the copy. */
export function losesReaders(original: Permissions, copy: Permissions): boolean {
  // 0o044 are the read bits of the group and the others.
  if ((original.mode & ~copy.mode & 0o044) !== 0) return true;
  // The group and the others have lost no read access. That leaves the original owner, who may now
  // count as a member of the group, or as one of the others. Root can read any file.
  if (original.uid === copy.uid || original.uid === 0) return false;
  const [groupReads, othersRead] = [((copy.mode >> 3) & READ) !== 0, (copy.mode & READ) !== 0];
  if (groupReads === othersRead) return !othersRead;
  return isMember(original.uid, copy.gid) ? !groupReads : !othersRead;
}

/**
 * Whether the user is in the group. It runs `id`, because Node.js cannot list another user's
 * groups. An unknown user is in no group.
 */
function isMember(uid: number, gid: number): boolean {
  const { status, stdout } = spawnSync('id', ['-G', String(uid)], { encoding: 'utf8' });
  return status === 0 && stdout.split(/\s/).includes(String(gid));
}
