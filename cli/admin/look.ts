import { KvError } from '../../src/core/errors.js';
import type { Welcome } from '../../src/io/messages/link.js';
import { deltaOf } from '../../src/observe/histogram.js';
import type { UnaryClient } from '../../src/wire/client/unary-client.js';
import type {
  Durations,
  LoadStatus,
  NodeStatusReport,
  SlowResponse,
} from '../../src/wire/messages/reports.js';
import { reportNodes, withNode, type NodeReport } from './node-reports.js';
import { note } from '../output/output.js';
import type { Settings } from '../options/settings.js';
import { asKvError } from '../output/failure.js';
import { hash32 } from '../../src/core/records/hash.js';
import { createPlacement, partitionOf, type Placement } from '../../src/core/cluster/placement.js';
import { idsOf, replicasBy } from '../../src/core/members/member-list.js';

/** A member's status now, and a moment earlier. */
export interface SeenMember extends NodeReport {
  readonly slow?: SlowResponse | undefined;
  /** What the node tells clients, with its limits. */
  readonly welcome?: Welcome | undefined;
}

export type Running = SeenMember & { readonly report: NodeStatusReport };

export interface Look {
  readonly cluster: Welcome;
  readonly nodes: readonly SeenMember[];
}

export function running({ nodes }: Look): Running[] {
  return nodes.filter((node): node is Running => node.report !== undefined);
}

/** The `HOST:PORT` of an endpoint, which may also name a member to forward to. */
export function addressIn(endpoint: string): string {
  return endpoint.replace(/\/.*/, '');
}

/** Asks all members, also if the node at --endpoints has gone since the earlier look. */
export async function lookAgain(settings: Settings, earlier: Look): Promise<Look> {
  const known = running(earlier).map(({ endpoint }) => addressIn(endpoint));
  const { cluster, nodes } = await reportNodes({
    ...settings,
    endpoints: [...new Set([...known, ...settings.endpoints])],
  });
  const beforeOf = ({ report }: NodeReport) =>
    running(earlier).find((node) => node.report.writer === report?.writer)?.report;
  return { cluster, nodes: nodes.map((node) => ({ ...node, before: beforeOf(node) })) };
}

/** How fast a counter grew between the two looks. Undefined if that is not known. */
export function perSecond(
  { before, report }: SeenMember,
  count: (load: LoadStatus) => number,
): number | undefined {
  if (!before?.load || !report?.load) return undefined;
  const seconds = Math.max(report.uptimeMs - before.uptimeMs, 1) / 1_000;
  return (count(report.load) - count(before.load)) / seconds;
}

/** What some histograms gained between the two looks. */
export function lately(
  { before, report }: SeenMember,
  pick: (load: LoadStatus) => Durations[],
): Durations {
  return before?.load && report?.load
    ? deltaOf(pick(before.load), pick(report.load))
    : deltaOf([], []);
}

/** Asks all members at once; results are by node id. Those that gave no status are not asked again. */
export async function askEach<T>(
  settings: Settings,
  { nodes }: Look,
  ask: (client: UnaryClient, id: string) => Promise<T>,
) {
  const found = { answers: new Map<string, T>(), failures: new Map<string, KvError>() };
  const askOne = async ({ id, endpoint, report, reason }: SeenMember): Promise<void> => {
    try {
      if (report === undefined) throw new KvError('UNAVAILABLE', reason ?? 'no answer');
      if (!report.load) throw new KvError('NOT_SUPPORTED', `release ${report.release} cannot tell`);
      found.answers.set(id, await withNode(endpoint, settings, (client) => ask(client, id)));
    } catch (error) {
      found.failures.set(id, asKvError(error));
    }
  };
  await Promise.all(nodes.map(askOne));
  return found;
}

/** As {@link askEach}, but warns of members that did not answer. Throws if none did. */
export async function answersOf<T>(
  settings: Settings,
  look: Look,
  ask: (client: UnaryClient, id: string) => Promise<T>,
): Promise<Map<string, T>> {
  const { answers, failures } = await askEach(settings, look, ask);
  const errors = [...failures.values()];
  if (answers.size === 0) throw errors.find(({ retryable }) => !retryable) ?? errors[0];
  const { onLeftOut = (id, why) => note(`warning: ${id} is left out: ${why}`) } = settings;
  for (const [id, { message }] of failures) onLeftOut(id, message);
  return answers;
}

/** A time of one node's clock, as the median clock of the cluster has it. */
export function clusterTime({ nodes }: Look, nodeId: string, atMs: number): number {
  return atMs - (nodes.find(({ id }) => id === nodeId)?.report?.offsetMs ?? 0);
}

export function placementOf({ cluster }: Look): Placement {
  return createPlacement(cluster.members, cluster.replicationFactor);
}

/** The ids of the replicas of each partition. */
export function replicaSets({ cluster: { members, replicationFactor } }: Look): string[][] {
  return replicasBy({ members, replication: replicationFactor }).map(idsOf);
}

/** The replicas of a key, in the order in which they are asked. */
export function replicasOf(look: Look, key: Uint8Array): SeenMember[] {
  const ids = replicaSets(look)[partitionOf(hash32(key))] ?? [];
  return ids.flatMap((id) => look.nodes.find((node) => node.id === id) ?? []);
}

/** The nodes that serve. If none does, all nodes, so that their errors can say why. */
export function servingAmong(nodes: readonly SeenMember[]): readonly SeenMember[] {
  const serving = nodes.filter(({ report }) => report?.state === 'serving');
  return serving.length > 0 ? serving : nodes;
}
