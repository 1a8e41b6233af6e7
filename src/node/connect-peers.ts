// Opens and closes a node's gRPC connections to the other members, and logs their state.

import { computeClusterId } from '../core/cluster/cluster-id.js';
import { KNOWN_FEATURES, type ClusterFacts } from '../io/messages/link.js';
import type { Member } from '../core/cluster/placement.js';
import type { Log } from '../io/ports/log.js';
import type { Peer, PeerEvents } from '../io/messages/peer.js';
import type { NodePorts, NodeSettings } from '../maintenance/node-ports.js';
import { PeerLink, type PeerLinkOptions, type PeerLinkState } from '../wire/links/peer-link.js';
import { querySeed } from '../wire/links/seed.js';
import type { NodeSecurity } from '../wire/tls/node-security.js';
import type { Node } from './create-node.js';

/** How long a closing connection waits for its last responses. */
export const CLOSE_GRACE_MS = 1_000;

/** The options that all of a node's links share. */
type SharedLinkOptions = Pick<
  PeerLinkOptions,
  | 'selfId'
  | 'facts'
  | 'limits'
  | 'faults'
  | 'clock'
  | 'timers'
  | 'random'
  | 'dialer'
  | 'maxBackoffMs'
>;

/** What a node tells a peer about its cluster when a link connects. */
export function describeCluster(
  settings: NodeSettings,
  getNode: () => Node | undefined,
): ClusterFacts {
  const { cluster, members, replication, keyGroups } = settings;
  return {
    clusterName: cluster,
    clusterId: settings.clusterId ?? computeClusterId(cluster, members, replication, keyGroups),
    members,
    replicationFactor: replication,
    // `knows` lists the features that this release supports, and `needs` those that every member
    // must support.
    knows: settings.knows ?? KNOWN_FEATURES,
    // Links may connect before the node exists. The empty placeholder is safe, because the
    // node-to-node handshake compares the features again after a link has connected.
    get needs() {
      return getNode()?.replica.features.needs ?? [];
    },
  };
}

/**
 * Manages a node's outgoing gRPC connections (`PeerLink`s, called links in this file) to other
 * members and to seeds. The returned `ports` are the callbacks through which the node opens,
 * redirects and releases them.
 */
export function createPeerLinks(
  shared: SharedLinkOptions,
  security: NodeSecurity | undefined,
  log: Log,
) {
  const links: PeerLink[] = [];
  const seedRequests = new AbortController();
  // Opens a link to a member. `clusterIdentity` returns the cluster's random id for each handshake.
  const peerTo = (member: Member, events: PeerEvents, clusterIdentity: () => string): PeerLink => {
    const link: PeerLink = new PeerLink({
      ...shared,
      ...events,
      clusterIdentity,
      nodeId: member.id,
      address: member.address,
      tls: security?.dialOptions(member.id),
      onState: createStateListener(log, member.id, () => link.address, events),
    });
    links.push(link);
    return link;
  };
  // Closes a peer's link, and returns why it was not connected, or '' if it was.
  const release = (peer: Peer): string | undefined => {
    const [link] = links.splice(links.indexOf(peer as PeerLink), 1);
    const reason = link?.state.reason;
    void link?.close(CLOSE_GRACE_MS);
    return reason;
  };
  return {
    /** The current links. This array is updated in place when the member list changes. */
    all: links as readonly PeerLink[],
    ports: {
      peerTo,
      release,
      onMoved: (nodeId, address) => links.find((link) => link.nodeId === nodeId)?.moveTo(address),
      askSeed: (address, deadlineMs, clusterIdentity) =>
        querySeed(
          { ...shared, address, tls: security?.dialOptions(), clusterIdentity },
          deadlineMs,
          seedRequests.signal,
        ),
    } satisfies Partial<NodePorts>,
    async close() {
      seedRequests.abort();
      await Promise.all(links.map((link) => link.close(/* graceMs */ 0)));
    },
  };
}

/**
 * Returns a state listener that logs when a peer is lost or reconnects, but not each attempt in
 * between. It also calls `events.onConnected`.
 */
function createStateListener(log: Log, nodeId: string, address: () => string, events: PeerEvents) {
  let lastKind: PeerLinkState['kind'] | undefined;
  return ({ kind, reason }: PeerLinkState): void => {
    if (kind === lastKind) return;
    lastKind = kind;
    const fields = { peer: nodeId, address: address() };
    if (kind === 'connected') {
      log.info({ event: 'peer.connected', ...fields }, `connected to ${nodeId}`);
      events.onConnected();
    } else {
      log.warn(
        { event: 'peer.lost', ...fields, state: kind, reason },
        `no connection to ${nodeId}; trying again`,
      );
    }
  };
}
