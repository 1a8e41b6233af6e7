// The `add`, `remove` and `replace` commands of the local cluster script. Each combines a
// membership change in the cluster with starting or deleting the node's local process.
//
// The `absent` field of a change lists the nodes that are declared dead, so that the change does
// not wait for them.

import { existsSync } from 'node:fs';
import { EXIT } from '../cli/output/failure.js';
import { ChangeClient } from '../cli/admin/change-client.js';
import { listCellWarnings } from '../cli/commands/cluster/cell-preview.js';
import { listCells } from '../src/core/cluster/cells.js';
import type { Member } from '../src/core/cluster/placement.js';
import type { MemberChange } from '../src/core/members/member-change.js';
import { idsOf } from '../src/core/members/member-list.js';
import type { ChangeProgress } from '../src/io/messages/member-rpcs.js';
import { membersFromWire } from '../src/wire/messages/codec.js';
import {
  identityFile,
  MAX_NODES,
  listNodeSpecs,
  selectNodeSpecs,
  toMember,
} from './state/layout.js';
import { down, start, removeNodeFiles } from './lifecycle.js';
import { findTakenPort } from './node-process.js';
import { hasLiveProcess, adminConnectionOptions, inspectNodes } from './node-view.js';
import { Problem } from './problem.js';
import { WaitProgressLine } from './progress.js';
import { writeState, type ClusterState } from './state/state.js';
import { requireState, type ClusterContext } from './state/context.js';
import { pollUntil } from '../cli/process/system.js';

const START_TIMEOUT_MS = 30_000;
const START_POLL_INTERVAL_MS = 100;
const REQUEST_TIMEOUT_MS = 2_000;
const TARGET_REPLICATION = 3;
/** Ten years, because nobody renews the certificates of a local cluster. */
const CERTIFICATE_LIFETIME_MS = 3_650 * 86_400_000;
/** Makes `waitUntilComplete` wait only for the change in progress, if there is one. */
const ANY_LIST_VERSION = 0;
/** Makes `fetchProgress` return the current report instead of following a change. */
const FETCH_ONCE = true;
const DRY_RUN = true;

/**
 * Starts nodes and adds them in one membership change. Afterward, it raises the replication factor
 * to three if the cluster was only too small for that. Such a cluster still has a factor equal to
 * `nodeCount`, the number of nodes that it was created with.
 */
export async function addNodes(context: ClusterContext, count: number): Promise<void> {
  const { replication } = await changeWithNewNodes(context, count, (nodes) => ({
    kind: 'add',
    nodes,
    absent: [],
  }));
  if (replication < TARGET_REPLICATION && replication === requireState(context).nodeCount)
    await executeMemberChange(context, {
      kind: 'replication',
      replication: TARGET_REPLICATION,
      absent: [],
    });
}

/** Adds nodes as cells. By default, it fills the cells that lack members, or else adds one cell. */
export async function addCells(context: ClusterContext, count: number | undefined): Promise<void> {
  const { members, replication } = await createChangeClient(context).fetchProgress(FETCH_ONCE);
  // A cluster in which every member stores every key counts as one cell.
  const cells = members.length > replication ? listCells(members) : [{ members }];
  const defaultZones = Array.from({ length: replication }, (_, index) => `z${index + 1}`);
  const allZones = [...new Set([...members.map(({ zone }) => zone), ...defaultZones])];
  const listMissingZones = (cell: readonly Member[]): string[] =>
    allZones
      .filter((zone) => cell.every((member) => member.zone !== zone))
      .slice(0, Math.max(replication - cell.length, 0));
  // The zone of each new node: first those that existing cells lack, then those of new cells.
  const zones = cells.flatMap((cell) => listMissingZones(cell.members));
  while (zones.length < (count ?? 1)) zones.push(...listMissingZones([]));
  await changeWithNewNodes(
    context,
    count ?? zones.length,
    (nodes) => ({ kind: 'add', nodes, cells: true, absent: [] }),
    // In a cluster with regions, the layout assigns the zones.
    requireState(context).regions === undefined ? zones : [],
  );
}

