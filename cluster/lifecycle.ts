// The commands of the local cluster script that start, stop, pause and delete node processes. Each
// process is recorded in the cluster's state file, so that later runs of the script can find it.

import { existsSync, rmSync } from 'node:fs';
import {
  CLUSTER_NAME,
  dataFolder,
  DEFAULT_LAYOUT,
  logFile,
  NODES_PER_REGION,
  placesOf,
  selectPlaces,
  memberAt,
  type LocalLayout,
  type NodePlace,
} from './state/layout.js';
import {
  findTakenPort,
  killProcess,
  startNodeProcess,
  stopProcess,
  type StartedNode,
} from './node-process.js';
import { notServing, processOf, isThere } from './node-view.js';
import { signalOwn } from './state/own-process.js';
import { Problem } from './problem.js';
import { waitUntilReady } from './readiness.js';
import {
  newState,
  readState,
  recordOf,
  STATE_FILE,
  withRecord,
  writeState,
  type ClusterState,
} from './state/state.js';
import { existingState, SCRIPT, type Workplace } from './state/workplace.js';
import { setTimeout as sleep } from 'node:timers/promises';
import { idsOf } from '../src/core/members/member-list.js';

/**
 * Starts all nodes that are not running, and waits until the cluster is ready. Settings that
 * `requested` omits are taken from the existing cluster, or else from the defaults.
 */
export async function up(at: Workplace, wanted: Partial<LocalLayout>): Promise<ClusterState> {
  const nodeCount = NODES_PER_REGION * (wanted.regions ?? 1);
  const state = readState(at.stateFolder) ?? newState({ ...DEFAULT_LAYOUT, nodeCount, ...wanted });
  refuseOtherLayout(at, state, wanted);
  for (const { id } of placesOf(state)) {
    if (processOf(state, id) === 'paused') {
      at.say(`${id} is paused, and stays paused. To continue it: \`${at.script} resume ${id}\`.`);
    }
  }
  if (placesOf(state).every(({ id }) => isThere(state, id))) at.say('Already running.');
  return startMissing(at, state, placesOf(state));
}

/** Starts those of the given nodes that are not running. Unless `wait` is false, waits for them. */
export async function start(
  at: Workplace,
  ids: readonly string[],
  { wait = true }: { readonly wait?: boolean } = {},
): Promise<void> {
  const state = existingState(at);
  const places = selectPlaces(state, ids);
  for (const { id } of places) {
    const process = processOf(state, id);
    if (process === 'running') at.say(`${id} is already running.`);
    if (process === 'paused') {
      throw new Problem(`${id} is paused. To continue it: \`${at.script} resume ${id}\`.`);
    }
  }
  await startMissing(at, state, places, wait);
}

/** Kills nodes with SIGKILL, to simulate a crash. */
export async function kill(at: Workplace, ids: readonly string[]): Promise<void> {
  await endEach(at, ids, 'killed');
}

/**
 * Stops nodes concurrently (default: all). Sends SIGTERM so that requests in flight can finish, and
 * SIGKILL after a grace period.
 */
export async function down(at: Workplace, ids: readonly string[] = []): Promise<void> {
  await endEach(at, ids, 'stopped');
}

/** Stops nodes, all at the same time, and starts them again. */
export async function restart(at: Workplace, ids: readonly string[]): Promise<void> {
  await down(at, ids);
  await start(at, ids);
}

/** Sends SIGSTOP. The node keeps its connections but does not respond, as if its machine hung. */
export function pause(at: Workplace, ids: readonly string[]): void {
  signalEach(at, ids, 'SIGSTOP', 'paused');
}

export function resume(at: Workplace, ids: readonly string[]): void {
  signalEach(at, ids, 'SIGCONT', 'resumed');
}

/** Stops the nodes, and deletes their data and logs. Other files in the folder stay. */
export async function wipe(at: Workplace): Promise<void> {
  const state = existingState(at);
  await down(at);
  for (const { id } of placesOf(state)) removeFiles(at, id);
  if (state.identities !== undefined) rmSync(state.identities, { recursive: true, force: true });
  // The state file is deleted last, so that an interrupted wipe can be run again.
  rmSync(`${at.stateFolder}/${STATE_FILE}`, { force: true });
  at.say(`Deleted all data of the cluster in ${at.shownFolder}.`);
}

export function removeFiles({ stateFolder }: Workplace, id: string): void {
  const log = logFile(stateFolder, id);
  for (const path of [dataFolder(stateFolder, id), log, `${log}.1`])
    rmSync(path, { recursive: true, force: true });
}

/** Throws if the options of `up` contradict the existing cluster. */
function refuseOtherLayout(at: Workplace, state: ClusterState, wanted: Partial<LocalLayout>): void {
  const advice = `Delete it first (\`${at.script} wipe\`), or use another folder (\`--state-dir\`).`;
  if (wanted.identities !== undefined && state.identities === undefined)
    throw new Problem(`The cluster in ${at.shownFolder} was made without --secure. ${advice}`);
  if (wanted.regions !== undefined && wanted.regions !== state.regions)
    throw new Problem(
      `The cluster in ${at.shownFolder} was not made with --regions ${wanted.regions}. ${advice}`,
    );
  const present = placesOf(state).length;
  const { nodeCount = present, basePort = state.basePort } = wanted;
  if (nodeCount === present && basePort === state.basePort) return;
  throw new Problem(
    `The cluster in ${at.shownFolder} has ${present} node(s) from port ${state.basePort}. \`add\` and \`remove\` change its nodes; for other ports it must be re-created. ${advice}`,
  );
}

