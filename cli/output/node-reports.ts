import { setTimeout as sleep } from 'node:timers/promises';
import { KvError } from '../../src/core/errors.js';
import type { Welcome } from '../../src/io/messages/link.js';
import type { NodeStatusReport } from '../../src/wire/messages/reports.js';
import type { UnaryClient } from '../../src/wire/client/unary-client.js';
import { usageError } from '../failure.js';
import type { Settings } from '../settings.js';

/** After a first, incomplete answer, how long to wait for a better one. */
const MORE_WITHIN_MS = 300;

/** A member of the cluster and its status, or why there is none. */
export interface NodeReport {
  readonly id: string;
  readonly address: string;
  readonly zone: string;
  /** The address at which it answered, or else its address in the member list. */
  readonly endpoint: string;
  readonly report: NodeStatusReport | undefined;
  /** An earlier status. Undefined if there is none, or the node has been restarted since. */
  readonly before?: NodeStatusReport | undefined;
  /** Round trip of the status request. */
  readonly roundTripMs: number | undefined;
  /** Why there is no report. */
  readonly reason?: string | undefined;
  /** The same for programs: the error of the request, or that another node has answered. */
  readonly failure?: KvError | 'other-node' | undefined;
}

/** What was heard at one address. */
export type StatusAnswer = Omit<NodeReport, 'id' | 'zone' | 'endpoint'>;

type Between = (node: UnaryClient, first: NodeStatusReport) => Promise<unknown>;

/** Runs `use` on the plain gRPC services of one node, and closes the connection. */
export async function withNode<T>(
  endpoint: string,
  settings: Pick<Settings, 'timeoutMs' | 'identity' | 'kept'>,
  use: (node: UnaryClient) => Promise<T>,
): Promise<T> {
  if (settings.kept) return use(settings.kept(endpoint, settings.timeoutMs));
  const { openUnaryClient } = await import('../../src/wire/client/unary-client.js');
  const node = openUnaryClient(endpoint, settings);
  try {
    return await use(node);
  } finally {
    node.close();
  }
}

/**
 * Asks all endpoints at once and returns the first answer, so that a hung node causes no delay. If
 * none answers, the error names each endpoint with its reason.
 */
async function askAnyNode<T>(
  settings: Settings,
  use: (node: UnaryClient) => Promise<T>,
): Promise<T> {
  const asked = settings.endpoints.map((endpoint) => withNode(endpoint, settings, use));
  try {
    return await Promise.any(asked);
  } catch (error) {
    const failures = (error as AggregateError).errors as unknown[];
    const refusal = failures.find((each) => !(each instanceof KvError) || !each.retryable);
    if (refusal !== undefined) throw refusal;
    const [first] = failures as KvError[];
    if (failures.length === 1) throw first;
    const reasons = (failures as KvError[]).map(({ message }, at) => {
      const who = `${settings.endpoints[at]}: `;
      return message.startsWith(who) ? message : who + message;
    });
    throw new KvError('UNAVAILABLE', `no endpoint answered\n  ${reasons.join('\n  ')}`, {
      cause: first,
    });
  }
}

/**
 * Asks all endpoints at once, and returns the most complete answer.
 *
 * A node that is cut off from the others may answer first, and knows less than they do. But waiting
 * for all answers would wait for hung nodes too. So an answer that misses nothing is returned at
 * once. After any other, better ones have {@link MORE_WITHIN_MS} to arrive. Throws like {@link
 * askAnyNode}.
 */
export function askForMost<T>(
  settings: Settings,
  use: (node: UnaryClient) => Promise<T>,
  missing: (answer: T) => number,
): Promise<T> {
  let most: T | undefined;
  return askAnyNode(settings, async (node) => {
    const answer = await use(node);
    if (most === undefined || missing(answer) < missing(most)) most = answer;
    if (missing(answer) > 0) await sleep(Math.min(MORE_WITHIN_MS, settings.timeoutMs / 4));
    return most;
  });
}

/**
 * The endpoint of the node with most live connections, for work that a single node does for all.
 */
export async function bestConnected(settings: Settings): Promise<string> {
  const { endpoint } = await askForMost(
    settings,
    async (node) => ({ endpoint: node.endpoint, unheard: unheardBy(await node.status()) }),
    ({ unheard }) => unheard,
  );
  return endpoint;
}

