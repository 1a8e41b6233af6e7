import { randomBytes } from 'node:crypto';
import type { UnaryClient } from '../../src/wire/client/unary-client.js';
import { runDemoSteps, type DemoNode } from './demo-steps.js';
import { listNodeSpecs } from '../state/layout.js';
import { down, up, wipe } from '../lifecycle.js';
import { heal } from '../network.js';
import { hasLiveProcess, openClient, inspectNodes } from '../node-view.js';
import { Problem } from '../problem.js';
import { readState, type ClusterState } from '../state/state.js';
import { withoutOutput, SCRIPT, type ClusterContext } from '../state/context.js';
import { listenForInterrupt } from '../../cli/process/interruption.js';
import { idsOf } from '../../src/core/members/member-list.js';

const REQUEST_TIMEOUT_MS = 10_000;
const SHORT_TIMEOUT_MS = 1_000;
const DELETE_BATCH_KEYS = 1_000;

/**
 * Implements `npm run cluster -- demo`: isolates one of three local nodes while keys are written,
 * and shows how it falls behind and catches up.
 *
 * However the demo ends, it restores the previous state: the network, the keys, which nodes are
 * running, and whether a cluster exists at all.
 */
export async function runPartitionDemo(context: ClusterContext): Promise<void> {
  const quietContext = withoutOutput(context);
  const initialState = readState(context.stateFolder);
  if (initialState !== undefined) await assertSuitableCluster(context, initialState);
  const initiallyStopped = initialState
    ? idsOf(listNodeSpecs(initialState)).filter((id) => !hasLiveProcess(initialState, id))
    : [];
  try {
    // The first Ctrl-C aborts the signal, so that the demo cleans up. A second ends the process.
    using interrupt = listenForInterrupt(
      'once',
      () => new Problem('Interrupted. The demo was rolled back.'),
    );
    await runWithCleanup(await up(quietContext, {}), context, interrupt.signal);
  } finally {
    if (initialState === undefined) {
      // There is no state if the cluster could not even be started.
      if (readState(context.stateFolder) !== undefined) await wipe(quietContext);
    } else if (initiallyStopped.length > 0) await down(quietContext, initiallyStopped);
  }
  context.print(
    initialState === undefined
      ? `The three nodes were created for this demo and have been deleted. To start your own: \`${SCRIPT} up\`.`
      : initiallyStopped.length > 0
        ? 'Deleted the demo keys and stopped the nodes that the demo started.'
        : 'Deleted the demo keys. Your nodes are still running.',
  );
}

/** Runs the demo's steps, then heals the network and deletes the demo's keys. */
async function runWithCleanup(
  state: ClusterState,
  context: ClusterContext,
  signal: AbortSignal,
): Promise<void> {
  const nodes = listNodeSpecs(state).map((spec): DemoNode => ({
    id: spec.id,
    client: openClient(spec, REQUEST_TIMEOUT_MS),
    shortTimeoutClient: openClient(spec, SHORT_TIMEOUT_MS),
  }));
  const prefix = `quorate-demo/${randomBytes(4).toString('hex')}/`;
  try {
    await runDemoSteps({ nodes, prefix, expected: new Map(), context, signal });
  } finally {
    try {
      await heal(withoutOutput(context));
      await deleteKeys((nodes[0] as DemoNode).client, prefix);
    } finally {
      for (const { client, shortTimeoutClient } of nodes) {
        client.close();
        shortTimeoutClient.close();
      }
    }
  }
}

/** Throws if the demo could not run on this cluster, or could not restore it afterwards. */
async function assertSuitableCluster(context: ClusterContext, state: ClusterState): Promise<void> {
  if (listNodeSpecs(state).length !== 3) {
    throw new Problem(
      `The demo needs three nodes, but the cluster in ${context.displayFolder} has ${listNodeSpecs(state).length}. ` +
        `Stop this cluster and run the demo on a separate one: \`${SCRIPT} --state-dir .quorate/demo demo\`.`,
    );
  }
  for (const { spec, process, report } of await inspectNodes(state)) {
    if (process === 'paused') {
      throw new Problem(
        `${spec.id} is paused. Resume it first: \`${context.script} resume ${spec.id}\`.`,
      );
    }
    if (report !== undefined && report.faults.length > 0) {
      throw new Problem(
        `${spec.id} has injected faults (${report.faults.join(', ')}). Remove them first: \`${context.script} heal\`, \`${context.script} skew ${spec.id} 0ms\`.`,
      );
    }
  }
}

async function deleteKeys(client: UnaryClient, prefix: string): Promise<void> {
  for (;;) {
    const page = await client.scan({
      prefix: Buffer.from(prefix),
      keysOnly: true,
      limit: DELETE_BATCH_KEYS,
    });
    if (page.entries.length === 0) return;
    await client.batch(page.entries.map(({ key }) => ({ kind: 'delete', key })));
  }
}
