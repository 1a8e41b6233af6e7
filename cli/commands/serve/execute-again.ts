// Replaces this process with a second start of the same command. That keeps the process id, the
// command line and the standard streams. `kvctl serve` uses it to apply memory limits, which
// Node.js reads only at startup.

import { spawnSync } from 'node:child_process';
import { existsSync, fstatSync, lstatSync, realpathSync, statSync, type Stats } from 'node:fs';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { tryOrUndefined } from '../../process/system.js';

/**
 * At startup, Node.js marks this many file descriptors as close-on-exec, plus all later ones up to
 * the first unused number.
 */
const CLOSED_DESCRIPTORS = 16;

/** What Node.js 22.15 and later add to `process`. */
interface ExecutingProcess {
  execve?(file: string, args: readonly string[], environment: NodeJS.ProcessEnv): never;
}

/** The private part of a standard stream that is a pipe or socket. */
interface PipeStream {
  readonly _handle?: { setBlocking?(isBlocking: boolean): void };
}

/**
 * Starts the command again in this process, with `variables` added to its environment. Returns only
 * if that is not possible, and then gives the reason. `configFile` is a file that the second start
 * must be able to read again.
 */
export async function executeAgain(
  variables: NodeJS.ProcessEnv,
  configFile: string | undefined,
): Promise<string> {
  const runtime = process as ExecutingProcess;
  if (runtime.execve === undefined || process.platform === 'win32')
    return `Node.js ${process.versions.node} lacks process.execve`;
  try {
    const commandLine = readCommandLine();
    const reason = findReasonNotToExecute(commandLine, configFile);
    if (reason !== undefined) return reason;
    // `execve` would lose a signal that has been caught but not yet handled. The event loop handles
    // signals once per turn, so wait for a complete turn. The first wait only ends the current one.
    await nextTurn();
    await nextTurn();
    // Node.js makes a pipe non-blocking, which affects all processes that share the pipe. At exit,
    // it restores the mode that it found at startup. The second start would find, and later
    // restore, the non-blocking mode, so the pipes are reset first.
    setPipesBlocking(true);
    try {
      return runtime.execve(process.execPath, commandLine, { ...process.env, ...variables });
    } finally {
      setPipesBlocking(false);
    }
  } catch (error) {
    // The permission model of Node.js refuses the call.
    return `process.execve failed with ${(error as NodeJS.ErrnoException).code}`;
  }
}

/** Returns what a new process of Node.js prints without NODE_OPTIONS, or undefined if it fails. */
export function askNode(args: readonly string[]): string | undefined {
  const env = { ...process.env, NODE_OPTIONS: '' };
  const result = tryOrUndefined(() => spawnSync(process.execPath, args, { env, encoding: 'utf8' }));
  return result?.status === 0 ? result.stdout.trim() : undefined;
}

function setPipesBlocking(isBlocking: boolean): void {
  for (const [descriptor, name] of (['stdin', 'stdout', 'stderr'] as const).entries()) {
    const stats = fstatSync(descriptor);
    if (stats.isFIFO() || stats.isSocket())
      // oxlint-disable-next-line no-underscore-dangle -- Node.js has no public way to do this.
      (process[name] as PipeStream)._handle?.setBlocking?.(isBlocking);
  }
}

/**
 * Returns the command line exactly as it was given. `process.argv` has resolved paths instead, and
 * scripts may look for the process by its original command line.
 */
function readCommandLine(): string[] {
  // The report would otherwise look up the host names of open sockets.
  const report = Object.assign(process.report, { excludeNetwork: true }).getReport();
  return (report as { header: { commandLine: string[] } }).header.commandLine;
}

/** Returns why a second start would fail or behave differently, or undefined if it is safe. */
function findReasonNotToExecute(
  commandLine: string[],
  configFile: string | undefined,
): string | undefined {
  if (process.channel) return 'a process manager has an IPC channel to it';
  // `process.argv` omits the options of Node.js, so the script's position is counted from the end.
  const script = commandLine.at(1 - process.argv.length) ?? '';
  if (
    tryOrUndefined(() => realpathSync(script)) !==
    realpathSync(new URL('../../kvctl.js', import.meta.url))
  )
    return 'another script has loaded kvctl';
  if (process.features.inspector && process.getBuiltinModule('node:inspector').url())
    return 'its debugger is enabled';
  const stream = [configFile, ...listEnvFiles()].find((path) => path && !canReadAgain(path));
  if (stream !== undefined) return `${stream} can be read only once`;
  const descriptor = findNeededDescriptor();
  if (descriptor !== undefined) return `it would lose file descriptor ${descriptor}`;
  // If Node.js was started through the dynamic loader, `process.execPath` is the loader's path.
  if (askNode(['--version']) !== process.version)
    return `${process.execPath} does not start Node.js`;
  return undefined;
}

function listEnvFiles(): (string | undefined)[] {
  return process.execArgv
    .map((word, at, words) => {
      const match = /^--env-file[^=]*(?:=(.*))?/.exec(word);
      return match ? (match[1] ?? words[at + 1]) : undefined;
    })
    .filter((path) => path && existsSync(path));
}

function canReadAgain(path: string): boolean {
  return path !== '/dev/stdin' && statSync(path, { throwIfNoEntry: false })?.isFile() === true;
}

/**
 * Returns a file descriptor that `execve` would close although it may be needed. An open file may
 * hold the node's identity, or a lock of the script that started the node. A supervisor may
 * conclude from a closed pipe or socket that the node has exited.
 */
function findNeededDescriptor(): number | undefined {
  const open = statDescriptors();
  const isNeeded = (stats: Stats, descriptor: number): boolean => {
    if (stats.isFile() || stats.isDirectory()) return true;
    const isSame = (other?: Stats): boolean => other?.dev === stats.dev && other.ino === stats.ino;
    // A duplicate of a standard stream stays open through that stream.
    if (open.slice(0, 3).some(isSame)) return false;
    if (stats.isSocket()) return true;
    // A pipe is needed only if another process has its other end. Node.js has both ends of its own
    // pipes. Only Linux gives both ends the same inode, so elsewhere no pipe counts as needed.
    if (!stats.isFIFO() || process.platform !== 'linux') return false;
    const mode = readAccessMode(descriptor);
    return !open.some((other, at) => isSame(other) && readAccessMode(at) !== mode);
  };
  // Descriptors 0 to 2 are the standard streams, which stay open.
  const descriptor = open.findIndex((stats, at) => at > 2 && stats && isNeeded(stats, at));
  return descriptor === -1 ? undefined : descriptor;
}

/** On Linux, the permissions of a descriptor's link tell the two ends of a pipe apart. */
function readAccessMode(descriptor: number): number | undefined {
  return tryOrUndefined(() => lstatSync(`/proc/self/fd/${descriptor}`).mode);
}

/**
 * Returns the status of the standard streams and of every descriptor that `execve` would close,
 * indexed by descriptor. Unused numbers are undefined.
 */
function statDescriptors(): (Stats | undefined)[] {
  const open: (Stats | undefined)[] = [];
  while (open.length <= CLOSED_DESCRIPTORS || open.at(-1) !== undefined)
    open.push(tryOrUndefined(() => fstatSync(open.length)));
  return open;
}
