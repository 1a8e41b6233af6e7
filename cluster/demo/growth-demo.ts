// Implements `npm run cluster -- demo --growth`, which shows that no writes fail or are lost while
// nodes are added and removed.

import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { untilAborted } from '../../src/maintenance/loop.js';
import { endpointsOf, MAX_NODES, listNodeSpecs } from '../state/layout.js';
import { up, wipe } from '../lifecycle.js';
import { addNodes, removeNodes } from '../members.js';
import { findTakenPort } from '../node-process.js';
import { Problem } from '../problem.js';
import { readState } from '../state/state.js';
import { requireState, SCRIPT, type ClusterContext } from '../state/context.js';
import { idsOf } from '../../src/core/members/member-list.js';

const FIRST_PORT = 25_101;
const PORT_RANGE_COUNT = 80;
const PORTS_PER_RANGE = 10;

/** Runs `use` on a new cluster in a temporary folder, on free ports, and deletes it afterwards. */
export async function withScratchCluster<T>(
  nodeCount: number,
  use: (context: ClusterContext, signal: AbortSignal) => Promise<T>,
): Promise<T> {
  // Each run takes a range of ports, chosen by process id so that concurrent runs rarely collide.
  // If a port is in use, the next range is tried.
  let basePort = FIRST_PORT + (process.pid % PORT_RANGE_COUNT) * PORTS_PER_RANGE;
  while (await findTakenPort(listNodeSpecs({ nodeCount: MAX_NODES, basePort })))
    basePort += PORTS_PER_RANGE;
  const stateFolder = mkdtempSync(join(tmpdir(), 'quorate-growth-'));
  const context = { stateFolder, displayFolder: stateFolder, script: SCRIPT, print: () => {} };
  const abort = new AbortController();
  const interrupt = (): void => abort.abort(new Problem('Interrupted.'));
  process.once('SIGINT', interrupt).once('SIGTERM', interrupt);
  try {
    await up(context, { nodeCount, basePort });
    return await untilAborted(use(context, abort.signal), abort.signal);
  } finally {
    process.off('SIGINT', interrupt).off('SIGTERM', interrupt);
    if (readState(stateFolder) !== undefined) await wipe(context);
    rmSync(stateFolder, { recursive: true, force: true });
  }
}

/** Grows a temporary cluster from one node to five and back, while one client keeps writing. */
export function runGrowthDemo(output: ClusterContext): Promise<void> {
  return withScratchCluster(/* nodeCount */ 1, async (context, signal) => {
    const { connect } = await import('../../src/index.js');
    // The empty identity connects without TLS, even if QUORATE_IDENTITY is set.
    const kv = await connect({ endpoints: endpointsOf(requireState(context)), identity: '' });
    const stopWriting = new AbortController();
    const keys: string[] = [];
    let failedWrites = 0;
    let slowestMs = 0;
    const writing = (async () => {
      while (!stopWriting.signal.aborted && !signal.aborted) {
        const key = `demo/${keys.length}`;
        const startedAtMs = performance.now();
        await kv.put(key, key).then(
          () => keys.push(key),
          () => failedWrites++,
        );
        slowestMs = Math.max(slowestMs, performance.now() - startedAtMs);
      }
    })();
    try {
      output.print('One node is running, and a client writes to it continuously.');
      // A number is how many nodes to add, and a list names the nodes to remove.
      for (const step of [2, 2, ['n1', 'n2'], ['n3', 'n4']]) {
        await (typeof step === 'number' ? addNodes(context, step) : removeNodes(context, step));
        const ids = idsOf(listNodeSpecs(requireState(context))).join(' ');
        output.print(
          `${ids.padEnd(15)} ${keys.length} writes so far, ${failedWrites} failed, the slowest took ${Math.round(slowestMs)} ms`,
        );
      }
      stopWriting.abort();
      await writing;
      const intactKeys = (await kv.getMany(keys)).filter(
        (value, index) => value === keys[index],
      ).length;
      output.print(`The first node is gone, and n5 has ${intactKeys} of the ${keys.length} keys.`);
      if (failedWrites > 0 || intactKeys < keys.length)
        throw new Problem('Some writes failed or are missing.');
    } finally {
      stopWriting.abort();
      await kv.close();
    }
  });
}
