import { Problem } from '../problem.js';
import { readState, type ClusterState } from './state.js';

/** What people type before a command: in a clone, or where the package is installed. */
export const SCRIPT = process.env['KVCTL_CLUSTER_SCRIPT'] ?? 'npm run cluster --';

/** The folder of a cluster, and how messages to people refer to it. */
export interface Workplace {
  /** Absolute path. */
  readonly stateFolder: string;
  /** The same folder, as messages show it. */
  readonly shownFolder: string;
  /** What people type before a command for this cluster, as `npm run cluster --`. */
  readonly script: string;
  /** The `kvctl.js` with which nodes are started. Default: that of this release. */
  readonly kvctl?: string | undefined;
  say(line: string): void;
}

/** The state of the cluster. Throws if there is none. */
export function existingState({ stateFolder, shownFolder, script }: Workplace): ClusterState {
  const state = readState(stateFolder);
  if (state !== undefined) return state;
  throw new Problem(`There is no cluster in ${shownFolder}. Start one: \`${script} up\`.`, 5);
}

export function quietly(at: Workplace): Workplace {
  return { ...at, say: () => {} };
}
