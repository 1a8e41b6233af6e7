// Lets the local cluster script inspect and signal the node processes that it started, without ever
// signaling an unrelated process.

import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { Problem } from '../problem.js';
import { parseProcStatFields, tryOrUndefined } from '../../cli/process/system.js';
import { LOCAL_KVCTL } from '../../cli/output/launcher.js';

/**
 * Identifies a process that this script started. The system reuses process ids, and start times may
 * repeat after a reboot, so a random token in the process's environment must match too.
 */
export interface ProcessIdentity {
  readonly pid: number;
  /** Clock ticks since boot on Linux, a date elsewhere. It is only compared for equality. */
  readonly startTime: string;
  readonly token: string;
}

/** What the operating system reports about the process that currently has a given id. */
export interface ProcessInfo {
  readonly startTime: string;
  /** `zombie`: it has ended, but its parent has not read the exit code yet. */
  readonly condition: 'running' | 'paused' | 'zombie';
  /** Undefined if the process has no token, or if its environment is not readable. */
  readonly token: string | undefined;
}

export const TOKEN_VARIABLE = 'LOCAL_CLUSTER_TOKEN';
const EXEC_TIMEOUT_MS = 5_000;

/** Returns `gone` if our process has exited, even if another process now has its id. */
export function conditionOf(
  identity: ProcessIdentity,
  info: ProcessInfo | undefined,
): 'running' | 'paused' | 'gone' {
  if (info === undefined || info.condition === 'zombie') return 'gone';
  const isOurs = info.startTime === identity.startTime && info.token === identity.token;
  return isOurs ? info.condition : 'gone';
}

/**
 * Whether our process has exited completely, and so released its ports and locks. The token is not
 * compared, because an exiting process loses its environment before it releases them.
 */
export function hasExited(identity: ProcessIdentity, info: ProcessInfo | undefined): boolean {
  return info?.startTime !== identity.startTime || info.condition === 'zombie';
}

/** Undefined if no process has the id. */
export function inspectProcess(pid: number): ProcessInfo | undefined {
  return process.platform === 'linux' ? inspectWithProc(pid) : inspectWithPs(pid);
}

/**
 * Like {@link inspectProcess}, but busy-waits until the token is readable, because a process
 * without its token would count as gone. Linux hides the environment during exec: just after
 * `spawn`, and when a node executes itself again. It does not wait if the process has another
 * `startTime`.
 */
export function inspectSpawnedProcess(pid: number, startTime?: string): ProcessInfo | undefined {
  const deadlineMs = performance.now() + EXEC_TIMEOUT_MS;
  for (;;) {
    const info = inspectProcess(pid);
    if (startTime !== undefined && info?.startTime !== startTime) return info;
    const isStarting = info?.condition === 'running' && info.token === undefined;
    if (!isStarting || performance.now() > deadlineMs) return info;
  }
}

/**
 * Sends a signal to a process that this script started, unless it has exited. Its identity is
 * checked immediately before. Another process could be hit only if ours exited and its id were
 * reused within microseconds.
 */
export function signalOwnProcess(
  identity: ProcessIdentity,
  signal: NodeJS.Signals,
): 'sent' | 'gone' {
  const info = inspectSpawnedProcess(identity.pid, identity.startTime);
  if (conditionOf(identity, info) === 'gone') return 'gone';
  try {
    // ESRCH means that the process has exited since the check.
    return tryOrUndefined(() => process.kill(identity.pid, signal), 'ESRCH') ? 'sent' : 'gone';
  } catch (error) {
    const { code = 'unknown' } = error as NodeJS.ErrnoException;
    throw new Problem(`Cannot send ${signal} to process ${identity.pid}: ${code}.`);
  }
}

function inspectWithProc(pid: number): ProcessInfo | undefined {
  // A read fails if the process has just ended, or belongs to another user. Then it is not ours.
  const read = (name: string) => tryOrUndefined(() => readFileSync(`/proc/${pid}/${name}`, 'utf8'));
  const stat = read('stat');
  if (stat === undefined) return undefined;
  return { ...parseProcStat(stat), token: findToken(read('environ'), '\0') };
}

/** Parses /proc/PID/stat: the state is field 3, the thread count 20, and the start time 22. */
export function parseProcStat(stat: string): Omit<ProcessInfo, 'token'> {
  const fields = parseProcStatFields(stat);
  // `fields` starts at field 3.
  const field = (number: number): string | undefined => fields[number - 3];
  const condition = conditionFromLetter(field(3) ?? '');
  // The state is that of the main thread. After that thread has exited, another thread may still be
  // syncing to disk, which keeps all of the process's files open.
  const isExiting = condition === 'zombie' && Number(field(20)) > 1;
  return { startTime: field(22) ?? '', condition: isExiting ? 'running' : condition };
}

function inspectWithPs(pid: number): ProcessInfo | undefined {
  const line = ps(['-o', 'state=,lstart=', '-p', String(pid)]);
  if (line === undefined) return undefined;
  const [state = '', ...startTime] = line.trim().split(/\s+/);
  // `eww` appends the process's environment to its command line.
  const command = ps(['eww', '-o', 'command=', '-p', String(pid)]);
  return {
    startTime: startTime.join(' '),
    condition: conditionFromLetter(state.charAt(0)),
    token: findToken(command, /\s/),
  };
}

/** Interprets the state letter of /proc and ps: Z and X have exited, and T and t are stopped. */
function conditionFromLetter(letter: string): ProcessInfo['condition'] {
  if (letter === 'Z' || letter === 'X') return 'zombie';
  return letter === 'T' || letter === 't' ? 'paused' : 'running';
}

function findToken(
  environment: string | undefined,
  separator: string | RegExp,
): string | undefined {
  const prefix = `${TOKEN_VARIABLE}=`;
  const entry = environment?.split(separator).find((text) => text.startsWith(prefix));
  return entry?.slice(prefix.length);
}

function ps(args: readonly string[]): string | undefined {
  try {
    const environment = { ...process.env, LC_ALL: 'C', TZ: 'UTC' };
    return execFileSync('ps', args, { encoding: 'utf8', env: environment, stdio: 'pipe' });
  } catch (error) {
    // ps exits with 1 if no process has the id.
    if ((error as { status?: number | null }).status === 1) return undefined;
    if ((error as NodeJS.ErrnoException).code !== 'ENOENT') throw error;
    throw new Problem(
      `The local cluster needs the program ps, which is not on the PATH. To start a single node without it: ${LOCAL_KVCTL} dev`,
    );
  }
}
