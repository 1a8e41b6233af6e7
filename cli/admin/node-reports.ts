// The basic ways in which admin commands call nodes directly, without the SDK: one node, the best
// informed of the --endpoints, or every member. A node's "report" is its response to the Status
// call.

import { setTimeout as sleep } from 'node:timers/promises';
import type { Member } from '../../src/core/cluster/placement.js';
import { KvError } from '../../src/core/errors.js';
import { NO_ADDRESS } from '../../src/core/members/addresses.js';
import { idsOf } from '../../src/core/members/member-list.js';
import type { Welcome } from '../../src/io/messages/link.js';
import type { NodeStatusReport } from '../../src/wire/messages/reports.js';
import type { UnaryClient } from '../../src/wire/client/unary-client.js';
import { asKvError, usageError } from '../output/failure.js';
import { MemberSearch, noAnswer, type NodeReport } from './member-search.js';
import { figure, type Column } from '../output/output.js';
import type { Settings } from '../options/settings.js';

/** After an incomplete response, how long to wait for a better one. */
const MORE_WITHIN_MS = 300;

export type { NodeReport };

/** Work that runs on a node between two status calls. */
type Between = (node: UnaryClient, first: NodeStatusReport) => Promise<unknown>;

/**
 * Runs `use` on the plain gRPC services of one node. Closes the connection afterwards, unless it is
 * a persistent one of the web console.
 */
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
 * Queries all endpoints concurrently, and returns the most complete response.
 *
 * A node that is cut off from the others may respond first, and knows less than they do. But
 * waiting for all responses would also wait for hung nodes. So a response for which `countMissing`
 * is 0 is returned at once. After any other, better ones have {@link BETTER_RESPONSE_WAIT_MS} to
 * arrive.
 */
export function askForMost<T>(
  settings: Settings,
  use: (node: UnaryClient) => Promise<T>,
  missing: (answer: T) => number,
): Promise<T> {
  let most: T | undefined;
  const ask = async (node: UnaryClient): Promise<T> => {
    const answer = await use(node);
    if (most === undefined || missing(answer) < missing(most)) most = answer;
    if (missing(answer) > 0) await sleep(Math.min(MORE_WITHIN_MS, settings.timeoutMs / 4));
    return most;
  };
  const asked = settings.endpoints.map((endpoint) => withNode(endpoint, settings, ask));
  return Promise.any(asked).catch(({ errors }: AggregateError) => {
    throw failureOfAll(settings.endpoints, errors);
  });
}

/** Returns the first non-retryable failure, or else an error that lists each endpoint's reason. */
function failureOfAll(endpoints: readonly string[], failures: readonly unknown[]): unknown {
  const refusal = failures.find((each) => !(each instanceof KvError) || !each.retryable);
  const [cause] = failures;
  if (refusal !== undefined || failures.length === 1) return refusal ?? cause;
  const reasons = (failures as readonly KvError[]).map(({ message }, at) => {
    const who = `${endpoints[at]}: `;
    return message.startsWith(who) ? message : who + message;
  });
  return new KvError('UNAVAILABLE', `no endpoint answered\n  ${reasons.join('\n  ')}`, { cause });
}

/**
 * Returns the endpoint of the node with the most live connections, for work that one node
 * coordinates.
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

/**
 * Fetches the member list and cluster settings. A process that the members refuse as a stale copy
 * withholds their addresses, so other responses are preferred.
 */
export function describeCluster(settings: Settings): Promise<Welcome> {
  return askForMost(
    settings,
    (node) => node.describe(),
    ({ members }) => members.filter(({ address }) => address === NO_ADDRESS).length,
  );
}

/**
 * Finds the members with these ids, and runs `use` for each as soon as its search succeeds or
 * fails. Handshakes are slow under load, so `node` reuses the connection on which the member
 * responded.
 */
