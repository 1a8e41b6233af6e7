// Sizes the JavaScript heap and the thread pool from a node's memory plan. Node.js fixes both when
// it starts, so `kvctl serve` executes itself again with a new environment. That keeps the process
// id, the command line and the standard streams.

import { existsSync, fstatSync, lstatSync, realpathSync, statSync, type Stats } from 'node:fs';
import { getHeapStatistics } from 'node:v8';
import type { MemoryPlan } from '../../../src/core/memory-plan.js';
import { tryOrUndefined } from '../../process/system.js';

const MIB = 1024 * 1024;
const YOUNG_FLAG = '--max-semi-space-size';
const OLD_FLAG = '--max-old-space-size';
/** Node.js marks this many descriptors as close-on-exec, and those that follow without a gap. */
const CLOSED_DESCRIPTORS = 16;
/** Up to this version, Node.js's default semi-space is too large only for a node with low memory. */
const LAST_SMALL_HEAP_VERSION = 22;
/** The variable by which a process knows that it has already executed itself. */
const EXECUTED_PID = 'KVCTL_EXECUTED_PID';

/** What Node.js 22.15 and later add to `process`. */
interface ExecutingProcess {
  execve?(file: string, args: readonly string[], environment: NodeJS.ProcessEnv): never;
}

/**
 * Replaces this process, unless its heap and thread pool already have a size. Call this before
 * anything that must not happen twice. If the heap cannot be limited, returns advice for the log.
 */
export function applyRuntimeLimits(
  plan: MemoryPlan,
  configFile: string | undefined,
): string | undefined {
  const { NODE_OPTIONS: options = '', UV_THREADPOOL_SIZE: threads } = process.env;
  const given = [options, ...process.execArgv].join(' ');
  const flags = missingHeapFlags(plan, given, getHeapStatistics().heap_size_limit);
  if (flags.length === 0 && threads !== undefined) return undefined;
  // In glibc, memory that is freed in one thread's arena is of no use to the others.
  const limitsArenas = plan.isLowMemory && process.env['MALLOC_ARENA_MAX'] === undefined;
  const variables = {
    NODE_OPTIONS: [...flags, options].join(' ').trim(),
    UV_THREADPOOL_SIZE: threads ?? String(plan.threads),
    ...(limitsArenas && { MALLOC_ARENA_MAX: '2' }),
  };
  const reason = executeAgain(variables, configFile);
  // A fixed limit for the old generation would become dangerous when `memory` is raised.
  const flag = flags.find((each) => each.startsWith(YOUNG_FLAG));
  const hasSmallHeap = Number.parseInt(process.versions.node, 10) <= LAST_SMALL_HEAP_VERSION;
  if (flag === undefined || (hasSmallHeap && !plan.isLowMemory)) return undefined;
  return `the node cannot limit its heap, because ${reason}, so it may exceed its memory budget. Add "${flag}" to NODE_OPTIONS${limitsArenas ? ', and set MALLOC_ARENA_MAX=2' : ''}`;
}

/** Returns the flags for the generations that the `given` options of Node.js do not size. */
export function missingHeapFlags(
  { semiSpaceBytes, oldSpaceBytes }: MemoryPlan,
  given: string,
  heapLimitBytes: number,
): string[] {
  const has = (flag: string): boolean => given.replaceAll('_', '-').includes(flag);
  // V8 derives both generations from this flag, and aborts if it gets all three.
  if (has('--max-heap-size')) return [];
  const flags: string[] = [];
  if (!has(YOUNG_FLAG)) flags.push(`${YOUNG_FLAG}=${semiSpaceBytes / MIB}`);
  // In a container, Node.js may already have chosen a lower limit.
  if (!has(OLD_FLAG) && oldSpaceBytes < heapLimitBytes)
    flags.push(`${OLD_FLAG}=${Math.ceil(oldSpaceBytes / MIB)}`);
  return flags;
}

/** Returns only if the process was not replaced, with the reason. */
function executeAgain(variables: NodeJS.ProcessEnv, configFile: string | undefined): string {
  const runtime = process as ExecutingProcess;
  if (runtime.execve === undefined) return `Node.js ${process.versions.node} lacks process.execve`;
  const pid = String(process.pid);
  if (process.env[EXECUTED_PID] === pid) return 'a preloaded module changes NODE_OPTIONS';
  try {
    const commandLine = readCommandLine();
    const environment = { ...process.env, ...variables, [EXECUTED_PID]: pid };
    return (
      findObstacle(commandLine, configFile) ??
      runtime.execve(process.execPath, commandLine, environment)
    );
  } catch (error) {
    // Windows and the permission model of Node.js refuse the call.
    return `process.execve failed with ${(error as NodeJS.ErrnoException).code}`;
  }
}

/** Unlike `process.argv`, this has the words as they were given, which scripts may match. */
function readCommandLine(): string[] {
  // The report would otherwise look up the host names of open sockets.
  const report = Object.assign(process.report, { excludeNetwork: true }).getReport();
  return (report as { header: { commandLine: string[] } }).header.commandLine;
}

/** Returns why a second start would differ from this one. */
function findObstacle(commandLine: string[], configFile: string | undefined): string | undefined {
  if (process.channel) return 'a process manager has an IPC channel to it';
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
  return descriptor === undefined ? undefined : `it would lose file descriptor ${descriptor}`;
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
 * Finds a descriptor that `execve` must not close. A file may hold the node's identity or a script's
 * lock, and a supervisor may take the end of a pipe or socket for the end of the node.
 */
function findNeededDescriptor(): number | undefined {
  const open = statDescriptors();
  const isNeeded = (stats: Stats, descriptor: number): boolean => {
    if (stats.isFile() || stats.isDirectory()) return true;
    const isSame = (other?: Stats): boolean => other?.dev === stats.dev && other.ino === stats.ino;
    if (open.slice(0, 3).some(isSame)) return false;
    if (stats.isSocket()) return true;
    // Node.js has both ends of its own pipes, but only Linux gives them the same inode.
    if (!stats.isFIFO() || process.platform !== 'linux') return false;
    const mode = readAccessMode(descriptor);
    return !open.some((other, at) => isSame(other) && readAccessMode(at) !== mode);
  };
  const descriptor = open.findIndex((stats, at) => at > 2 && stats && isNeeded(stats, at));
  return descriptor === -1 ? undefined : descriptor;
}

/** On Linux, the permissions of a descriptor's link tell the two ends of a pipe apart. */
function readAccessMode(descriptor: number): number | undefined {
  return tryOrUndefined(() => lstatSync(`/proc/self/fd/${descriptor}`).mode);
}

/** Covers the standard streams and all that `execve` would close, by their numbers. */
function statDescriptors(): (Stats | undefined)[] {
  const open: (Stats | undefined)[] = [];
  while (open.length <= CLOSED_DESCRIPTORS || open.at(-1) !== undefined)
    open.push(tryOrUndefined(() => fstatSync(open.length)));
  return open;
}
