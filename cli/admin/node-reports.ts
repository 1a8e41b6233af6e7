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
import { requireKvError, usageError } from '../output/failure.js';
import { timeStatusCall, withClockOffsets } from './clocks.js';
import { MemberSearch, toFailedResponse, type NodeReport } from './member-search.js';
import { formatMs } from '../output/format.js';
import { numberColumn, type Column } from '../output/output.js';
import type { Settings } from '../options/settings.js';

/**
 * After an incomplete response, how long to wait for a better one. The wait never exceeds a quarter
 * of the request timeout.
 */
const BETTER_RESPONSE_WAIT_MS = 300;

export type { NodeReport };

/** Work that runs on a node between two status calls. */
type BetweenStatusCalls = (node: UnaryClient, first: NodeStatusReport) => Promise<unknown>;

/**
 * Runs `use` on the plain gRPC services of one node. Closes the connection afterwards, unless it is
 * a persistent one of the web console.
 */
export async function withNode<T>(
  endpoint: string,
  settings: Pick<Settings, 'timeoutMs' | 'identity' | 'getPooledClient'>,
  use: (node: UnaryClient) => Promise<T>,
): Promise<T> {
  if (settings.getPooledClient) return use(settings.getPooledClient(endpoint, settings.timeoutMs));
  const { openUnaryClient } = await import('../../src/wire/client/unary-client.js');
  const node = openUnaryClient(endpoint, settings);
  try {
    return await use(node);
  } finally {
    node.close();
  }
}

/**
 * Queries all endpoints concurrently, and returns the most complete response. `countMissing` says
 * how much a response lacks, such as the number of peers that its node cannot reach.
 *
 * A node that is cut off from the others may respond first, and knows less than they do. But
 * waiting for all responses would also wait for hung nodes. So a complete response is returned at
 * once. An incomplete one waits up to {@link BETTER_RESPONSE_WAIT_MS} for a better one.
 */
export function queryMostComplete<T>(
  settings: Settings,
  use: (node: UnaryClient) => Promise<T>,
  countMissing: (response: T) => number,
): Promise<T> {
  let best: T | undefined;
  const query = async (node: UnaryClient): Promise<T> => {
    const response = await use(node);
    if (best === undefined || countMissing(response) < countMissing(best)) best = response;
    if (countMissing(response) > 0)
      await sleep(Math.min(BETTER_RESPONSE_WAIT_MS, settings.timeoutMs / 4));
    // A better response may have arrived during the sleep.
    return best;
  };
  const queries = settings.endpoints.map((endpoint) => withNode(endpoint, settings, query));
  return Promise.any(queries).catch(({ errors }: AggregateError) => {
    throw combineFailures(settings.endpoints, errors);
  });
}

/** Returns the first non-retryable failure, or else an error that lists each endpoint's reason. */
function combineFailures(endpoints: readonly string[], failures: readonly unknown[]): unknown {
  const permanentFailure = failures.find((each) => !(each instanceof KvError) || !each.retryable);
  const [cause] = failures;
  if (permanentFailure !== undefined || failures.length === 1) return permanentFailure ?? cause;
  const reasons = (failures as readonly KvError[]).map(({ message }, index) => {
    const prefix = `${endpoints[index]}: `;
    return message.startsWith(prefix) ? message : prefix + message;
  });
  return new KvError('UNAVAILABLE', `no endpoint answered\n  ${reasons.join('\n  ')}`, { cause });
}

/**
 * Returns the endpoint of the node with the most live connections, for work that one node
 * coordinates.
 */
export async function findBestConnectedEndpoint(settings: Settings): Promise<string> {
  const { endpoint } = await queryMostComplete(
    settings,
    async (node) => ({
      endpoint: node.endpoint,
      unreachablePeers: countUnreachablePeers(await node.status()),
    }),
    ({ unreachablePeers }) => unreachablePeers,
  );
  return endpoint;
}

/** Counts the peers that have no open connection, or that gossip does not consider alive. */
function countUnreachablePeers({ peers, members }: NodeStatusReport): number {
  const isAlive = (id: string): boolean =>
    !members.some(({ nodeId, status }) => nodeId === id && status !== 'alive');
  return peers.filter(({ nodeId, state }) => state !== 'connected' || !isAlive(nodeId)).length;
}

/**
 * Fetches the member list and cluster settings. An endpoint may lead to a node with an outdated
 * data folder, which the cluster refuses. Such a node lists members with the placeholder
 * `NO_ADDRESS`. So the response with the fewest placeholders is preferred.
 */
export function fetchWelcome(settings: Settings): Promise<Welcome> {
  return queryMostComplete(
    settings,
    (node) => node.describe(),
    ({ members }) => members.filter(({ address }) => address === NO_ADDRESS).length,
  );
}

/**
 * Calls `use` for each of these members, as soon as kvctl has reached it, either directly or
 * through another node. `found` has the member's status. If the member was not reached,
 * `found.report` is undefined and `found.reason` says why. Handshakes are slow under load, so
 * `node` reuses the connection on which the member responded.
 */
