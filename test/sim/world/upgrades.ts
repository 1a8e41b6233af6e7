// Simulates rolling upgrades. An earlier release is today's code with a shorter list of known
// features (`SimNode.knows`).

import { listMissing, type FinalizedFeatures } from '../../../src/core/cluster/features.js';
import { createPlacement } from '../../../src/core/cluster/placement.js';
import { KvError } from '../../../src/core/errors.js';
import { STAGED_COMMITS_FEATURE } from '../../../src/core/transactions/stages/stage-body.js';
import { KNOWN_FEATURES } from '../../../src/io/messages/link.js';
import { ALL_STAGES } from '../../../src/replica/store/layout.js';
import { NEEDS_KEY, unseal } from '../../../src/replica/store/meta.js';
import type { KnownDefect } from '../defects/defects.js';
import type { SimNode } from './node.js';
import { createStream } from './seed.js';
import type { World } from './world.js';
import { wrapPeer } from '../defects/wrap.js';

/** Stands for any release that lacks a format feature. Its transactions all use intents. */
export const WITHOUT_STAGES = listMissing([STAGED_COMMITS_FEATURE], KNOWN_FEATURES);
const STEP_MS = 900;
const FINALIZE_TIMEOUT_MS = 2_000;
const DEAD_TRIES = 10;
const DEAD_PAUSE_MS = 20;

/** Makes the cluster begin with the earlier release. */
export function installEarlierRelease({ nodes }: World): void {
  for (const node of nodes) node.knows = WITHOUT_STAGES;
}

/**
 * A careless operator, at work until the faults end. They upgrade nodes, take them back, and
 * finalize, in any order and without waiting for anything. In odd seeds they also declare nodes
 * dead that only restart, and come back with the earlier release. Law `safe-finalize` is checked at
 * each step.
 */
export async function operateUpgrade(world: World): Promise<void> {
  const { kernel, nodes, shape } = world;
  const stream = createStream(shape.seed, 'upgrades');
  const endMs = kernel.nowMs + shape.faultsMs;
  let wasAsked = false;
  const declared = new Set<string>();
  while (kernel.nowMs < endMs) {
    const old = nodes.filter(({ knows }) => knows === WITHOUT_STAGES);
    const mayDeclare = shape.seed % 2 === 1 && old.length > 0 && old.length < nodes.length;
    // More than one are usually too many, and are refused.
    if (mayDeclare && stream.chance(old.length === 1 ? 0.9 : 0.1)) {
      wasAsked = true;
      for (const { id } of old) declared.add(id);
      for (const node of old) restart(node);
      const asked = stream.pick(nodes.filter((node) => !old.includes(node)));
      // Finalizing without these nodes succeeds only while they are down.
      for (let tries = 0; tries < DEAD_TRIES; tries++) {
        await kernel.sleep(stream.exponential(DEAD_PAUSE_MS));
        finalize(asked, old);
      }
    } else if (old.length > 0 && stream.chance(0.7)) install(stream.pick(old), KNOWN_FEATURES);
    else {
      wasAsked = true;
      finalize(stream.pick(nodes));
      // A node goes back while the messages of finalizing are in flight.
      await kernel.sleep(stream.exponential(4 * shape.tempo.delayMs));
      if (stream.chance(0.3)) install(stream.pick(nodes), WITHOUT_STAGES);
    }
    await kernel.sleep(Math.max(0, Math.min(stream.exponential(STEP_MS), endMs - kernel.nowMs)));
    const problem = brokenLaw(world, wasAsked, declared);
    if (problem !== undefined)
      world.broken.push({ law: 'safe-finalize', key: '', problem, entries: [] });
  }
  for (const node of nodes) install(node, KNOWN_FEATURES);
}

function install(node: SimNode, knows: readonly string[]): void {
  if (node.knows === knows) return;
  node.knows = knows;
  restart(node);
}

function restart(node: SimNode): void {
  if (node.process === undefined) return;
  if (node.node === undefined) node.crash(false);
  else node.stop(100);
  node.start();
}

function finalize({ node, clock }: SimNode, dead: readonly SimNode[] = []): void {
  const ids = dead.map(({ id }) => id);
  node?.finalizer
    .finalize(ids, clock.monotonicMs() + FINALIZE_TIMEOUT_MS)
    .catch((error: unknown) => {
      if (!(error instanceof KvError)) throw error;
    });
}

const findNew = (features: readonly string[]) => listMissing(WITHOUT_STAGES, features);

function brokenLaw(
  world: World,
  wasAsked: boolean,
  declared: ReadonlySet<string>,
): string | undefined {
  const { nodes, forgot } = world;
  const final = findNew(nodes.flatMap(({ node }) => node?.replica.features.report.final ?? []));
  const open: string[] = [];
  for (const { id, disk, node } of nodes) {
    const entry = disk.holds(NEEDS_KEY);
    const needs = entry
      ? (JSON.parse(String(unseal(NEEDS_KEY, entry))) as FinalizedFeatures).needs
      : [];
    if (!needs.includes(STAGED_COMMITS_FEATURE) && disk.entries(ALL_STAGES).length > 0)
      return `${id} has a stage in a folder that the earlier release could open`;
    if (!wasAsked && findNew(needs).length > 0) return `${id} was finalized without an operator`;
    // A disk that was lost gets the entry back only when its node meets the others.
    if (!forgot && listMissing(needs, final).length > 0) open.push(id);
    if (node !== undefined && listMissing(node.replica.features.knows, needs).length > 0) {
      return `${id} runs the earlier release on a finalized folder`;
    }
  }
  const isHarmless = open.every((id) => declared.has(id)) && !isQuorum(open, nodes);
  if (isHarmless) return undefined;
  return `a feature is final, and the earlier release could open the folder of ${open.join(', ')}`;
}

/** Whether these are a majority of the replicas of some partition. */
function isQuorum(ids: readonly string[], nodes: readonly SimNode[]): boolean {
  const { identity } = (nodes[0] as SimNode).parts;
  const { members, preference } = createPlacement(identity.members, identity.replication);
  const isOne = members.map(({ id }) => ids.includes(id));
  return preference.some((all) => 2 * all.filter((at) => isOne[at]).length > all.length);
}

export const UPGRADE_DEFECTS: readonly KnownDefect[] = [
  {
    name: 'finalizing does not wait until every member has written its features',
    shownBy: 7,
    laws: ['safe-finalize'],
    faults: ['disk-full'],
    nodes: 3,
    shape: { upgrades: true, clients: 1, faultsMs: 12_000, faultGapMs: 100, faultsAtOnce: 1 },
    peer: (peer) =>
      wrapPeer(peer, {
        async callRpc(kind, request, deadlineMs) {
          const answer = await peer.callRpc(kind, request, deadlineMs);
          // The earlier release must still finalize its own features, or no run would begin.
          const { needs = [] } = request as Partial<FinalizedFeatures>;
          if (kind !== 'finalize' || !needs.includes(STAGED_COMMITS_FEATURE)) return answer;
          const features = { knows: KNOWN_FEATURES, needs: [], final: [] };
          return { kind: 'reply', features, isNew: false } as typeof answer;
        },
      }),
  },
];
