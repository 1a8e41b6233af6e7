// A lock file that keeps two runs of the local cluster script from changing the same cluster at
// once. The file names the process that owns it, so a lock left by a killed run can be detected.

import { randomBytes } from 'node:crypto';
import { linkSync, mkdirSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { note } from '../../cli/output/output.js';
import { inspectProcess } from './own-process.js';
import { Problem } from '../problem.js';
import { readFileIfExists, tryOrUndefined } from '../../cli/process/system.js';

export const LOCK_FILE = 'cluster.lock';
const LOCK_TIMEOUT_MS = 120_000;
const NOTIFY_AFTER_MS = 1_000;
const POLL_INTERVAL_MS = 50;

/** Runs `work` while holding the folder's lock. Waits for a live owner, but not for a dead one. */
export async function withStateLock<T>(stateFolder: string, work: () => Promise<T>): Promise<T> {
  const file = join(stateFolder, LOCK_FILE);
  await acquire(stateFolder, file);
  try {
    return await work();
  } finally {
    // With `force`, because `work` may have deleted the folder.
    rmSync(file, { force: true });
  }
}

/**
 * The content of the lock file. The start time distinguishes the owner from a later process with
 * the same id.
 */
interface Owner {
  readonly pid: number;
  readonly startTime: string;
}

/** Creates the lock as a hard link to a complete file, so that nobody can read a partial one. */
async function acquire(stateFolder: string, file: string): Promise<void> {
  const me: Owner = { pid: process.pid, startTime: inspectProcess(process.pid)?.startTime ?? '' };
  const tempFile = `${file}.${randomBytes(6).toString('hex')}`;
  mkdirSync(stateFolder, { recursive: true });
  writeFileSync(tempFile, JSON.stringify(me));
  try {
    const startedAtMs = performance.now();
    let hasNotified = false;
    while (!tryLink(tempFile, file)) {
      const owner = readOwner(file);
      // The lock was released after the attempt to link it.
      if (owner === undefined) continue;
      if (!isAlive(owner)) {
        removeStaleLock(file, owner);
        continue;
      }
      const waitedMs = performance.now() - startedAtMs;
      if (waitedMs > LOCK_TIMEOUT_MS) {
        throw new Problem(
          `Another run of this script (process ${owner.pid}) is still working on ${stateFolder}. Nothing was changed. Wait for it, or stop it.`,
        );
      }
      if (!hasNotified && waitedMs > NOTIFY_AFTER_MS) {
        note(`Waiting for another run of this script (process ${owner.pid}) ...`);
        hasNotified = true;
      }
      await sleep(POLL_INTERVAL_MS);
    }
  } finally {
    rmSync(tempFile, { force: true });
  }
}

function isAlive(owner: Owner): boolean {
  const info = inspectProcess(owner.pid);
  return info?.startTime === owner.startTime && info.condition !== 'zombie';
}

/** Returns false if the lock file already exists. */
function tryLink(tempFile: string, file: string): boolean {
  const link = () => {
    linkSync(tempFile, file);
    return true;
  };
  return tryOrUndefined(link, 'EEXIST') ?? false;
}

/**
 * Removes the lock of a dead owner. Several runs may try this at once, and a slow one could remove
 * the new lock of a faster one. The lock is therefore renamed first, and restored if it turns out
 * not to be the dead owner's.
 */
function removeStaleLock(file: string, deadOwner: Owner): void {
  const renamedFile = `${file}.${randomBytes(6).toString('hex')}`;
  try {
    renameSync(file, renamedFile);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return;
    throw error;
  }
  const actualOwner = readOwner(renamedFile);
  if (actualOwner?.pid !== deadOwner.pid || actualOwner.startTime !== deadOwner.startTime)
    linkSync(renamedFile, file);
  rmSync(renamedFile);
}

/** Returns undefined if there is no lock file. */
function readOwner(file: string): Owner | undefined {
  const text = readFileIfExists(file);
  if (text === undefined) return undefined;
  // The file may be empty after a crash of the machine. Its owner is gone then, so this returns an
  // owner that matches no process.
  return tryOrUndefined(() => JSON.parse(text) as Owner) ?? { pid: 0, startTime: '' };
}