export async function withMembers<T>(
  settings: Settings,
  cluster: Welcome,
  ids: readonly string[],
  use: (found: NodeReport, node: UnaryClient) => Promise<T> | T,
): Promise<T[]> {
  const { openUnaryClient } = await import('../../src/wire/client/unary-client.js');
  const opened = new Map<string, UnaryClient>();
  const connectTo = (endpoint: string): UnaryClient => {
    if (settings.getPooledClient) return settings.getPooledClient(endpoint, settings.timeoutMs);
    const node = opened.get(endpoint) ?? openUnaryClient(endpoint, settings);
    opened.set(endpoint, node);
    return node;
  };
  const search = new MemberSearch(cluster, settings, async (endpoint) => {
    const report = await connectTo(endpoint).status().catch(requireKvError);
    if (report instanceof KvError) return toFailedResponse(endpoint, report);
    return { endpoint, report, roundTripMs: undefined };
  });
  const results = ids.map(async (id) => {
    const found = await search.find(requireMember(id, cluster.members));
    return use(found, connectTo(found.endpoint));
  });
  try {
    return await Promise.all(results);
  } finally {
    for (const node of opened.values()) node.close();
  }
}

export function requireMember<M extends Member>(id: string, members: readonly M[]): M {
  const member = members.find((each) => each.id === id);
  if (member !== undefined) return member;
  throw usageError(`there is no node "${id}"`, `The cluster has ${idsOf(members).join(', ')}.`);
}

/**
 * Fetches the status of every member, in member list order. If `between` is given, it runs between
 * two status calls, and each result has the first status as `before`.
 */
export async function fetchClusterStatus(
  settings: Settings,
  between?: BetweenStatusCalls,
): Promise<{ readonly cluster: Welcome; readonly nodes: readonly NodeReport[] }> {
  const cluster = await fetchWelcome(settings);
  const ids = idsOf(cluster.members);
  const nodes = await withMembers(settings, cluster, ids, async (found, node) => {
    const { report: first, endpoint } = found;
    if (first === undefined) return found;
    try {
      await between?.(node, first);
      // The first call included the time to connect, so the round trip is measured on a second one.
      const second = await timeStatusCall(() => node.status());
      // A node gets a new random `writer` id at each start. If it has restarted between the calls,
      // its counters were reset, so the first status is dropped.
      const isSameProcess = first.writer === second.report.writer;
      const beforeField = between && isSameProcess ? { before: first } : {};
      return { ...found, ...second, ...beforeField };
    } catch (error) {
      return { ...found, ...toFailedResponse(endpoint, error) };
    }
  });
  return { cluster, nodes: withClockOffsets(nodes) };
}

/**
 * Fetches the status of a node, given by id or `HOST:PORT`. Throws if the node does not respond.
 * The result has three addresses: `address` is the one in the member list, and `endpoint` is the
 * one that the user gave, or else `address`. `through` is the one that kvctl actually called, and
 * is set only if it is not `endpoint`.
 */
export async function fetchNodeStatus(name: string, settings: Settings) {
  if (name.includes(':')) {
    const [status, { members }] = await withNode(name, settings, (node) =>
      Promise.all([node.status(), node.describe()]),
    );
    const address = members.find(({ id }) => id === status.nodeId)?.address;
    return { endpoint: name, address, status };
  }
  const cluster = await fetchWelcome(settings);
  const fullTimeoutSettings = { ...settings, statusTimeoutMs: settings.timeoutMs };
  const [found] = await withMembers(fullTimeoutSettings, cluster, [name], (each) => each);
  const { endpoint, address, report, failure, reason } = found as NodeReport;
  // An endpoint of the form `HOST:PORT/ID` forwards to the member. Keep only `HOST:PORT`.
  const through = endpoint === address ? undefined : endpoint.replace(/\/.*/, '');
  if (report !== undefined) return { endpoint: address, address, through, status: report };
  if (failure instanceof KvError) throw failure;
  throw new KvError('UNAVAILABLE', `${name} cannot be reached: ${reason}`);
}

/**
 * Builds a table column from a field of each node's report. A missing value is shown as a dash.
 * Passing `formatNumber` makes it a right-aligned, numeric column.
 */
export function reportColumn<T>(
  title: string,
  pick: (report: NodeStatusReport) => T | undefined,
  formatNumber?: (value: T) => string,
): Column<Pick<NodeReport, 'report'>> {
  const cell = ({ report }: Pick<NodeReport, 'report'>) => {
    const value = report && pick(report);
    return value === undefined ? '-' : (formatNumber ?? String)(value);
  };
  return formatNumber ? numberColumn(title, cell) : { title, cell };
}

export const CLOCK_OFFSET_COLUMN = numberColumn<Pick<NodeReport, 'clockOffsetMs'>>(
  'OFFSET',
  ({ clockOffsetMs }) => (clockOffsetMs === undefined ? '-' : formatMs(clockOffsetMs)),
);

export function formatConnectedPeers(peers: NodeStatusReport['peers']): string {
  return `${peers.filter(({ state }) => state === 'connected').length}/${peers.length}`;
}
