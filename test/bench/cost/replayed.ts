// The program that replay.ts starts: three nodes and the SDK of one build, which run one row.
// Its argument is a `Replay` in JSON, and it prints `Counts` in JSON. The data goes to the working
// folder.

import crypto from 'node:crypto';
import { writeSync } from 'node:fs';
import module from 'node:module';
import { getPriority } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { pathToFileURL } from 'node:url';
import { GCProfiler, getHeapStatistics } from 'node:v8';
import type * as Sdk from '../../../src/index.js';
import type * as Embedded from '../../../src/node/embedded.js';
import { untilReady } from '../../support/readiness.js';
import { seedDraws } from '../speed/draws.js';
import { sum } from '../speed/measured.js';
import type { Counts, Replay } from './replay.js';
import { COST_ROWS, findRow, openRow, type Size } from './rows.js';

type Resolve = (specifier: string, context: object) => { url: string };
/** The types of Node.js 20 lack this function. */
const { registerHooks } = module as unknown as {
  registerHooks: (hooks: { resolve(...args: [...Parameters<Resolve>, Resolve]): object }) => {
    deregister(): void;
  };
};

/** The commands of replay.c. */
const COMMANDS = ['instrument', 'dump', 'exit', 'syncs', 'jobs', 'writes'] as const;
const FIRST_COMMAND = 5_000_000;
/** The virtual time in which new nodes finish the work of their start, such as loading indexes. */
const START_MS = 3_000;
/** replay.c keeps these ports private. */
const ENDPOINTS = ['127.0.0.1:7101', '127.0.0.1:7102', '127.0.0.1:7103'];

const { checkout, name, seed } = JSON.parse(process.argv[2] ?? '') as Replay;
const size = COST_ROWS[name] as Size;

// An ordinary exit would wait forever for the thread pool.
process.on('uncaughtException', (error) => {
  writeSync(2, `${error.stack}\n`);
  process.kill(process.pid, 'SIGKILL');
});
seedRandomness();
await startNodes();
const run = await openRow(name, size, await importCopy<typeof Sdk>('quorate', 'sdk'), ENDPOINTS);
await run(size.warmUp);
command('instrument');
// Valgrind translates all code again when it starts to count.
await run(findRow(name).row.inFlight);
writeSync(1, JSON.stringify(await count(() => run(size.measured))));
command('exit');

/** replay.c intercepts `getpriority`, and treats these process ids as commands. */
function command(word: (typeof COMMANDS)[number]): number {
  return getPriority(FIRST_COMMAND + COMMANDS.indexOf(word));
}

/** V8's flags seed Math.random. The real function still runs, so that its cost counts. */
function seedRandomness(): void {
  seedDraws(seed);
  const { randomFillSync } = crypto;
  const fill = (bytes: Uint8Array): Uint8Array => {
    randomFillSync(bytes);
    for (let i = 0; i < bytes.length; i++) bytes[i] = Math.random() * 256;
    return bytes;
  };
  Object.assign(crypto, { randomFillSync: fill });
  module.syncBuiltinESMExports();
}

async function startNodes(): Promise<void> {
  const { startNode } = await importCopy<typeof Embedded>('quorate/node', 'node');
  const members = ENDPOINTS.map((endpoint, at) => `n${at + 1}=${endpoint}/z${at + 1}`);
  const nodes = [];
  for (const id of ['n1', 'n2', 'n3']) {
    const node = await startNode({ node: id, members, data: id, memory: '1GiB' });
    nodes.push({ id, status: () => node.status() });
  }
  await sleep(START_MS);
  await untilReady(nodes);
}

/**
 * Imports an entry point of the build, with its own copy of each module. Code that the nodes shared
 * with the SDK would see more shapes of objects than it does in use, and run slower.
 */
async function importCopy<T>(entryPoint: string, copy: string): Promise<T> {
  const base = pathToFileURL(join(checkout, 'dist/')).href;
  const hooks = registerHooks({
    resolve(specifier, context, next) {
      const found = next(specifier, specifier === entryPoint ? { parentURL: base } : context);
      const isCopied = found.url.startsWith(base) && found.url.endsWith('.js');
      return isCopied ? { ...found, url: `${found.url}?${copy}` } : found;
    },
  });
  return (import(entryPoint) as Promise<T>).finally(() => hooks.deregister());
}

/** Callgrind's second dump has the instructions of `work`. */
async function count(work: () => Promise<unknown>): Promise<Counts> {
  const read = () => ({
    syncs: command('syncs'),
    jobs: command('jobs'),
    writes: command('writes'),
    heapBytes: getHeapStatistics().used_heap_size,
  });
  const collections = new GCProfiler();
  collections.start();
  const before = read();
  command('dump');
  await work();
  command('dump');
  const after = read();
  const { statistics } = collections.stop();
  if (statistics.some(({ gcType }) => gcType === 'MarkSweepCompact'))
    throw new Error(
      'A full garbage collection has distorted the count. Check V8_FLAGS in replay.ts.',
    );
  const freedBytes = statistics.map(
    (gc) => gc.beforeGC.heapStatistics.usedHeapSize - gc.afterGC.heapStatistics.usedHeapSize,
  );
  return {
    syncs: (after.syncs - before.syncs) / size.measured,
    jobs: (after.jobs - before.jobs) / size.measured,
    writes: (after.writes - before.writes) / size.measured,
    heapBytes: (after.heapBytes - before.heapBytes + sum(freedBytes)) / size.measured,
  };
}
