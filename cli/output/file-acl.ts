// Detects and copies the access control list (ACL) of a file on Linux. Node.js has no API for ACLs,
// so these functions run `ls` and `cp`. With BusyBox, whose `ls` shows no ACLs, none is detected.

import { spawnSync } from 'node:child_process';

/**
 * The path under which a child process of `run` finds the open file, which is the new file that the
 * caller passes as `descriptor`.
 */
const OPEN_FILE = '/proc/self/fd/3';

/** Returns whether the file at `path` has an ACL, or the open file has inherited its folder's. */
export function hasAcl(path: string, descriptor: number): boolean {
  if (process.platform !== 'linux') return false;
  // `ls -l` marks an ACL with a plus sign after the ten characters of the mode.
  return /^\S{10}\+/m.test(run('ls', ['-dLnq', '--', path, OPEN_FILE], descriptor).stdout ?? '');
}

/** Gives the open file the ACL and mode of the file at `path`. Returns whether that has worked. */
export function copyAcl(path: string, descriptor: number): boolean {
  const args = ['--attributes-only', '--preserve=mode', '--', path, OPEN_FILE];
  return run('cp', args, descriptor).status === 0;
}

/** Runs a program that inherits the open file as its descriptor 3. */
function run(program: string, args: readonly string[], descriptor: number) {
  const stdio = ['ignore', 'pipe', 'ignore', descriptor] as const;
  return spawnSync(program, args, { stdio: [...stdio], encoding: 'utf8' });
}