/**
 * Removes nodes and deletes their data. A node without a process is declared dead, so that the
 * change does not wait for it.
 */
export async function removeNodes(context: ClusterContext, ids: readonly string[]): Promise<void> {
  for (const { id } of selectNodeSpecs(requireState(context), ids)) {
    const { members } = await createChangeClient(context).fetchProgress(FETCH_ONCE);
    // A node that is no longer a member needs no change, but its removal may still be in progress.
    if (idsOf(members).includes(id))
      await executeMemberChange(context, { kind: 'remove', id, absent: absentIfDown(context, id) });
    else await createChangeClient(context).waitUntilComplete(ANY_LIST_VERSION);
    await deleteNode(context, id);
  }
}

/** Like {@link removeNodes}, but removes the whole cell of each node in one change. */
export async function removeCells(context: ClusterContext, ids: readonly string[]): Promise<void> {
  const named = idsOf(selectNodeSpecs(requireState(context), ids));
  const { members } = await createChangeClient(context).fetchProgress(FETCH_ONCE);
  const cells = listCells(members).map((cell) => idsOf(cell.members));
  const outside = named.find((id) => !cells.flat().includes(id));
  if (outside !== undefined)
    throw new Problem(
      `${outside} is not in a cell. Nothing was changed. Leave out --cell.`,
      EXIT.usage,
    );
  const leaving = cells.filter((cell) => cell.some((id) => named.includes(id)));
  if (leaving.flat().length === members.length)
    throw new Problem('At least one cell must remain. Nothing was changed.', EXIT.usage);
  for (const cell of leaving) {
    const absent = cell.flatMap((id) => absentIfDown(context, id));
    await executeMemberChange(context, {
      kind: 'remove',
      id: cell[0] as string,
      cell: true,
      absent,
    });
    for (const id of cell) await deleteNode(context, id);
  }
}

export async function replaceNodes(context: ClusterContext, ids: readonly string[]): Promise<void> {
  for (const { id } of selectNodeSpecs(requireState(context), ids)) {
    await changeWithNewNodes(context, /* count */ 1, ([by]) => ({
      kind: 'replace',
      id,
      by: by as Member,
      absent: absentIfDown(context, id),
    }));
    await deleteNode(context, id);
  }
}

/** Creates a client that starts and follows membership changes through any member that responds. */
export function createChangeClient(context: ClusterContext): ChangeClient {
  return new ChangeClient({
    ...adminConnectionOptions(requireState(context)),
    timeoutMs: REQUEST_TIMEOUT_MS,
  });
}

/** Starts nodes that are not members yet, and resolves once they respond. */
export async function startSpares(
  context: ClusterContext,
  count: number,
  zones: readonly string[] = [],
): Promise<Member[]> {
  const state = requireState(context);
  const usedNumbers = nodeNumbersOf(state);
  const freeNumbers = Array.from({ length: MAX_NODES }, (_, index) => index + 1).filter(
    (n) => !usedNumbers.includes(n),
  );
  if (freeNumbers.length < count)
    throw new Problem(`A local cluster has at most ${MAX_NODES} nodes.`, EXIT.usage);
  const numbers = freeNumbers.slice(0, count);
  const specs = listNodeSpecs({ ...state, numbers });
  const blockedNode = await findTakenPort(specs);
  if (blockedNode !== undefined)
    throw new Problem(
      `Port ${blockedNode.port}, which ${blockedNode.id} needs, is in use by another process.`,
    );
  const nodes = specs.map((spec, index) => toMember({ ...spec, zone: zones[index] ?? spec.zone }));
  // In a cluster with TLS, each new node needs a certificate.
  for (const node of nodes) {
    if (state.identities === undefined || existsSync(identityFile(state, node.id) ?? '')) continue;
    const { CaFolder } = await import('../cli/commands/cert/ca-folder.js');
    await CaFolder.open(state.identities).add(node.id, 'node', CERTIFICATE_LIFETIME_MS, node);
  }
  writeState(context.stateFolder, {
    ...state,
    numbers: [...usedNumbers, ...numbers].sort((a, b) => a - b),
  });
  await start(context, idsOf(nodes), { wait: false });
  const allRespond = async () =>
    (await inspectNodes(requireState(context), specs)).every(({ report }) => report !== undefined);
  if (await pollUntil(START_TIMEOUT_MS, START_POLL_INTERVAL_MS, allRespond)) return nodes;
  throw new Problem(
    `A new node is not responding. See \`${context.script} logs\`.`,
    EXIT.unavailable,
  );
}

