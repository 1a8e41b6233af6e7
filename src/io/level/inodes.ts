// Tells a disk without free inodes from a full disk. Both fail with ENOSPC, but the operator needs
// different advice for each.

import { statfsSync, type StatsFs } from 'node:fs';
import { dirname } from 'node:path';

/**
 * The free inodes that opening a store needs, for its new logs, tables, manifest and marker files.
 */
export const INODES_TO_OPEN = 16;
/**
 * XFS and ZFS allocate inodes from free space, so a full disk of theirs has no free inodes either.
 * A disk with less free space than this therefore counts as full.
 */
const MIN_FREE_BYTES = 1024 * 1024;

/**
 * Whether a disk has space, but too few free inodes (`ffree`) for a store. File systems without an
 * inode limit, such as Btrfs, report a total (`files`) of 0.
 */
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
