// The commands of the local cluster script that start, stop, pause and delete node processes. Each
// process is recorded in the cluster's state file, so that later runs of the script can find it.

import { existsSync, rmSync } from 'node:fs';
import { EXIT } from '../cli/output/failure.js';
import {
  CLUSTER_NAME,
  dataFolder,
  DEFAULT_LAYOUT,
  logFile,
  NODES_PER_CELL,
  NODES_PER_REGION,
  listNodeSpecs,
  selectNodeSpecs,
  toMember,
  type LocalLayout,
  type LocalNodeSpec,
} from './state/layout.js';
import {
  findTakenPort,
  killProcess,
  startNodeProcess,
  stopProcess,
  type StartedNode,
} from './node-process.js';
import { notServingReason, readProcessState, hasLiveProcess } from './node-view.js';
import { signalOwnProcess } from './state/own-process.js';
import { Problem } from './problem.js';
import { waitUntilReady } from './readiness.js';
import {
  newState,
  readState,
  nodeRecordOf,
  STATE_FILE,
  withNodeRecord,
  writeState,
  type ClusterState,
} from './state/state.js';
import { requireState, SCRIPT, type ClusterContext } from './state/context.js';
import { setTimeout as sleep } from 'node:timers/promises';
import { idsOf } from '../src/core/members/member-list.js';

/** Ten years, because nobody renews the certificates of a local cluster. */
const CERTIFICATE_LIFETIME_MS = 3_650 * 86_400_000;

/** The settings that only a new cluster can get, each with its flag. */
const CREATION_FLAGS = [
  ['identities', '--secure'],
  ['cells', '--cells'],
  ['keyGroups', '--key-groups'],
] as const;

/**
 * Starts all nodes that are not running, and waits until the cluster is ready. Settings that
 * `requested` omits are taken from the existing cluster, or else from the defaults.
 */
export async function up(
  context: ClusterContext,
  requested: Partial<LocalLayout>,
): Promise<ClusterState> {
  // The default size: two cells, or three nodes per region. `requested.nodeCount` overrides it.
  const nodeCount = requested.cells
    ? 2 * NODES_PER_CELL
    : NODES_PER_REGION * (requested.regions ?? 1);
  const state =
    readState(context.stateFolder) ?? newState({ ...DEFAULT_LAYOUT, nodeCount, ...requested });
  assertSameLayout(context, state, requested);
  if (state.cells && state.nodeCount % NODES_PER_CELL !== 0)
    throw new Problem(`--cells needs 3, 6 or 9 nodes, not ${state.nodeCount}.`, EXIT.usage);
  for (const { id } of listNodeSpecs(state)) {
    if (readProcessState(state, id) === 'paused') {
      context.print(`${id} is still paused. To resume it: \`${context.script} resume ${id}\`.`);
    }
  }
  if (listNodeSpecs(state).every(({ id }) => hasLiveProcess(state, id)))
    context.print('Already running.');
  return startMissing(context, state, listNodeSpecs(state));
}

/** Starts those of the given nodes that are not running. Unless `wait` is false, waits for them. */
export async function start(
  context: ClusterContext,
  ids: readonly string[],
  { wait = true }: { readonly wait?: boolean } = {},
): Promise<void> {
  const state = requireState(context);
  const specs = selectNodeSpecs(state, ids);
  for (const { id } of specs) {
    const process = readProcessState(state, id);
    if (process === 'running') context.print(`${id} is already running.`);
    if (process === 'paused') {
      throw new Problem(`${id} is paused. To resume it: \`${context.script} resume ${id}\`.`);
    }
  }
  await startMissing(context, state, specs, wait);
}

/** Kills nodes with SIGKILL, to simulate a crash. */
export async function kill(context: ClusterContext, ids: readonly string[]): Promise<void> {
  await terminateNodes(context, ids, 'killed');
}

/**
 * Stops nodes concurrently (default: all). Sends SIGTERM so that requests in flight can finish, and
 * SIGKILL after a grace period.
 */
export async function down(context: ClusterContext, ids: readonly string[] = []): Promise<void> {
  await terminateNodes(context, ids, 'stopped');
}

