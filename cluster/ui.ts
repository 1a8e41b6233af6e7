import { refusal } from '../cli/output/failure.js';
import { STATUS_TIMEOUT_MS, type Settings } from '../cli/options/settings.js';
import type { Fault } from '../cli/ui/api.js';
import type { LocalCluster } from '../cli/ui/calls.js';
import { serveConsole, type ConsoleFlags } from '../cli/ui/start-console.js';
import { DEFAULT_TIMEOUT_MS } from '../src/core/limits.js';
import { kill, pause, resume, start } from './lifecycle.js';
import { delay, heal, partition, skew } from './network.js';
import { processOf, reachOf } from './node-view.js';
import { Problem } from './problem.js';
import { placesOf } from './state/layout.js';
import { withStateLock } from './state/state-lock.js';
import { readState } from './state/state.js';
import { existingState, quietly, type Workplace } from './state/workplace.js';

/**
 * Implements `npm run cluster -- ui`: serves the same web console as `kvctl ui`, with added
 * controls that inject faults into the local cluster.
 */
export function serveLocalConsole(at: Workplace, flags: ConsoleFlags): Promise<void> {
  const settings: Settings = {
    ...reachOf(existingState(at)),
    timeoutMs: DEFAULT_TIMEOUT_MS,
    statusTimeoutMs: STATUS_TIMEOUT_MS,
    consistency: undefined,
    output: undefined,
    zone: undefined,
  };
  return serveConsole(settings, flags, localCluster(at));
}

function localCluster(at: Workplace): LocalCluster {
  // The state lock excludes other processes. Within this process, injections queue up here.
  let turn: Promise<unknown> = Promise.resolve();
  const injectAlone = async (fault: Fault): Promise<void> => {
    try {
      existingState(at);
      await withStateLock(at.stateFolder, async () => inject(quietly(at), fault));
    } catch (error) {
      throw error instanceof Problem ? refusal('CONFLICT', error.message) : error;
    }
  };
  return {
    inject(fault) {
      const done = turn.then(() => injectAlone(fault));
      turn = done.catch(() => {});
      return done;
    },
    halted() {
      const state = readState(at.stateFolder);
      const all = state ? placesOf(state).map(({ id }) => [id, processOf(state, id)] as const) : [];
      return new Map(all.filter(([, process]) => process !== 'running'));
    },
  };
}

function inject(at: Workplace, fault: Fault): Promise<void> | void {
  switch (fault.kind) {
    case 'kill':
      return kill(at, [fault.node]);
    case 'start':
      return start(at, [fault.node], { wait: false });
    case 'up':
      return start(at, [], { wait: false });
    case 'pause':
      return pause(at, [fault.node]);
    case 'resume':
      return resume(at, [fault.node]);
    case 'cut':
      return partition(at, [fault.node]);
    case 'delay':
      return delay(at, fault.node, fault.ms);
    case 'skew':
      return skew(at, fault.node, fault.ms);
    case 'heal':
      return heal(at);
  }
}
