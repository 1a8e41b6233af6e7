// The `add`, `remove` and `replace` commands of the local cluster script. Each combines a
// membership change in the cluster with starting or deleting the node's local process.

import { existsSync } from 'node:fs';
import { ChangeClient } from '../cli/admin/follow-change.js';
import type { Member } from '../src/core/cluster/placement.js';
import type { MemberChange } from '../src/core/members/member-change.js';
import { idsOf } from '../src/core/members/member-list.js';
import type { ChangeProgress } from '../src/io/messages/member-rpcs.js';
import { identityFile, MAX_NODES, placesOf, selectPlaces, memberAt } from './state/layout.js';
import { down, start, removeFiles } from './lifecycle.js';
import { findTakenPort } from './node-process.js';
import { isThere, reachOf, viewNodes } from './node-view.js';
import { Problem } from './problem.js';
import { WaitingLine } from './progress.js';
import { writeState, type ClusterState } from './state/state.js';
import { existingState, type Workplace } from './state/workplace.js';
import { holdsWithin } from '../cli/process/system.js';

const START_MS = 30_000;
const REPLICAS = 3;

/**
 * Starts nodes and adds them in one membership change. If the cluster was created with fewer than
 * three nodes, its replication factor is then raised to three.
 */
export async function addNodes(at: Workplace, count: number): Promise<void> {
  const { replication } = await withNewNodes(at, count, (nodes) => ({
    kind: 'add',
    nodes,
    absent: [],
  }));
  if (replication < REPLICAS && replication === existingState(at).nodeCount)
    await carryOut(at, { kind: 'replication', replication: REPLICAS, absent: [] });
}

/**
 * Removes nodes and deletes their data. A node without a process is declared dead, so that the
 * change does not wait for it.
 */
export async function removeNodes(at: Workplace, ids: readonly string[]): Promise<void> {
  for (const { id } of selectPlaces(existingState(at), ids)) {
    // With `true`, this returns the current report instead of following a change.
    const { members } = await changeClientOf(at).progress(true);
    if (idsOf(members).includes(id))
      await carryOut(at, { kind: 'remove', id, absent: deadOf(at, id) });
    else await changeClientOf(at).untilOver(0);
    await deleteNode(at, id);
  }
}

export async function replaceNodes(at: Workplace, ids: readonly string[]): Promise<void> {
  for (const { id } of selectPlaces(existingState(at), ids)) {
    await withNewNodes(at, 1, ([by]) => ({
      kind: 'replace',
      id,
      by: by as Member,
      absent: deadOf(at, id),
    }));
    await deleteNode(at, id);
  }
}

export function changeClientOf(at: Workplace): ChangeClient {
  return new ChangeClient({ ...reachOf(existingState(at)), timeoutMs: 2_000 });
}

/** Starts nodes that are not members yet, and resolves once they respond. */
export async function startSpares(at: Workplace, count: number): Promise<Member[]> {
  const state = existingState(at);
  const used = numbersOf(state);
  const free = Array.from({ length: MAX_NODES }, (_, index) => index + 1).filter(
    (n) => !used.includes(n),
  );
  if (free.length < count) throw new Problem(`A local cluster has at most ${MAX_NODES} nodes.`, 2);
  const numbers = free.slice(0, count);
  const places = placesOf({ ...state, numbers });
  const taken = await findTakenPort(places);
  if (taken !== undefined)
    throw new Problem(`Port ${taken.port}, which ${taken.id} needs, is in use by another process.`);
  const nodes = places.map(memberAt);
  for (const node of nodes) {
    if (state.identities === undefined || existsSync(identityFile(state, node.id) ?? '')) continue;
    const { CaFolder } = await import('../cli/commands/cert/ca-folder.js');
    await CaFolder.open(state.identities).add(node.id, 'node', 3_650 * 86_400_000, node);
  }
  writeState(at.stateFolder, { ...state, numbers: [...used, ...numbers].sort((a, b) => a - b) });
  await start(at, idsOf(nodes), { wait: false });
  const allAnswer = async () =>
    (await viewNodes(existingState(at), places)).every(({ report }) => report !== undefined);
  if (await holdsWithin(START_MS, 100, allAnswer)) return nodes;
  throw new Problem(`A new node does not answer. See \`${at.script} logs\`.`, 5);
}

/** Starts new nodes, and runs the membership change that `buildChange` returns for them. */
async function withNewNodes(
  at: Workplace,
  count: number,
  changeFor: (nodes: Member[]) => MemberChange,
): Promise<ChangeProgress> {
  // No node is started until the cluster responds and has no other change in progress.
  await changeClientOf(at).untilOver((await changeClientOf(at).progress(true)).listVersion);
  const nodes = await startSpares(at, count);
  try {
    // A dry run. If the cluster rejects the change, the new nodes are deleted again.
    await changeClientOf(at).begin(changeFor(nodes), true);
  } catch (error) {
    for (const { id } of nodes) await deleteNode(at, id);
    throw error;
  }
  return carryOut(at, changeFor(nodes));
}

/** Runs a membership change to completion, and saves the members' zones in the state file. */
async function carryOut(at: Workplace, change: MemberChange): Promise<ChangeProgress> {
  const progress = new WaitingLine();
  const changing = changeClientOf(at).carryOut(change, {
    onBegun: (begun) => at.say(`Changing: ${begun.change}.`),
    onProgress({ waits }) {
      const silent = waits.filter((wait) => wait.silent).map(({ node }) => node);
      if (silent.length > 0) progress.show(`waiting for ${silent.join(', ')}`);
    },
  });
  const over = await changing.finally(() => progress[Symbol.dispose]());
  const zones = Object.fromEntries(over.members.map(({ id, zone }) => [id, zone]));
  writeState(at.stateFolder, { ...existingState(at), zones });
  at.say('The change is over.');
  return over;
}

async function deleteNode(at: Workplace, id: string): Promise<void> {
  await down(at, [id]);
  removeFiles(at, id);
  const state = existingState(at);
  writeState(at.stateFolder, { ...state, numbers: numbersOf(state).filter((n) => `n${n}` !== id) });
}

/** Returns the `absent` list (the nodes declared dead) for a change that removes this node. */
function deadOf(at: Workplace, id: string): string[] {
  return isThere(existingState(at), id) ? [] : [id];
}

/** Returns the numbers in the node ids: 1 for n1, and so on. */
function numbersOf(state: ClusterState): number[] {
  return placesOf(state).map(({ id }) => Number(id.slice(1)));
}
