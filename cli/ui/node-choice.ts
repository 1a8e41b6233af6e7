// Chooses the node to which the web console sends a request. The page passes an id and never an
// address, so it cannot make the console connect to a host outside the cluster.

import { setTimeout as sleep } from 'node:timers/promises';
import { usageError } from '../output/failure.js';
import {
  listResponding,
  type ClusterStatus,
  type ObservedMember,
} from '../admin/cluster-status.js';
import { withNode } from '../admin/node-reports.js';
import { listRoutes } from '../admin/tolerance/availability.js';
import type { Settings } from '../options/settings.js';

/** How many nodes are tried for a request that any node could coordinate. */
const MAX_CANDIDATES = 3;
/** Once a node has answered, how long the others get beyond their usual round trip. */
const ANSWER_WAIT_MS = 200;

export function requireNode({ nodes }: ClusterStatus, id: string): ObservedMember {
  const node = nodes.find((each) => each.id === id);
  if (node === undefined) throw usageError(`there is no node "${id}"`, 'Choose another one.');
  return node;
}

/** Returns the member with this id. If `id` is empty, returns the best candidate that answers. */
export async function chooseNode(
  settings: Settings,
  status: ClusterStatus,
  id: string,
  candidates = status.nodes,
): Promise<ObservedMember> {
  if (id !== '') return requireNode(status, id);
  const best = rankNodes(status, candidates).slice(0, MAX_CANDIDATES);
  return (await listAnswering(settings, best))[0] as ObservedMember;
}

/**
 * Returns the responding candidates, starting with those that can write to the most replicas. If
 * none has responded, returns all, so that their errors can explain why.
 */
export function rankNodes(
  status: ClusterStatus,
  candidates: readonly ObservedMember[],
): readonly ObservedMember[] {
  const serving = listRoutes(status, 'unary-writes').map(({ coordinator }) => coordinator);
  const ranked = [...new Set([...serving, ...listResponding(status)])].filter((node) =>
    candidates.includes(node),
  );
  return ranked.length > 0 ? ranked : candidates;
}

/**
 * Returns the nodes that answer a call now, in the given order. A node may have hung since the last
 * poll, and would hold a request until its timeout. Throws if none answers.
 */
export async function listAnswering(
  settings: Settings,
  nodes: readonly ObservedMember[],
): Promise<ObservedMember[]> {
  const calls = nodes.map(async (node) => {
    await withNode(node.endpoint, settings, (client) => client.describe());
    return node;
  });
  await Promise.any(calls).catch(({ errors }: AggregateError) => {
    throw errors[0];
  });
  const answers = calls.map((call, index) => {
    const waitMs = ANSWER_WAIT_MS + (nodes[index]?.roundTripMs ?? 0);
    return Promise.race([call.catch(() => undefined), sleep(waitMs, undefined, { ref: false })]);
  });
  return (await Promise.all(answers)).filter((node) => node !== undefined);
}