function unheardBy({ peers, members }: NodeStatusReport): number {
  const hears = (id: string): boolean =>
    !members.some(({ nodeId, status }) => nodeId === id && status !== 'alive');
  return peers.filter(({ nodeId, state }) => state !== 'connected' || !hears(nodeId)).length;
}

export function describeCluster(settings: Settings): Promise<Welcome> {
  return askAnyNode(settings, (node) => node.describe());
}

/**
 * The status of every member, in the order of the member list. Members are asked at their addresses
 * and at --endpoints, because their addresses may not be reachable from here.
 *
 * With `between`, each report also has the status `before` it ran. A node has one connection for
 * all that, since handshakes are slow under load, and does not wait for the others.
 */
export async function reportNodes(
  settings: Settings,
  between?: Between,
): Promise<{ readonly cluster: Welcome; readonly nodes: readonly NodeReport[] }> {
  const cluster = await describeCluster(settings);
  const addresses = new Set([...cluster.members.map((m) => m.address), ...settings.endpoints]);
  const answers = await Promise.all(
    [...addresses].map((address) => askStatus(address, settings, cluster, between)),
  );
  return { cluster, nodes: membersAmong(answers, cluster) };
}

/** Finds the status of each member among the answers. */
export function membersAmong(answers: readonly StatusAnswer[], cluster: Welcome): NodeReport[] {
  return cluster.members.map(({ id, address, zone }): NodeReport => {
    const found = answers.find(
      ({ report }) => report?.nodeId === id && isOfCluster(report, cluster),
    );
    if (found !== undefined) return { ...found, endpoint: found.address, id, address, zone };
    const own = answers.find((answer) => answer.address === address);
    const reason =
      own?.report === undefined
        ? own?.reason
        : `${address} is ${own.report.nodeId} of ${clusterNameOf(own.report, cluster)}`;
    return {
      id,
      address,
      zone,
      endpoint: address,
      report: undefined,
      roundTripMs: undefined,
      reason,
      failure: own?.report === undefined ? own?.failure : 'other-node',
    };
  });
}

/**
 * Two clusters may have the same name and id, so the identity decides. Nodes of older releases do
 * not report one. Then the id alone decides.
 */
function isOfCluster(
  report: NodeStatusReport,
  { clusterId, clusterIdentity = '' }: Welcome,
): boolean {
  const isTold = report.clusterIdentity !== '' && clusterIdentity !== '';
  return report.clusterId === clusterId && (!isTold || report.clusterIdentity === clusterIdentity);
}

function clusterNameOf(report: NodeStatusReport, cluster: Welcome): string {
  return report.clusterName === cluster.clusterName && !isOfCluster(report, cluster)
    ? `another cluster with the name ${report.clusterName}`
    : `cluster ${report.clusterName}`;
}

/** The address of a node, given by id or address. Without a name, the first of --endpoints. */
export async function endpointOf(name: string | undefined, settings: Settings): Promise<string> {
  if (name === undefined) return settings.endpoints[0] as string;
  if (name.includes(':')) return name;
  const { members } = await describeCluster(settings);
  const member = members.find(({ id }) => id === name);
  if (member !== undefined) return member.address;
  throw usageError(
    `there is no node "${name}"`,
    `The cluster has ${members.map(({ id }) => id).join(', ')}.`,
  );
}

async function askStatus(
  address: string,
  { statusTimeoutMs, identity }: Settings,
  cluster: Welcome,
  between?: Between,
): Promise<StatusAnswer> {
  const beganMs = performance.now();
  try {
    return await withNode(address, { timeoutMs: statusTimeoutMs, identity }, async (node) => {
      // The first call includes the time to connect, so only the second one is measured.
      const first = await node.status();
      if (isOfCluster(first, cluster)) await between?.(node, first);
      const askedMs = performance.now();
      const report = await node.status();
      const earlier = between && first.writer === report.writer && { before: first };
      return { address, report, ...earlier, roundTripMs: performance.now() - askedMs };
    });
  } catch (error) {
    if (!(error instanceof KvError)) throw error;
    const roundTripMs = performance.now() - beganMs;
    return { address, report: undefined, roundTripMs, reason: error.message, failure: error };
  }
}
