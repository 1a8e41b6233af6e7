// Compares the CPU time of real clusters. The builds take turns of some tens of milliseconds, so
// whatever slows the machine slows them alike. Each SDK has a process of its own (client.ts).

import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { rm } from 'node:fs/promises';
import { built } from '../../support/paths.js';
import { cpuMicrosOf } from '../speed/kernel-counts.js';
import { sum, untilQuiet } from '../speed/measured.js';
import type { Processes } from '../speed/processes.js';
import { QuorateCluster } from '../speed/quorate.js';
import { inOrderOf } from '../speed/turns.js';
import { COST_ROWS, findRow, type Size } from './rows.js';

export interface ClientTask {
  readonly checkout: string;
  /** The name of the row. */
  readonly name: string;
  readonly size: Size;
  readonly endpoints: readonly string[];
}

/** With its usual flags, V8 optimizes a function only after several times as many calls. */
const WARM_UP_FACTOR = 4;
const TURNS = 50;

/** Starts a cluster of each checkout, and returns their microseconds of CPU per operation. */
export async function measureCpu(
  processes: Processes,
  name: string,
  checkouts: readonly string[],
): Promise<number[]> {
  const { warmUp, measured } = COST_ROWS[name] as Size;
  // Short turns would leave the callers of a busy row little time to run all at once.
  const operationsPerTurn = Math.max(Math.ceil(measured / 10), 4 * findRow(name).row.inFlight);
  const warmUpTurns = Math.ceil((WARM_UP_FACTOR * warmUp) / operationsPerTurn);
  const size = { warmUp: warmUpTurns * operationsPerTurn, measured: TURNS * operationsPerTurn };
  const builds = await Promise.all(
    checkouts.map((checkout) => start(processes, { checkout, name, size })),
  );
  const alternate = async (turns: number): Promise<void> => {
    for (let round = 0; round < turns; round++)
      for (const build of inOrderOf(round, builds)) await build.run(operationsPerTurn);
  };
  await alternate(warmUpTurns);
  await untilQuiet(processes.pids);
  const before = builds.map(({ usedMicros }) => usedMicros());
  await alternate(TURNS);
  const used = builds.map(({ usedMicros }, at) => usedMicros() - (before[at] as number));
  await Promise.all(builds.map(({ stop }) => stop()));
  return used.map((micros) => micros / size.measured);
}

async function start(processes: Processes, task: Omit<ClientTask, 'endpoints'>) {
  const cluster = await QuorateCluster.start(processes, randomUUID(), {
    size: 3,
    checkout: task.checkout,
  });
  await cluster.kv.close();
  const argument = JSON.stringify({ ...task, endpoints: cluster.endpoints } satisfies ClientTask);
  const args = ['--no-memory-reducer', built('test/bench/cost/client.js'), argument];
  const client = processes.launch('the SDK', process.execPath, args, {
    stdio: ['ignore', 'ignore', 'pipe', 'ipc'],
  });
  await once(client.child, 'message');
  return {
    usedMicros: () => sum([client.pid, ...cluster.pids].map(cpuMicrosOf)),
    run: (count: number) => (client.child.send(count), once(client.child, 'message')),
    stop: async () => {
      await processes.stop(client, 'SIGKILL');
      await cluster.stop();
      await rm(cluster.folder, { recursive: true });
    },
  };
}
