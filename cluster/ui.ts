import { refusalError } from '../cli/output/failure.js';
import type { Fault } from '../cli/ui/api.js';
import type { LocalCluster } from '../cli/ui/calls.js';
import { serveConsole, type ConsoleFlags } from '../cli/ui/start-console.js';
import { kill, pause, resume, start } from './lifecycle.js';
import { delay, healAll, partition, skew } from './network.js';
import { readProcessState, buildKvctlSettings } from './node-view.js';
import { Problem } from './problem.js';
import { listNodeSpecs } from './state/layout.js';
import { withStateLock } from './state/state-lock.js';
import { readState } from './state/state.js';
import { requireState, withoutOutput, type ClusterContext } from './state/context.js';

/**
 * Implements `npm run cluster -- ui`: serves the same web console as `kvctl ui`, with added
 * controls that inject faults into the local cluster.
 */
export function serveLocalConsole(context: ClusterContext, flags: ConsoleFlags): Promise<void> {
  return serveConsole(
    buildKvctlSettings(requireState(context)),
    flags,
    createLocalCluster(context),
  );
}

/** Creates the interface through which the console injects faults and sees halted nodes. */
function createLocalCluster(context: ClusterContext): LocalCluster {
  // The state lock excludes other processes. Within this process, injections queue up here.
  let queue: Promise<unknown> = Promise.resolve();
  const injectUnderLock = async (fault: Fault): Promise<void> => {
    try {
      requireState(context);
      await withStateLock(context.stateFolder, async () => inject(withoutOutput(context), fault));
    } catch (error) {
      throw error instanceof Problem ? refusalError('CONFLICT', error.message) : error;
    }
  };
  return {
    inject(fault) {
      const done = queue.then(() => injectUnderLock(fault));
      queue = done.catch(() => {});
      return done;
    },
    // Maps each node that is not running to its process state, such as `paused`.
    haltedNodes() {
      const state = readState(context.stateFolder);
      const processStates = state
        ? listNodeSpecs(state).map(({ id }) => [id, readProcessState(state, id)] as const)
        : [];
      return new Map(processStates.filter(([, process]) => process !== 'running'));
    },
  };
}

function inject(context: ClusterContext, fault: Fault): Promise<void> | void {
  switch (fault.kind) {
    case 'kill':
      return kill(context, [fault.node]);
    case 'start':
      return start(context, [fault.node], { wait: false });
    case 'up':
      return start(context, [], { wait: false });
    case 'pause':
      return pause(context, [fault.node]);
    case 'resume':
      return resume(context, [fault.node]);
    case 'cut':
      return partition(context, [fault.node]);
    case 'delay':
      return delay(context, fault.node, fault.ms);
    case 'skew':
      return skew(context, fault.node, fault.ms);
    case 'heal':
      return healAll(context);
  }
}
