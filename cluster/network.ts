// The fault injection commands of the local cluster script: `partition`, `heal`, `skew` and
// `delay`. They send fault settings to the running nodes, which simulate the faults themselves.

import { EXIT } from '../cli/output/failure.js';
import { NO_FAULT_SETTINGS, type FaultSettings } from '../src/wire/messages/reports.js';
import { formatSkew, withoutNetworkFaults, computeDropRules, withDropRules } from './faults.js';
import { listNodeSpecs, selectNodeSpecs } from './state/layout.js';
import { readProcessState, withClient } from './node-view.js';
import { Problem } from './problem.js';
import { requireState, type ClusterContext } from './state/context.js';
import { idsOf } from '../src/core/members/member-list.js';
import { LOCAL_KVCTL } from '../cli/output/launcher.js';

type FaultChange = (faults: FaultSettings) => FaultSettings;

interface PartitionOptions {
  /** The nodes to cut off from. Default: all others. */
  readonly from?: readonly string[];
  readonly oneWay?: boolean;
}

/** Creates a network partition between nodes. Clients can still reach all nodes. */
export async function partition(
  context: ClusterContext,
  ids: readonly string[],
  { from = [], oneWay = false }: PartitionOptions = {},
): Promise<void> {
  const state = requireState(context);
  const isolated = idsOf(selectNodeSpecs(state, ids));
  // An empty `from` selects all nodes, so the isolated ones must be taken out. An explicit list is
  // kept as it is, so that an overlap is reported below.
  const others = idsOf(selectNodeSpecs(state, from)).filter(
    (id) => from.length > 0 || !isolated.includes(id),
  );
  const nodeOnBothSides = isolated.find((id) => others.includes(id));
  if (nodeOnBothSides !== undefined)
    throw new Problem(`${nodeOnBothSides} cannot be cut off from itself.`, EXIT.usage);
  if (others.length === 0)
    throw new Problem('There are no other nodes to disconnect from.', EXIT.usage);
  const changes = new Map<string, FaultChange>();
  for (const [id, rules] of computeDropRules(isolated, others, oneWay)) {
    changes.set(id, (faults) => withDropRules(faults, rules));
  }
  await changeFaults(context, changes, isolated);
  const names = isolated.join(', ');
  const rest = others.join(', ');
  context.print(
    oneWay
      ? `${names} receives nothing from ${rest}. The other direction works.`
      : `Disconnected ${names} from ${rest}.`,
  );
  context.print(
    `To remove the partition: \`${context.script} heal\`. Restarting a node does not remove it.`,
  );
}

/** Ends every network partition and delay. Clocks stay as they are. */
export async function heal(context: ClusterContext): Promise<void> {
  const changes = new Map(
    listNodeSpecs(requireState(context)).map(({ id }) => [id, withoutNetworkFaults]),
  );
  const faultsByNode = await changeFaults(context, changes, /* required */ []);
  context.print('Removed all network partitions and delays.');
  for (const [id, { skewMs }] of faultsByNode) {
    if (skewMs === 0) continue;
    context.print(
      `The clock of ${id} is still ${formatSkew(skewMs)} off. To correct it: \`${context.script} skew ${id} 0ms\`.`,
    );
  }
}

/** Like `heal`, but also corrects the clocks. */
export async function healAll(context: ClusterContext): Promise<void> {
  const specs = listNodeSpecs(requireState(context));
  const changes = new Map(specs.map(({ id }) => [id, () => NO_FAULT_SETTINGS]));
  await changeFaults(context, changes, /* required */ []);
}

/** Makes the clock of a node differ from the machine's by `skewMs`. */
export async function skew(context: ClusterContext, nodeId: string, skewMs: number): Promise<void> {
  await setFaults(context, nodeId, { skewMs });
  context.print(
    skewMs === 0
      ? `The clock of ${nodeId} is no longer skewed.`
      : `The clock of ${nodeId} is ${formatSkew(skewMs)} off until the node restarts. See \`${LOCAL_KVCTL} clock\`.`,
  );
}

/** Makes a node wait before every response, and before every call to another node. */
export async function delay(
  context: ClusterContext,
  nodeId: string,
  delayMs: number,
): Promise<void> {
  await setFaults(context, nodeId, { delayMs });
  context.print(
    delayMs === 0
      ? `${nodeId} is no longer delayed.`
      : `All messages of ${nodeId} are delayed by ${delayMs} ms until it restarts or you run \`${context.script} heal\`.`,
  );
}

/** Sets faults on a node, or on all nodes of a region. */
async function setFaults(
  context: ClusterContext,
  name: string,
  settings: Partial<FaultSettings>,
): Promise<void> {
  const change: FaultChange = (faults) => ({ ...faults, ...settings });
  const specs = selectNodeSpecs(requireState(context), [name]);
  await changeFaults(context, new Map(specs.map(({ id }) => [id, change])));
}

/**
 * Applies a change to each node's fault settings, and returns the new settings. Throws if a node in
 * `required` is not running. Other nodes that are not running are skipped.
 */
async function changeFaults(
  context: ClusterContext,
  changes: ReadonlyMap<string, FaultChange>,
  required: readonly string[] = [...changes.keys()],
): Promise<ReadonlyMap<string, FaultSettings>> {
  const state = requireState(context);
  const reachable = selectNodeSpecs(state, [...changes.keys()]).filter(({ id }) => {
    const process = readProcessState(state, id);
    if (process === 'running') return true;
    const message =
      process === 'paused'
        ? `${id} is paused, so its faults cannot be changed. Resume it first: \`${context.script} resume ${id}\`.`
        : `${id} is not running. Start it first: \`${context.script} start ${id}\`.`;
    if (required.includes(id)) throw new Problem(message, EXIT.unavailable);
    // A paused node keeps its faults, so the user must be warned. One that exited has lost them.
    if (process === 'paused') context.print(message);
    return false;
  });
  const updates = reachable.map((spec) =>
    withClient(spec, async (client) => {
      const change = changes.get(spec.id) as FaultChange;
      return [spec.id, await client.setFaults(change(await client.getFaults()))] as const;
    }),
  );
  return new Map(await Promise.all(updates));
}