export async function withMembers<T>(
  settings: Settings,
  cluster: Welcome,
  ids: readonly string[],
  use: (found: NodeReport, node: UnaryClient) => Promise<T> | T,
): Promise<T[]> {
  const { openUnaryClient } = await import('../../src/wire/client/unary-client.js');
  const opened = new Map<string, UnaryClient>();
  const nodeAt = (endpoint: string): UnaryClient => {
    if (settings.kept) return settings.kept(endpoint, settings.timeoutMs);
    const node = opened.get(endpoint) ?? openUnaryClient(endpoint, settings);
    opened.set(endpoint, node);
    return node;
  };
  const search = new MemberSearch(cluster, settings, async (endpoint) => {
    const report = await nodeAt(endpoint).status().catch(asKvError);
    if (report instanceof KvError) return noAnswer(endpoint, report);
    return { endpoint, report, roundTripMs: undefined };
  });
  const results = ids.map(async (id) => {
    const found = await search.find(memberNamed(id, cluster.members));
    return use(found, nodeAt(found.endpoint));
  });
  try {
    return await Promise.all(results);
  } finally {
    for (const node of opened.values()) node.close();
  }
}

export function memberNamed<M extends Member>(id: string, members: readonly M[]): M {
  const member = members.find((each) => each.id === id);
  if (member !== undefined) return member;
  throw usageError(`there is no node "${id}"`, `The cluster has ${idsOf(members).join(', ')}.`);
}

/**
 * Fetches the status of every member, in member list order. If `between` is given, it runs between
 * two status calls, and each result has the first status as `before`.
 */
export async function reportNodes(
  settings: Settings,
  between?: Between,
): Promise<{ readonly cluster: Welcome; readonly nodes: readonly NodeReport[] }> {
  const cluster = await describeCluster(settings);
  const ids = idsOf(cluster.members);
  const nodes = await withMembers(settings, cluster, ids, async (found, node) => {
    const { report: first, endpoint } = found;
    if (first === undefined) return found;
    try {
      await between?.(node, first);
      // The first call included the time to connect, so the round trip is measured on a second one.
      const askedMs = performance.now();
      const report = await node.status();
      // A different writer id means that the node has restarted between the calls.
      const earlier = between && first.writer === report.writer && { before: first };
      return { ...found, report, ...earlier, roundTripMs: performance.now() - askedMs };
    } catch (error) {
      return { ...found, ...noAnswer(endpoint, error) };
    }
  });
  return { cluster, nodes };
}

/**
 * Fetches the status of a node, given by id or `HOST:PORT`. In the result, `through` is the address
 * that was called if the member's own was not used. Throws if the node does not respond.
 */
export async function statusOf(name: string, settings: Settings) {
  if (name.includes(':')) {
    const [status, { members }] = await withNode(name, settings, (node) =>
      Promise.all([node.status(), node.describe()]),
    );
    const address = members.find(({ id }) => id === status.nodeId)?.address;
    return { endpoint: name, address, status };
  }
  const cluster = await describeCluster(settings);
  const patient = { ...settings, statusTimeoutMs: settings.timeoutMs };
  const [found] = await withMembers(patient, cluster, [name], (each) => each);
  const { endpoint, address, report, failure, reason, isOutOfReach } = found as NodeReport;
  const through = endpoint === address ? undefined : endpoint.replace(/\/.*/, '');
  if (report !== undefined) return { endpoint: address, address, through, status: report };
  if (failure instanceof KvError) throw failure;
  const advice = isOutOfReach && { advice: OUT_OF_REACH_ADVICE };
  throw new KvError('UNAVAILABLE', `${name} cannot be reached: ${reason}`, { ...advice });
}

const OUT_OF_REACH_ADVICE =
  'The cluster works with such a node. Add a way to it to --endpoints, run kvctl beside the nodes, or upgrade them.';

/**
 * Returns `advice`, unless the unresponsive nodes are healthy and only this machine cannot reach
 * them.
 */
export function adviceOnSilent(nodes: readonly NodeReport[], advice: string): string {
  const silent = nodes.filter(({ report }) => report === undefined);
  const isHealthy = silent.length > 0 && silent.every(({ isOutOfReach }) => isOutOfReach);
  return isHealthy ? OUT_OF_REACH_ADVICE : advice;
}

/** Builds a table column from a field of each node's report. A missing value is shown as a dash. */
export function reported<T>(
  title: string,
  pick: (report: NodeStatusReport) => T | undefined,
  formatFigure?: (value: T) => string,
): Column<Pick<NodeReport, 'report'>> {
  const cell = ({ report }: Pick<NodeReport, 'report'>) => {
    const value = report && pick(report);
    return value === undefined ? '-' : (formatFigure ?? String)(value);
  };
  return formatFigure ? figure(title, cell) : { title, cell };
}

export function connectedText(peers: NodeStatusReport['peers']): string {
  return `${peers.filter(({ state }) => state === 'connected').length}/${peers.length}`;
}
