// Sizes the JavaScript heap and the thread pool from a node's memory plan, which divides its
// `memory` setting among its parts. Node.js fixes both when it starts, so `kvctl serve` executes
// itself again with a new environment:
//
// 1. `detectRuntime` finds out with which limits this process has started.
// 2. `chooseVariables` decides whether it needs another start, and with which variables.
// 3. If it cannot start again, `buildAdvice` tells the operator what to set by hand.

import { getHeapStatistics } from 'node:v8';
import type { MemoryPlan } from '../../../src/core/memory-plan.js';
import { hardMemoryLimitBytes, readProcFile } from '../../../src/io/resources.js';
import { askNode, executeAgain } from './execute-again.js';

const MIB = 1024 * 1024;
// V8's flags for the sizes of its heap's young generation (the semi-space) and old generation.
const YOUNG_FLAG = '--max-semi-space-size';
const OLD_FLAG = '--max-old-space-size';
/** Matches any flag that sizes the heap, with its value. V8 accepts `_` in place of `-`. */
const HEAP_FLAGS =
  /(?<![^\s"'])--max[-_](?:semi[-_]space|old[-_]space|heap)[-_]size(?:[-_]percentage[= ]|=)[\d.]*/g;
/**
 * The number of malloc arenas for a node with low memory. It is small, because glibc cannot reuse
 * memory that is freed in one arena for another.
 */
const LOW_MEMORY_ARENAS = 2;
/**
 * Up to this major version, Node.js's default semi-space is too large only for a node with low
 * memory.
 */
const LAST_SMALL_HEAP_VERSION = 22;
/**
 * The environment variable that marks a second start. It holds the process id, and the heap limit
 * of the first start.
 */
const EXECUTED = 'KVCTL_EXECUTED';

/** The limits with which this process has started. */
interface Runtime {
  readonly heapLimitBytes: number;
  /** The most memory that the machine or container allows. */
  readonly hardLimitBytes: number;
  /** Whether a soft limit below the hard one is set. Node.js derives its heap's size from it. */
  readonly hasSoftLimit: boolean;
  readonly nodeOptions: string;
  /** The heap flags in NODE_OPTIONS. */
  readonly optionFlags: readonly string[];
  /** The heap flags among the arguments of `node`. */
  readonly argumentFlags: readonly string[];
  /** Whether Node.js has not applied `optionFlags`. */
  readonly ignoresOptionFlags: boolean;
  /** The size that the thread pool should have, and whether the process has started without it. */
  readonly threads: string;
  readonly lacksThreads: boolean;
  /** The same for the number of glibc's arenas, which only a node with low memory limits. */
  readonly arenas: string;
  readonly lacksArenas: boolean;
}

/**
 * Replaces this process, unless all its limits are in effect. Call this before anything that must
 * not happen twice. If its memory cannot be limited, returns advice for the log.
 */
export async function applyRuntimeLimits(
  plan: MemoryPlan,
  configFile: string | undefined,
): Promise<string | undefined> {
  const heapLimitBytes = getHeapStatistics().heap_size_limit;
  const [executedPid, earlierLimitBytes] = (process.env[EXECUTED] ?? '').split(' ').map(Number);
  const isSecondStart = executedPid === process.pid;
  // A changed limit shows that the variables of the first start have taken effect.
  if (isSecondStart && heapLimitBytes !== earlierLimitBytes) return undefined;

  const runtime = detectRuntime(plan, heapLimitBytes);
  const variables = chooseVariables(plan, runtime);
  if (variables === undefined) return undefined;
  const reason = isSecondStart
    ? 'NODE_OPTIONS has no effect'
    : await executeAgain(variables, configFile);
  return buildAdvice(plan, runtime, reason, isSecondStart);
}

function detectRuntime(plan: MemoryPlan, heapLimitBytes: number): Runtime {
  const nodeOptions = process.env['NODE_OPTIONS'] ?? '';
  const optionFlags = findHeapFlags(nodeOptions).filter((flag) =>
    process.allowedNodeEnvironmentFlags.has(flag.replace(/[= ].*/, '')),
  );
  const argumentFlags = findHeapFlags(process.execArgv.join(' '));
  const hardLimitBytes = hardMemoryLimitBytes();
  const threads = chooseCount('UV_THREADPOOL_SIZE', plan.threads);
  const arenas = chooseCount('MALLOC_ARENA_MAX', LOW_MEMORY_ARENAS);
  const needsArenas = plan.isLowMemory && process.platform === 'linux';
  return {
    heapLimitBytes,
    hardLimitBytes,
    hasSoftLimit: (process.constrainedMemory() || Infinity) < hardLimitBytes,
    nodeOptions,
    optionFlags,
    argumentFlags,
    ignoresOptionFlags:
      optionFlags.length > 0 &&
      !explainsHeapLimit([...optionFlags, ...argumentFlags], heapLimitBytes),
    threads,
    lacksThreads: !hasStartedWith('UV_THREADPOOL_SIZE', threads),
    arenas,
    lacksArenas: needsArenas && !hasStartedWith('MALLOC_ARENA_MAX', arenas),
  };
}

/**
 * Returns the environment variables for a second start, or undefined if all limits are in effect.
 */
function chooseVariables(plan: MemoryPlan, runtime: Runtime): NodeJS.ProcessEnv | undefined {
  const { optionFlags, argumentFlags, ignoresOptionFlags, lacksThreads, lacksArenas } = runtime;
  const givenFlags = [...optionFlags, ...argumentFlags].join(' ');
  const missingFlags = missingHeapFlags(plan, givenFlags, runtime.hardLimitBytes);
  if (missingFlags.length === 0 && !ignoresOptionFlags && !lacksThreads && !lacksArenas)
    return undefined;
  const otherOptions = runtime.nodeOptions.replace(HEAP_FLAGS, '');
  return {
    // The flags come first, because Node.js ignores all that follows a word that is not an option.
    NODE_OPTIONS: [...missingFlags, ...optionFlags, otherOptions].join(' ').trim(),
    UV_THREADPOOL_SIZE: runtime.threads,
    ...(lacksArenas && { MALLOC_ARENA_MAX: runtime.arenas }),
    [EXECUTED]: `${process.pid} ${runtime.heapLimitBytes}`,
  };
}

/**
 * Says what the operator should set, or returns undefined if the defaults do no harm. `reason` is
 * why the process could not set the limits itself.
 */
function buildAdvice(
  plan: MemoryPlan,
  runtime: Runtime,
  reason: string,
  isSecondStart: boolean,
): string | undefined {
  const flags = chooseAdvisedFlags(plan, runtime);
  const steps: string[] = [];
  if (flags.length > 0) {
    const place = runtime.ignoresOptionFlags ? 'the arguments of node, which ignores it in ' : '';
    steps.push(`Add "${flags.join(' ')}" to ${place}NODE_OPTIONS`);
  }
  if (runtime.lacksArenas && !isSecondStart)
    steps.push(`Set MALLOC_ARENA_MAX=${runtime.arenas} in its environment`);
  if (steps.length === 0) return undefined;
  const risk = flags.some((flag) => flag.startsWith(OLD_FLAG))
    ? `it crashes if its heap reaches ${Math.round(runtime.heapLimitBytes / MIB)} MiB, which Node.js has derived from a soft memory limit`
    : 'it may exceed its memory budget';
  return `the node cannot limit its heap, because ${reason}, so ${risk}. ${steps.join('. ')}`;
}

/** Returns the heap flags that are not in effect, and without which the node is at risk. */
function chooseAdvisedFlags(plan: MemoryPlan, runtime: Runtime): string[] {
  const { optionFlags, argumentFlags, heapLimitBytes, hardLimitBytes } = runtime;
  const appliedFlags = runtime.ignoresOptionFlags
    ? argumentFlags
    : [...optionFlags, ...argumentFlags];
  const hasSmallHeap = Number.parseInt(process.versions.node, 10) <= LAST_SMALL_HEAP_VERSION;
  const needsYoungFlag = plan.isLowMemory || !hasSmallHeap;
  // A fixed limit for the old generation would become dangerous when `memory` is raised. So that
  // flag is advised only where Node.js has derived too low a limit from a soft memory limit.
  const needsOldFlag =
    runtime.hasSoftLimit && heapLimitBytes < Math.min(plan.oldSpaceBytes, hardLimitBytes);
  return missingHeapFlags(plan, appliedFlags.join(' '), hardLimitBytes).filter((flag) =>
    flag.startsWith(YOUNG_FLAG) ? needsYoungFlag : needsOldFlag,
  );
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
  // By default, Node.js limits the heap to half of the container's memory, so a node could crash
  // while memory is still free.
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
 * Node.js does not tell which flags it has applied. So this starts a process with the flags, and
 * compares its heap limit with `limitBytes`. If that start fails, the flags count as applied.
 */
function explainsHeapLimit(flags: readonly string[], limitBytes: number): boolean {
  const script = 'String(v8.getHeapStatistics().heap_size_limit)';
  const expected = askNode([...flags.flatMap((flag) => flag.split(' ')), '--print', script]);
  return expected === undefined || Number(expected) === limitBytes;
}

/**
 * `process.env` also shows variables that a preloaded module has set, which is too late for them to
 * take effect. So on Linux, this reads the environment with which the process started.
 */
function hasStartedWith(variable: string, value: string): boolean {
  const original = readProcFile('environ');
  return original
    ? original.split('\0').includes(`${variable}=${value}`)
    : process.env[variable] === value;
}
