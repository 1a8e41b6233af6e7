import { readFileSync } from 'node:fs';
import { readdir, statfs } from 'node:fs/promises';
import { totalmem } from 'node:os';
import { performance } from 'node:perf_hooks';
import { getHeapStatistics } from 'node:v8';

const readMaxFiles = () => Number(/^Max open files\s+(\d+)/m.exec(procText('limits'))?.[1] ?? 0);
/** The last limit that could be read: reading it takes a handle. */
let maxFiles = readMaxFiles();

/** What this process uses, and its limits. Never rejects. Open files are known only on Linux. */
export async function readResources(dataFolder: string) {
  maxFiles = readMaxFiles() || maxFiles;
  const [disk, openFiles] = await Promise.all([
    statfs(dataFolder).catch(() => ({ bavail: 0, blocks: 0, bsize: 0 })),
    readdir('/proc/self/fd').then(
      ({ length }) => length,
      ({ code }: NodeJS.ErrnoException) => (code === 'EMFILE' ? maxFiles : 0),
    ),
  ]);
  const heap = getHeapStatistics();
  const { user, system } = process.cpuUsage();
  return {
    diskFreeBytes: disk.bavail * disk.bsize,
    diskSizeBytes: disk.blocks * disk.bsize,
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

/** The memory of the container, or else of the machine. */
export function memoryLimitBytes(): number {
  return Math.min(process.constrainedMemory() || Infinity, totalmem());
}

function residentBytes(): number {
  try {
    return process.memoryUsage.rss();
  } catch {
    // Node.js opens a file for this, and the process may have no handle left.
    return 0;
  }
}

/**
 * The anonymous resident memory of this process in bytes. LevelDB maps its tables into memory. The
 * system can drop those pages at any time, so they are not counted. Where the system does not tell
 * them apart, this is all resident memory.
 */
export function anonymousMemoryBytes(): number {
  const match = /^RssAnon:\s+(\d+) kB$/m.exec(procText('status'));
  return match === null ? residentBytes() : Number(match[1]) * 1024;
}

/** Files in /proc wait for no disk, and the thread pool would cost more than the read. */
function procText(name: string): string {
  try {
    return readFileSync(`/proc/self/${name}`, 'utf8');
  } catch {
    // The system is not Linux, or the process has no handle left.
    return '';
  }
}
