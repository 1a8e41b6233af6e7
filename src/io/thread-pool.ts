// Finds the size of the thread pool that runs all disk operations. Node.js has no API for it, and
// UV_THREADPOOL_SIZE does not tell: the variable has no effect if it is set after the first use.

import { readdir } from 'node:fs/promises';
import type { Log } from './ports/log.js';
import { readProcFile } from './resources.js';

const DEFAULT_THREADS = 4;
/**
 * Releases of Node.js before this one create the pool while they load a program's first module, so
 * the program cannot size the pool.
 */
const FIRST_LAZY_NODE_JS_VERSION = '24.16';

/**
 * Returns how many of the `wanted` threads the pool has, and logs if UV_THREADPOOL_SIZE was set too
 * late to take effect. Only Linux lists a process's threads. Elsewhere, this trusts the variable.
 */
export async function checkThreadPool(wanted: number, log: Log): Promise<number> {
  const requested = parsePoolSize(process.env['UV_THREADPOOL_SIZE']);
  const threads = await countThreads(requested);
  if (threads < Math.min(requested, wanted)) {
    const isCausedByNodeJs =
      process.versions.node.localeCompare(FIRST_LAZY_NODE_JS_VERSION, 'en', { numeric: true }) < 0;
    const cause = isCausedByNodeJs
      ? `Node.js ${process.versions.node}`
      : 'code that ran first, such as pm2 or a tracing agent,';
    log[isCausedByNodeJs ? 'info' : 'warn'](
      { event: 'node.few-threads', threads, wanted },
      `the node has ${threads} ${threads === 1 ? 'thread' : 'threads'} for its disk instead of ${wanted}, because ${cause} had already created the thread pool. It runs fewer reads at once, which slows a large store. Start it with UV_THREADPOOL_SIZE=${wanted} in its environment`,
    );
  }
  return Math.min(threads, wanted);
}

async function countThreads(requested: number): Promise<number> {
  // This call also creates the pool, if nothing else has.
  const ids = await readdir('/proc/self/task').catch(() => undefined);
  if (ids === undefined) return requested;
  const workers = ids.filter((id) => readProcFile(`task/${id}/comm`) === 'libuv-worker\n');
  if (workers.length > 0) return workers.length;
  // Older releases of Node.js do not name their threads. If the process has too few threads in all
  // for the requested pool, the pool was sized by the environment that the process started with.
  if (ids.length > requested) return requested;
  const original = readProcFile('environ')
    .split('\0')
    .find((entry) => entry.startsWith('UV_THREADPOOL_SIZE='));
  return parsePoolSize(original?.split('=')[1]);
}

/** As in libuv, an empty or invalid value means one thread. */
function parsePoolSize(value: string | undefined): number {
  return value === undefined ? DEFAULT_THREADS : Number.parseInt(value, 10) || 1;
}
