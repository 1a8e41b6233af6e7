// A lock file that keeps two runs of the local cluster script from changing the same cluster at
// once. The file names the process that owns it, so a lock left by a killed run can be detected.

import { randomBytes } from 'node:crypto';
import { linkSync, mkdirSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { note } from '../../cli/output/output.js';
import { seeProcess } from './own-process.js';
import { Problem } from '../problem.js';
import { readIfThere, unlessFails } from '../../cli/process/system.js';

export const LOCK_FILE = 'cluster.lock';
const WAIT_MS = 120_000;
const TELL_AFTER_MS = 1_000;
const LOOK_EVERY_MS = 50;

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

interface Owner {
  readonly pid: number;
  readonly startTime: string;
}

/** Creates the lock as a hard link to a complete file, so that nobody can read a partial one. */
async function acquire(stateFolder: string, file: string): Promise<void> {
  const me: Owner = { pid: process.pid, startTime: seeProcess(process.pid)?.startTime ?? '' };
  const draft = `${file}.${randomBytes(6).toString('hex')}`;
  mkdirSync(stateFolder, { recursive: true });
  writeFileSync(draft, JSON.stringify(me));
  try {
    const startedAtMs = performance.now();
    let told = false;
    while (!tryLink(draft, file)) {
      const owner = readOwner(file);
      if (owner === undefined) continue;
      if (!isAlive(owner)) {
        takeAside(file, owner);
        continue;
      }
      const waitedMs = performance.now() - startedAtMs;
      if (waitedMs > WAIT_MS) {
        throw new Problem(
          `Another run of this script (process ${owner.pid}) is still working on ${stateFolder}. Nothing was changed. Wait for it, or end it.`,
        );
      }
      if (!told && waitedMs > TELL_AFTER_MS) {
        note(`Waiting for another run of this script (process ${owner.pid}) ...`);
        told = true;
      }
      await sleep(LOOK_EVERY_MS);
    }
  } finally {
    rmSync(draft, { force: true });
  }
}

function isAlive(owner: Owner): boolean {
  const seen = seeProcess(owner.pid);
  return seen?.startTime === owner.startTime && seen.condition !== 'zombie';
}

function tryLink(draft: string, file: string): boolean {
  const link = () => {
    linkSync(draft, file);
    return true;
  };
  return unlessFails(link, 'EEXIST') ?? false;
}

/**
 * Removes the lock of a dead owner. Several runs may try this at once, and a slow one could remove
 * the new lock of a faster one. The lock is therefore renamed first, and restored if it turns out
 * not to be the dead owner's.
 */
function takeAside(file: string, dead: Owner): void {
  const aside = `${file}.${randomBytes(6).toString('hex')}`;
  try {
    renameSync(file, aside);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return;
    throw error;
  }
  const moved = readOwner(aside);
  if (moved?.pid !== dead.pid || moved.startTime !== dead.startTime) linkSync(aside, file);
  rmSync(aside);
}

function readOwner(file: string): Owner | undefined {
  const text = readIfThere(file);
  if (text === undefined) return undefined;
  // The file may be empty after a crash of the machine. Then its owner is gone too.
  return unlessFails(() => JSON.parse(text) as Owner) ?? { pid: 0, startTime: '' };
}
