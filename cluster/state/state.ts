// Reads and writes `cluster.json`, the state file in which the local cluster script remembers its
// nodes between runs.

import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import * as v from 'valibot';
import { identitiesFolder, MAX_NODES, REGIONS, type LocalLayout } from './layout.js';
import { Problem } from '../problem.js';
import { replaceCheckpointSync } from '../../cli/output/output-file.js';
import { readFileIfExists } from '../../cli/process/system.js';

const positiveIntegerUpTo = (max: number) =>
  v.pipe(v.number(), v.integer(), v.minValue(1), v.maxValue(max));

/**
 * The fields from `nodeCount` to `numbers` are the cluster's {@link LocalLayout}. `identities` is
 * the folder of its TLS files, and `numbers` lists its nodes (1 for n1) once some have been added
 * or removed.
 */
const schema = v.object({
  format: v.literal(1),
  nodeCount: positiveIntegerUpTo(MAX_NODES),
  regions: v.optional(positiveIntegerUpTo(REGIONS.length)),
  cells: v.optional(v.boolean()),
  keyGroups: v.optional(v.boolean()),
  zones: v.optional(v.record(v.string(), v.string())),
  basePort: positiveIntegerUpTo(65_535),
  identities: v.optional(v.string()),
  numbers: v.optional(v.array(positiveIntegerUpTo(MAX_NODES))),
  nodes: v.record(
    v.string(),
    v.object({
      /**
       * The last process of the node. Null once it is known to have ended. Process ids are reused,
       * so the start time and a random token in its environment identify it too.
       */
      process: v.nullable(
        v.object({ pid: positiveIntegerUpTo(Infinity), startTime: v.string(), token: v.string() }),
      ),
      /** How this script ended the last process, or null if it did not. */
      ended: v.nullable(v.picklist(['stopped', 'killed'])),
    }),
  ),
});

/** What the script keeps between two runs: the layout, and the process of each node. */
export type ClusterState = v.InferOutput<typeof schema>;

export type NodeRecord = ClusterState['nodes'][string];

export const STATE_FILE = 'cluster.json';

export function newState(layout: LocalLayout): ClusterState {
  return { format: 1, ...layout, nodes: {} };
}

/** Undefined if there is no cluster in the folder. */
export function readState(stateFolder: string): ClusterState | undefined {
  const file = join(stateFolder, STATE_FILE);
  const text = readFileIfExists(file);
  if (text === undefined) return undefined;
  const state = v.safeParse(v.pipe(v.string(), v.parseJson(), schema), text);
  if (state.success) {
    // The identities path is recomputed, because the folder may have been moved.
    const { identities } = state.output;
    return { ...state.output, ...(identities && { identities: identitiesFolder(stateFolder) }) };
  }
  throw new Problem(
    `${file} is damaged, or was not written by this script (${state.issues[0].message}). ` +
      'Nothing was changed. If the file belongs to something else, choose another --state-dir. ' +
      `Otherwise stop any nodes that are still running (\`ps axww | grep -F -e "--data=${stateFolder}/"\`), ` +
      'move that file away, and run `up` with the original options. The nodes keep their data.',
  );
}

/** Replaces the file atomically, so that a crash leaves either the old state or the new one. */
export function writeState(stateFolder: string, state: ClusterState): void {
  mkdirSync(stateFolder, { recursive: true });
  const text = `${JSON.stringify(state, undefined, 2)}\n`;
  replaceCheckpointSync(join(stateFolder, STATE_FILE), text, { flush: true });
}

export function nodeRecordOf(state: ClusterState, nodeId: string): NodeRecord {
  return state.nodes[nodeId] ?? { process: null, ended: null };
}

export function withNodeRecord(
  state: ClusterState,
  nodeId: string,
  record: NodeRecord,
): ClusterState {
  return { ...state, nodes: { ...state.nodes, [nodeId]: record } };
}
