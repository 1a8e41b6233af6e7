// Each file takes an inode. A disk that has none left fails with ENOSPC, as a full one does.

import { statfsSync, type StatsFs } from 'node:fs';
import { dirname } from 'node:path';

/** Opening a store creates logs, links to logs, tables, a manifest and markers. */
export const INODES_TO_OPEN = 16;
/** XFS and ZFS make inodes from free space. With less than this, space is what they lack. */
const MIN_FREE_BYTES = 1024 * 1024;

/** Whether a disk has space, but too few inodes for a store. Btrfs and others report no inodes. */
export function lacksInodes(disk: Pick<StatsFs, 'files' | 'ffree' | 'bavail' | 'bsize'>): boolean {
  return (
    disk.files > 0 && disk.ffree < INODES_TO_OPEN && disk.bavail * disk.bsize >= MIN_FREE_BYTES
  );
}

/** {@link lacksInodes} for the disk of a folder, which need not exist. Blocks, and never throws. */
export function lacksInodesAt(folder: string): boolean {
  try {
    return lacksInodes(statfsSync(folder));
  } catch (error) {
    const isMissing = (error as NodeJS.ErrnoException).code === 'ENOENT';
    return isMissing && dirname(folder) !== folder && lacksInodesAt(dirname(folder));
  }
}