/** Stops nodes, all at the same time, and starts them again. */
export async function restart(context: ClusterContext, ids: readonly string[]): Promise<void> {
  await down(context, ids);
  await start(context, ids);
}

/** Sends SIGSTOP. The node keeps its connections but does not respond, as if its machine hung. */
export function pause(context: ClusterContext, ids: readonly string[]): void {
  signalNodes(context, ids, 'SIGSTOP', 'paused');
}

export function resume(context: ClusterContext, ids: readonly string[]): void {
  signalNodes(context, ids, 'SIGCONT', 'resumed');
}

/** Stops the nodes, and deletes their data and logs. Other files in the folder stay. */
export async function wipe(context: ClusterContext): Promise<void> {
  const state = requireState(context);
  await down(context);
  for (const { id } of listNodeSpecs(state)) removeNodeFiles(context, id);
  if (state.identities !== undefined) rmSync(state.identities, { recursive: true, force: true });
  // The state file is deleted last, so that an interrupted wipe can be run again.
  rmSync(`${context.stateFolder}/${STATE_FILE}`, { force: true });
  context.print(`Deleted all data of the cluster in ${context.displayFolder}.`);
}

export function removeNodeFiles({ stateFolder }: ClusterContext, id: string): void {
  const log = logFile(stateFolder, id);
  for (const path of [dataFolder(stateFolder, id), log, `${log}.1`])
    rmSync(path, { recursive: true, force: true });
}

/** Throws if the options of `up` contradict the existing cluster. */
function assertSameLayout(
  context: ClusterContext,
  state: ClusterState,
  requested: Partial<LocalLayout>,
): void {
  const advice = `Delete it first (\`${context.script} wipe\`), or use another folder (\`--state-dir\`).`;
  for (const [setting, flag] of CREATION_FLAGS) {
    if (requested[setting] && !state[setting])
      throw new Problem(
        `The cluster in ${context.displayFolder} was created without ${flag}. ${advice}`,
      );
  }
  if (requested.regions !== undefined && requested.regions !== state.regions)
    throw new Problem(
      `The cluster in ${context.displayFolder} was not created with --regions ${requested.regions}. ${advice}`,
    );
  const currentCount = listNodeSpecs(state).length;
  const { nodeCount = currentCount, basePort = state.basePort } = requested;
  if (nodeCount === currentCount && basePort === state.basePort) return;
  throw new Problem(
    `The cluster in ${context.displayFolder} has ${currentCount} node(s), starting at port ${state.basePort}. Use \`add\` and \`remove\` to change its nodes. To change its ports, re-create it. ${advice}`,
  );
}

/**
 * Starts those of the given nodes that have no process, and returns the updated state. With `wait`,
 * also waits until the cluster is ready.
 */
async function startMissing(
  context: ClusterContext,
  initialState: ClusterState,
  specs: readonly LocalNodeSpec[],
  wait = true,
): Promise<ClusterState> {
  let state = initialState;
  const missing = specs.filter(({ id }) => !hasLiveProcess(state, id));
  const blockedNode = await findTakenPort(missing);
  if (blockedNode !== undefined) {
    throw new Problem(
      `Port ${blockedNode.port} of ${blockedNode.host}, which ${blockedNode.id} needs, is in use by another process. ` +
        `Find it with \`ss -ltnp\` or \`lsof -i :${blockedNode.port}\` and stop it, or use other ports: ` +
        `\`${SCRIPT} up --base-port 7201 --state-dir .quorate/other\`.`,
    );
  }
  await issueIdentities(state);
  const started: StartedNode[] = [];
  for (const spec of missing) {
    const node = startNodeProcess(state, spec, context.stateFolder, context.kvctl);
    state = withNodeRecord(state, spec.id, { process: node.identity, ended: null });
    // Written after each start, so that no node is forgotten if this process is killed now.
    writeState(context.stateFolder, state);
    started.push(node);
  }
  const views = wait ? await waitUntilReady(state, context, started) : [];
  for (const { spec, identity } of started) {
    context.print(`${spec.id} is running at ${spec.endpoint} (process ${identity.pid}).`);
  }
  for (const view of views) {
    const reason = notServingReason(view);
    if (reason !== undefined) context.print(`${view.spec.id} is not serving yet. It is ${reason}.`);
  }
  return state;
}

