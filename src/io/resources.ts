// Measures the disk, memory, CPU and file handles that this process uses, for a node's status and
// metrics.

import { readFileSync } from 'node:fs';
import { readdir, statfs } from 'node:fs/promises';
import { totalmem } from 'node:os';
import { performance } from 'node:perf_hooks';
import { getHeapStatistics } from 'node:v8';
import { readGroupMemoryLimits, type GroupMemoryLimits } from './control-groups.js';

/** Returns the open file limit, or 0 if it cannot be read. */
export const readMaxFiles = (): number =>
  Number(/^Max open files\s+(\d+)/m.exec(readProcFile('limits'))?.[1] ?? 0);
/**
 * The last open file limit that could be read. It is cached because reading it needs a file handle.
 */
let maxFiles = readMaxFiles();

/**
 * Returns this process's resource usage and limits, with 0 for whatever cannot be measured. Never
 * rejects. Open files are counted only on Linux.
 */
export async function readResources(dataFolder: string) {
  maxFiles = readMaxFiles() || maxFiles;
  const [disk, openFiles] = await Promise.all([
    statfs(dataFolder).catch(() => ({ bavail: 0, blocks: 0, bsize: 0, files: 0, ffree: 0 })),
    readdir('/proc/self/fd').then(
      ({ length }) => length,
      ({ code }: NodeJS.ErrnoException) => (code === 'EMFILE' ? maxFiles : 0),
    ),
  ]);
  const heap = getHeapStatistics();
  const { user, system } = process.cpuUsage();
  // Some file systems report 2^64 - 1 for "unlimited".
  const diskInodes = Number.isSafeInteger(disk.files) ? disk.files : 0;
  return {
    diskFreeBytes: disk.bavail * disk.bsize,
    diskSizeBytes: disk.blocks * disk.bsize,
    diskInodes,
    diskFreeInodes: Math.min(disk.ffree, diskInodes),
    heapBytes: heap.used_heap_size,
    heapLimitBytes: heap.heap_size_limit,
    residentBytes: residentBytes(),
    memoryLimitBytes: memoryLimitBytes(),
    openFiles,
    maxFiles,
    cpuMs: (user + system) / 1_000,
    loopBusyMs: performance.eventLoopUtilization().active,
    startedAtMs: performance.timeOrigin,
  };
}

/**
 * Returns the memory that this process should stay within: the lowest of the machine's memory and
 * all limits, including soft ones such as a container's reservation.
 */
export function memoryLimitBytes(): number {
  // The limits of the process's cgroup. Above `highBytes`, Linux only throttles the process.
  const { hardBytes, highBytes } = readOwnGroupLimits();
  return Math.min(hardBytes, highBytes, process.constrainedMemory() || Infinity, totalmem());
}

/**
 * Returns the memory that this process cannot exceed. Derive any limit that ends the process, such
 * as the heap limit, from this and not from {@link memoryLimitBytes}.
 */
export function hardMemoryLimitBytes(): number {
  return Math.min(readOwnGroupLimits().hardBytes, totalmem());
}

/**
 * The contents of `mountinfo`, cached because a host can have thousands of mounts. The limits
 * themselves can change, so they are read each time.
 */
let mounts = '';

function readOwnGroupLimits(): GroupMemoryLimits {
  mounts ||= readProcFile('mountinfo');
  return readGroupMemoryLimits(readProcFile('cgroup'), mounts);
}

function residentBytes(): number {
  try {
    return process.memoryUsage.rss();
  } catch {
    // Node.js opens a file for this, which fails if the process has run out of file handles.
    return 0;
  }
}

/**
 * Returns the anonymous resident memory of this process in bytes. This excludes mapped files,
 * such as code, whose pages the system can drop at any time. If the system does not report
 * it separately, this returns all resident memory.
 */
export function anonymousMemoryBytes(): number {
  const match = /^RssAnon:\s+(\d+) kB$/m.exec(readProcFile('status'));
  return match === null ? residentBytes() : Number(match[1]) * 1024;
}

/**
 * Reads a file in /proc/self, or returns '' on failure. It is synchronous because /proc needs no
 * disk access, and the thread pool would cost more than the read.
 */
export function readProcFile(name: string): string {
  try {
    return readFileSync(`/proc/self/${name}`, 'utf8');
  } catch {
    // The system is not Linux, or the process has run out of file handles.
    return '';
  }
}
