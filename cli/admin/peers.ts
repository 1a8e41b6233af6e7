// Reads from a node's status report which peers it can reach. Findings, stop checks and the web
// console use these functions. `reaches` needs only an open connection, and `isInContactWith` also
// needs a recent gossip ping.

import { majority } from '../../src/core/quorums/consistency.js';
import { maxRoundsBetweenPings } from '../../src/core/maintenance-timing.js';
import type { NodeStatusReport, PeerStatusReport } from '../../src/wire/messages/reports.js';

/** Members send a round of gossip pings every second. */
const PING_ROUND_MS = 1_000;
/** How late a ping may be. Two round trips are allowed on top of this, for a lost packet. */
const PING_SLACK_MS = 400;

type PeersById = ReadonlyMap<string, PeerStatusReport>;
type WithReport = { readonly report: NodeStatusReport };
type WithOptionalReport = { readonly report: NodeStatusReport | undefined };
type MemberWithReport = WithOptionalReport & { readonly id: string };

/**
 * Returns how long ago the peer last pinged the node, or undefined if the node's release does not
 * report it.
 */
export function msSinceLastPing({ report }: WithReport, peerId: string): number | undefined {
  return report.load.peers.find(({ nodeId }) => nodeId === peerId)?.heardAgoMs;
}

/**
 * Caches the result of `listReachablePeers` per report, because `reaches` is called for every pair
 * of up to 100 nodes.
 */
const reachableCache = new WeakMap<object, PeersById>();

/**
 * Returns the node's connected peers. A peer whose messages are dropped by fault injection is
 * excluded at once, although the node takes seconds to notice the broken link.
 */
export function listReachablePeers({ report }: WithOptionalReport): PeersById {
  if (report === undefined) return new Map();
  const cached = reachableCache.get(report);
  if (cached) return cached;
  const connected = report.peers.filter(({ state }) => state === 'connected');
  const peers = new Map(connected.map((peer) => [peer.nodeId, peer]));
  const { dropTo, dropFrom } = report.conditions.injected;
  for (const id of [...dropTo, ...dropFrom]) peers.delete(id);
  reachableCache.set(report, peers);
  return peers;
}

export function reaches(node: WithOptionalReport, peerId: string): boolean {
  return listReachablePeers(node).has(peerId);
}

/** Whether the node is connected to the peer, and was recently pinged by the peer. */
export function isInContactWith(node: WithReport, peerId: string): boolean {
  const link = listReachablePeers(node).get(peerId);
  if (link === undefined) return false;
  const agoMs = msSinceLastPing(node, peerId) ?? 0;
  // In a large cluster, each round pings only some of the members.
  const maxPingIntervalMs = maxRoundsBetweenPings(node.report.peers.length) * PING_ROUND_MS;
  return agoMs < maxPingIntervalMs + PING_SLACK_MS + 2 * link.roundTripMs;
}

/** Whether the node has live connections to a majority of the members, itself included. */
export function reachesMajority(report: NodeStatusReport): boolean {
  const { peers, memberChange } = report;
  // The 1 is the node itself. The size of the member list is used if the node reports it.
  return listLivePeers(report).length + 1 >= majority(memberChange?.members ?? peers.length + 1);
}

/**
 * Returns the peers that the node does not use because they say themselves that they do not serve,
 * with their states. `nodes` are all members. The network may well be in order.
 */
export function findPeersNotServing(
  { peers }: NodeStatusReport,
  nodes: readonly MemberWithReport[],
): Map<string, string> {
  const unused = new Set(
    peers.flatMap(({ nodeId, state }) => (state === 'connecting' ? nodeId : [])),
  );
  return new Map(
    nodes.flatMap(({ id, report }) =>
      report && unused.has(id) && !['serving', 'quarantined'].includes(report.state)
        ? [[id, report.state] as const]
        : [],
    ),
  );
}

/** Names the peers that a node without a majority lacks, and says why. */
export function describeLostMajority(
  report: NodeStatusReport,
  nodes: readonly MemberWithReport[],
): string {
  const live = listLivePeers(report);
  const notServing = findPeersNotServing(report, nodes);
  const unreachable = report.peers
    .filter((peer) => !live.includes(peer) && !notServing.has(peer.nodeId))
    .map(({ nodeId, address }) => `${nodeId} at ${address}`);
  return [
    `${report.nodeId} ${notServing.size > 0 ? 'lacks' : 'cannot reach'} a majority of the members`,
    ...[...notServing].map(([id, state]) => `${id} answers, but is ${state}`),
    ...(unreachable.length > 0 ? [`unreachable: ${unreachable.join(', ')}`] : []),
  ].join('; ');
}

function listLivePeers({ peers, members }: NodeStatusReport): NodeStatusReport['peers'] {
  // A connection can stay open although no messages get through, so gossip is checked too. A
  // `tripped` peer is one whose circuit breaker is open.
  return peers.filter(
    ({ nodeId, state }) =>
      (state === 'connected' || state === 'tripped') &&
      !members.some((member) => member.nodeId === nodeId && member.status === 'dead'),
  );
}