async function startMissing(
  at: Workplace,
  before: ClusterState,
  places: readonly NodePlace[],
  wait = true,
): Promise<ClusterState> {
  let state = before;
  const missing = places.filter(({ id }) => !isThere(state, id));
  const taken = await findTakenPort(missing);
  if (taken !== undefined) {
    throw new Problem(
      `Port ${taken.port} of ${taken.host}, which ${taken.id} needs, is in use by another process. ` +
        `Find it with \`ss -ltnp\` or \`lsof -i :${taken.port}\` and end it, or use other ports: ` +
        `\`${SCRIPT} up --base-port 7201 --state-dir .quorate/other\`.`,
    );
  }
  await issueIdentities(state);
  const started: StartedNode[] = [];
  for (const place of missing) {
    const node = startNodeProcess(state, place, at.stateFolder, at.kvctl);
    state = withRecord(state, place.id, { process: node.identity, ended: null });
    // Written after each start, so that no node is forgotten if this process is killed now.
    writeState(at.stateFolder, state);
    started.push(node);
  }
  const views = wait ? await waitUntilReady(state, at, started) : [];
  for (const { place, identity } of started) {
    at.say(`${place.id} runs at ${place.endpoint} (process ${identity.pid}).`);
  }
  for (const view of views) {
    const reason = notServing(view);
    if (reason !== undefined) at.say(`${view.place.id} does not serve yet. It is ${reason}.`);
  }
  return state;
}

/**
 * Creates the TLS certificates of a secure cluster, unless they exist. They are valid for ten
 * years, because nobody renews the certificates of a local cluster.
 */
async function issueIdentities(layout: LocalLayout): Promise<void> {
  if (layout.identities === undefined || existsSync(layout.identities)) return;
  const { CaFolder } = await import('../cli/commands/cert/ca-folder.js');
  const members = placesOf(layout).map(memberAt);
  await CaFolder.init(layout.identities, CLUSTER_NAME, members, 3_650 * 86_400_000);
}

async function endEach(
  at: Workplace,
  ids: readonly string[],
  ended: 'killed' | 'stopped',
): Promise<void> {
  let state = existingState(at);
  const endings = selectPlaces(state, ids).map(async ({ id }) => {
    const { process } = recordOf(state, id);
    if (process === null || !isThere(state, id)) {
      at.say(`${id} is not running.`);
      return;
    }
    const how = await (ended === 'killed' ? killProcess(process) : stopProcess(process));
    state = withRecord(state, id, { process: null, ended });
    writeState(at.stateFolder, state);
    const late = how === 'killed' && ended === 'stopped' ? ', because it did not stop in time' : '';
    at.say(how === 'was gone' ? `${id} had already ended.` : `${id} ${how}${late}.`);
  });
  // Wait for all nodes before reporting a failure of one.
  for (const end of await Promise.allSettled(endings))
    if (end.status === 'rejected') throw end.reason;
}

function signalEach(
  at: Workplace,
  ids: readonly string[],
  signal: 'SIGSTOP' | 'SIGCONT',
  done: string,
): void {
  const state = existingState(at);
  for (const { id } of selectPlaces(state, ids)) {
    const { process } = recordOf(state, id);
    if (process === null || signalOwn(process, signal) === 'gone') {
      throw new Problem(`${id} is not running. Start it: \`${at.script} start ${id}\`.`, 5);
    }
    at.say(`${id} ${done}.`);
  }
}

/**
 * Restarts one node at a time, and stops a node only when all running nodes are ready. Nodes that
 * are down or paused go first, because stopping a second node could lose the majority.
 *
 * During the pause between two nodes, hints are delivered, and watches obtain a position on the
 * restarted node. A watch without a position on any running node would have to start over.
 */
export async function restartRolling(
  at: Workplace,
  ids: readonly string[],
  pauseMs: number,
): Promise<void> {
  const state = existingState(at);
  const chosen = idsOf(selectPlaces(state, ids));
  const away = idsOf(placesOf(state)).filter((id) => processOf(state, id) !== 'running');
  for (const id of away.filter((one) => !chosen.includes(one))) {
    at.say(`${id} does not run, so requests may fail while another node restarts.`);
  }
  const first = away.filter((id) => chosen.includes(id));
  if (first.length > 0) await restart(at, first);
  for (const [turn, id] of chosen.filter((one) => !away.includes(one)).entries()) {
    if (pauseMs > 0 && turn + first.length > 0) {
      at.say(`Waiting ${pauseMs / 1_000} s before ${id} is stopped (--pause).`);
      await sleep(pauseMs);
    }
    await waitUntilReady(existingState(at), at, []);
    await restart(at, [id]);
  }
}
