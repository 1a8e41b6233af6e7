import { EXIT } from '../../cli/output/failure.js';
import { Problem } from '../problem.js';
import { readState, type ClusterState } from './state.js';

/**
 * The command that invokes this script, as shown in messages. It differs between a clone of the
 * repository and an installed package.
 */
export const SCRIPT = process.env['KVCTL_CLUSTER_SCRIPT'] ?? 'npm run cluster --';

/**
 * What every command of the local cluster script needs: the cluster's folder, and how to print
 * messages about it.
 */
export interface ClusterContext {
  /** The absolute path of the folder with the cluster's data, logs and state file. */
  readonly stateFolder: string;
  /** The same folder, as messages show it. */
  readonly displayFolder: string;
  /** The command prefix to suggest in messages, such as `npm run cluster --`. */
  readonly script: string;
  /** The `kvctl.js` with which nodes are started. Default: that of this release. */
  readonly kvctl?: string | undefined;
  print(line: string): void;
}

/** Reads the cluster's state file. Throws if there is no cluster. */
export function requireState({ stateFolder, displayFolder, script }: ClusterContext): ClusterState {
  const state = readState(stateFolder);
  if (state !== undefined) return state;
  throw new Problem(
    `There is no cluster in ${displayFolder}. Start one: \`${script} up\`.`,
    EXIT.unavailable,
  );
}

/** Returns a copy of the context that prints nothing. */
export function withoutOutput(context: ClusterContext): ClusterContext {
  return { ...context, print: () => {} };
}
