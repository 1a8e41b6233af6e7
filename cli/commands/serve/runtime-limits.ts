// Sizes the JavaScript heap and the thread pool from a node's memory plan. Node.js fixes both when
// it starts, so `kvctl serve` executes itself again with a new environment. That keeps the process
// id, the command line and the standard streams.

import { fstatSync, statSync } from 'node:fs';
import { getHeapStatistics } from 'node:v8';
import type { MemoryPlan } from '../../../src/core/memory-plan.js';
import { tryOrUndefined } from '../../process/system.js';

const MIB = 1024 * 1024;
/** Node.js marks these descriptors as close-on-exec, even if it has inherited them. */
const CLOSED_DESCRIPTORS = Array.from({ length: 13 }, (_, index) => 3 + index);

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
  const flags = missingHeapFlags(plan, given, getHeapStatistics().heap_size_limit).join(' ');
  if (flags === '' && threads !== undefined) return undefined;
  const reason =
    findObstacle(configFile) ??
    executeAgain({
      ...process.env,
      NODE_OPTIONS: `${flags} ${options}`.trim(),
      UV_THREADPOOL_SIZE: threads ?? String(plan.threads),
    });
  if (flags === '') return undefined;
  return `the node cannot limit its heap, because ${reason}, so it may exceed its memory budget. Add "${flags}" to NODE_OPTIONS`;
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
  if (!has('--max-semi-space-size')) flags.push(`--max-semi-space-size=${semiSpaceBytes / MIB}`);
  // In a container, Node.js may already have chosen a lower limit.
  if (!has('--max-old-space-size') && oldSpaceBytes < heapLimitBytes)
    flags.push(`--max-old-space-size=${Math.ceil(oldSpaceBytes / MIB)}`);
  return flags;
}

/** Returns why a second start would lack something that this one has. */
function findObstacle(configFile: string | undefined): string | undefined {
  if (process.channel) return 'a process manager has an IPC channel to it';
  if (process.features.inspector && process.getBuiltinModule('node:inspector').url())
    return 'its debugger is enabled';
  if (
    configFile === '/dev/stdin' ||
    (configFile && !tryOrUndefined(() => statSync(configFile).isFile()))
  )
    return 'its configuration can be read only once';
  // Such a file may hold the node's identity, or a lock of the script that started it.
  const open = CLOSED_DESCRIPTORS.find((fd) => tryOrUndefined(() => fstatSync(fd).isFile()));
  return open === undefined ? undefined : `it has inherited file descriptor ${open}`;
}

/** Returns only if it fails, with the reason. */
function executeAgain(environment: NodeJS.ProcessEnv): string {
  const runtime = process as ExecutingProcess;
  if (runtime.execve === undefined) return `Node.js ${process.versions.node} has no process.execve`;
  try {
    // Unlike `process.argv`, the report has the words as they were given, which scripts may match.
    const { header } = process.report.getReport() as { header: { commandLine: string[] } };
    return runtime.execve(process.execPath, header.commandLine, environment);
  } catch (error) {
    // Windows and the permission model of Node.js refuse the call.
    return `process.execve failed with ${(error as NodeJS.ErrnoException).code}`;
  }
}