/** Creates the TLS certificates of a secure cluster, unless they exist. */
async function issueIdentities(layout: LocalLayout): Promise<void> {
  if (layout.identities === undefined || existsSync(layout.identities)) return;
  const { CaFolder } = await import('../cli/commands/cert/ca-folder.js');
  const members = listNodeSpecs(layout).map(toMember);
  await CaFolder.init(layout.identities, CLUSTER_NAME, members, CERTIFICATE_LIFETIME_MS);
}

/** Kills or gracefully stops nodes, depending on `ended`, and records that in the state file. */
async function terminateNodes(
  context: ClusterContext,
  ids: readonly string[],
  ended: 'killed' | 'stopped',
): Promise<void> {
  let state = requireState(context);
  const terminations = selectNodeSpecs(state, ids).map(async ({ id }) => {
    const { process } = nodeRecordOf(state, id);
    if (process === null || !hasLiveProcess(state, id)) {
      context.print(`${id} is not running.`);
      return;
    }
    const outcome = await (ended === 'killed' ? killProcess(process) : stopProcess(process));
    state = withNodeRecord(state, id, { process: null, ended });
    writeState(context.stateFolder, state);
    const timeoutNote =
      outcome === 'killed' && ended === 'stopped' ? ', because it did not stop in time' : '';
    context.print(
      outcome === 'was gone' ? `${id} had already exited.` : `${id} ${outcome}${timeoutNote}.`,
    );
  });
  // Wait for all nodes before reporting a failure of one.
  for (const end of await Promise.allSettled(terminations))
    if (end.status === 'rejected') throw end.reason;
}

function signalNodes(
  context: ClusterContext,
  ids: readonly string[],
  signal: 'SIGSTOP' | 'SIGCONT',
  pastTenseVerb: string,
): void {
  const state = requireState(context);
  for (const { id } of selectNodeSpecs(state, ids)) {
    const { process } = nodeRecordOf(state, id);
    if (process === null || signalOwnProcess(process, signal) === 'gone') {
      throw new Problem(
        `${id} is not running. Start it: \`${context.script} start ${id}\`.`,
        EXIT.unavailable,
      );
    }
    context.print(`${id} ${pastTenseVerb}.`);
  }
}

/**
 * Restarts one node at a time, and stops a node only when all running nodes are ready. Nodes that
 * are down or paused go first, because stopping a second node could lose the majority.
 *
 * The pause between two nodes lets the restarted node receive the writes that it missed (hints). It
 * also lets each client's watch obtain a position in that node's change buffer. A watch
 * without a position on any running node would have to start over.
 */
export async function restartRolling(
  context: ClusterContext,
  ids: readonly string[],
  pauseMs: number,
): Promise<void> {
  const state = requireState(context);
  const chosen = idsOf(selectNodeSpecs(state, ids));
  const unavailable = idsOf(listNodeSpecs(state)).filter(
    (id) => readProcessState(state, id) !== 'running',
  );
  for (const id of unavailable.filter((one) => !chosen.includes(one))) {
    context.print(`${id} is not running, so requests may fail while another node restarts.`);
  }
  const chosenUnavailable = unavailable.filter((id) => chosen.includes(id));
  if (chosenUnavailable.length > 0) await restart(context, chosenUnavailable);
  for (const [index, id] of chosen.filter((one) => !unavailable.includes(one)).entries()) {
    const followsAnotherRestart = index + chosenUnavailable.length > 0;
    if (pauseMs > 0 && followsAnotherRestart) {
      context.print(`Waiting ${pauseMs / 1_000} s before stopping ${id} (--pause).`);
      await sleep(pauseMs);
    }
    await waitUntilReady(requireState(context), context, /* started */ []);
    await restart(context, [id]);
  }
}