/** Starts new nodes, and runs the membership change that `buildChange` returns for them. */
async function changeWithNewNodes(
  context: ClusterContext,
  count: number,
  buildChange: (nodes: Member[]) => MemberChange,
  zones?: readonly string[],
): Promise<ChangeProgress> {
  // No node is started until the cluster responds and has no other change in progress.
  await createChangeClient(context).waitUntilComplete(
    (await createChangeClient(context).fetchProgress(FETCH_ONCE)).listVersion,
  );
  const nodes = await startSpares(context, count, zones);
  try {
    // If the cluster rejects the change in a dry run, the new nodes are deleted again.
    await createChangeClient(context).begin(buildChange(nodes), DRY_RUN);
  } catch (error) {
    for (const { id } of nodes) await deleteNode(context, id);
    throw error;
  }
  return executeMemberChange(context, buildChange(nodes));
}

/** Runs a membership change to completion, and saves the members' zones in the state file. */
async function executeMemberChange(
  context: ClusterContext,
  change: MemberChange,
): Promise<ChangeProgress> {
  const progress = new WaitProgressLine();
  const changing = createChangeClient(context).execute(change, {
    beforeBegin: () => printCellWarnings(context, change),
    onBegun: (begun) => context.print(`Membership change started: ${begun.change}.`),
    onProgress({ waits }) {
      // `waits` lists the nodes that the change waits for. Only those that do not respond are
      // shown.
      const notResponding = waits.filter((wait) => wait.silent).map(({ node }) => node);
      if (notResponding.length > 0) progress.show(`waiting for ${notResponding.join(', ')}`);
    },
  });
  const result = await changing.finally(() => progress[Symbol.dispose]());
  const zones = Object.fromEntries(result.members.map(({ id, zone }) => [id, zone]));
  writeState(context.stateFolder, { ...requireState(context), zones });
  context.print('Membership change complete.');
  return result;
}

async function printCellWarnings(context: ClusterContext, change: MemberChange): Promise<void> {
  const client = createChangeClient(context);
  const { members, replication } = await client.fetchProgress(FETCH_ONCE);
  if (listCells(members).length === 0) return;
  const before = { members: membersFromWire(members), replication };
  const { planned = before } = await client.begin(change, DRY_RUN);
  for (const warning of listCellWarnings(before, planned, change))
    context.print(`Warning: ${warning}`);
}

async function deleteNode(context: ClusterContext, id: string): Promise<void> {
  await down(context, [id]);
  removeNodeFiles(context, id);
  const state = requireState(context);
  writeState(context.stateFolder, {
    ...state,
    numbers: nodeNumbersOf(state).filter((n) => `n${n}` !== id),
  });
}

/** Returns the `absent` list (the nodes declared dead) for a change that removes this node. */
function absentIfDown(context: ClusterContext, id: string): string[] {
  return hasLiveProcess(requireState(context), id) ? [] : [id];
}

/** Returns the numbers in the node ids: 1 for n1, and so on. */
function nodeNumbersOf(state: ClusterState): number[] {
  return listNodeSpecs(state).map(({ id }) => Number(id.slice(1)));
}
