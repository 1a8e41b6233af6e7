// Sizes the JavaScript heap and the thread pool from a node's memory plan. Node.js fixes both when
// it starts, so `kvctl serve` executes itself again with a new environment.

import { getHeapStatistics } from 'node:v8';
import type { MemoryPlan } from '../../../src/core/memory-plan.js';
import { hardMemoryLimitBytes, readProcFile } from '../../../src/io/resources.js';
import { askNode, executeAgain } from './execute-again.js';

const MIB = 1024 * 1024;
const YOUNG_FLAG = '--max-semi-space-size';
const OLD_FLAG = '--max-old-space-size';
const HEAP_FLAGS =
  /(?<![^\s"'])--max[-_](?:semi[-_]space|old[-_]space|heap)[-_]size(?:[-_]percentage[= ]|=)[\d.]*/g;
/** In glibc, memory that is freed in one thread's arena is of no use to the others. */
const LOW_MEMORY_ARENAS = 2;
/** Up to this version, Node.js's default semi-space is too large only for a node with low memory. */
const LAST_SMALL_HEAP_VERSION = 22;
/** Tells a process that it has executed itself: its id, and the limit that its heap had before. */
const EXECUTED = 'KVCTL_EXECUTED';

/**
 * Replaces this process, unless all its limits are in effect. Call this before anything that must
 * not happen twice. If its memory cannot be limited, returns advice for the log.
 */
export async function applyRuntimeLimits(
  plan: MemoryPlan,
  configFile: string | undefined,
): Promise<string | undefined> {
  const heapLimit = getHeapStatistics().heap_size_limit;
  const [executedPid, earlierLimit] = (process.env[EXECUTED] ?? '').split(' ').map(Number);
  const hasExecuted = executedPid === process.pid;
  if (hasExecuted && heapLimit !== earlierLimit) return undefined;

  const options = process.env['NODE_OPTIONS'] ?? '';
  const optionFlags = findHeapFlags(options).filter((flag) =>
    process.allowedNodeEnvironmentFlags.has(flag.replace(/[= ].*/, '')),
  );
  const argumentFlags = findHeapFlags(process.execArgv.join(' '));
  const given = [...optionFlags, ...argumentFlags];
  const isIgnored = optionFlags.length > 0 && !explainsHeapLimit(given, heapLimit);
  const hardLimitBytes = hardMemoryLimitBytes();
  const missing = missingHeapFlags(plan, given.join(' '), hardLimitBytes);
  const threads = chooseCount('UV_THREADPOOL_SIZE', plan.threads);
  const arenas = chooseCount('MALLOC_ARENA_MAX', LOW_MEMORY_ARENAS);
  const lacksArenas =
    plan.isLowMemory && process.platform === 'linux' && !hasStartedWith('MALLOC_ARENA_MAX', arenas);
  const lacksThreads = !hasStartedWith('UV_THREADPOOL_SIZE', threads);
  if (missing.length === 0 && !isIgnored && !lacksThreads && !lacksArenas) return undefined;

  const variables = {
    // The flags come first, because Node.js ignores all that follows a word that is not an option.
    NODE_OPTIONS: [...missing, ...optionFlags, options.replace(HEAP_FLAGS, '')].join(' ').trim(),
    UV_THREADPOOL_SIZE: threads,
    ...(lacksArenas && { MALLOC_ARENA_MAX: arenas }),
    [EXECUTED]: `${process.pid} ${heapLimit}`,
  };
  const reason = hasExecuted
    ? 'NODE_OPTIONS has no effect'
    : await executeAgain(variables, configFile);

  const unset = missingHeapFlags(
    plan,
    (isIgnored ? argumentFlags : given).join(' '),
    hardLimitBytes,
  );
  const hasSmallHeap = Number.parseInt(process.versions.node, 10) <= LAST_SMALL_HEAP_VERSION;
  // A fixed limit for the old generation would become dangerous when `memory` is raised. It is
  // advised only where Node.js has derived a lower one from a soft limit.
  const isHeapStarved =
    (process.constrainedMemory() || Infinity) < hardLimitBytes &&
    heapLimit < Math.min(plan.oldSpaceBytes, hardLimitBytes);
  const flags = unset.filter((flag) =>
    flag.startsWith(YOUNG_FLAG) ? plan.isLowMemory || !hasSmallHeap : isHeapStarved,
  );
  const steps: string[] = [];
  if (flags.length > 0) {
    const place = isIgnored ? 'the arguments of node, which ignores it in ' : '';
    steps.push(`Add "${flags.join(' ')}" to ${place}NODE_OPTIONS`);
  }
  if (lacksArenas && !hasExecuted) steps.push(`Set MALLOC_ARENA_MAX=${arenas} in its environment`);
  if (steps.length === 0) return undefined;
  const risk = flags.some((flag) => flag.startsWith(OLD_FLAG))
    ? `it crashes if its heap reaches ${Math.round(heapLimit / MIB)} MiB, which Node.js has derived from a soft memory limit`
    : 'it may exceed its memory budget';
  return `the node cannot limit its heap, because ${reason}, so ${risk}. ${steps.join('. ')}`;
}

/** Returns the flags for the generations that the `given` options of Node.js do not size. */
export function missingHeapFlags(
  { semiSpaceBytes, oldSpaceBytes }: MemoryPlan,
  given: string,
  hardLimitBytes: number,
): string[] {
  const has = (flag: string): boolean => given.replaceAll('_', '-').includes(flag);
  // V8 derives both generations from this flag, and aborts if it gets all three.
  if (has('--max-heap-size')) return [];
  const flags: string[] = [];
  if (!has(YOUNG_FLAG)) flags.push(`${YOUNG_FLAG}=${semiSpaceBytes / MIB}`);
  // Node.js would allow half of the container, and so end a node that still has memory.
  if (!has(OLD_FLAG))
    flags.push(`${OLD_FLAG}=${Math.ceil(Math.min(oldSpaceBytes, hardLimitBytes) / MIB)}`);
  return flags;
}

/** Returns the variable's value if it is a positive number, and otherwise the planned one. */
export function chooseCount(variable: string, planned: number): string {
  const given = Number.parseInt(process.env[variable] ?? '', 10);
  return String(given > 0 ? given : planned);
}

/** Leaves out a flag whose value is empty or 0, which V8 takes for its default. */
function findHeapFlags(text: string): string[] {
  return (text.match(HEAP_FLAGS) ?? []).filter((flag) => /[1-9]/.test(flag));
}

/**
 * Node.js does not tell which flags it has applied, so this compares with a new process that has
 * them. If none can be started, it trusts them.
 */
function explainsHeapLimit(flags: readonly string[], limitBytes: number): boolean {
  const script = 'String(v8.getHeapStatistics().heap_size_limit)';
  const expected = askNode([...flags.flatMap((flag) => flag.split(' ')), '--print', script]);
  return expected === undefined || Number(expected) === limitBytes;
}

/** `process.env` also has what a preloaded module has set too late. Only Linux keeps the original. */
function hasStartedWith(variable: string, value: string): boolean {
  const original = readProcFile('environ');
  return original
    ? original.split('\0').includes(`${variable}=${value}`)
    : process.env[variable] === value;
}
