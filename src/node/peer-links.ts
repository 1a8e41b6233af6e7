import type { Member } from '../core/cluster/placement.js';
import type { Log } from '../io/ports/log.js';
import type { Peer, PeerEvents } from '../io/messages/peer.js';
import type { NodePorts } from '../maintenance/node-ports.js';
import { PeerLink, type PeerLinkOptions, type PeerLinkState } from '../wire/links/peer-link.js';
import { askSeed } from '../wire/links/seed.js';
import type { NodeSecurity } from '../wire/tls/node-security.js';

/** Time for the last answers to arrive before a connection is closed. */
export const FLUSH_MS = 1_000;

/** What all links of a node have in common. */
type Shared = Pick<
  PeerLinkOptions,
  'selfId' | 'facts' | 'limits' | 'faults' | 'clock' | 'timers' | 'random'
>;

/** The gRPC connections of a node to the other members, and to seeds. */
export function createPeerLinks(shared: Shared, security: NodeSecurity | undefined, log: Log) {
  const links: PeerLink[] = [];
  const seeding = new AbortController();
  const peerTo = (member: Member, events: PeerEvents, clusterIdentity: () => string): PeerLink => {
    const link: PeerLink = new PeerLink({
      ...shared,
      ...events,
      clusterIdentity,
      nodeId: member.id,
      address: member.address,
      tls: security?.dialOptions(member.id),
      onState: reportChanges(log, member.id, () => link.address, events),
    });
    links.push(link);
    return link;
  };
  const release = (peer: Peer): string | undefined => {
    const [link] = links.splice(links.indexOf(peer as PeerLink), 1);
    const reason = link?.state.reason;
    void link?.close(FLUSH_MS);
    return reason;
  };
  return {
    /** Changes with the member list. */
    all: links as readonly PeerLink[],
    ports: {
      peerTo,
      release,
      onMoved: (nodeId, address) => links.find((link) => link.nodeId === nodeId)?.moveTo(address),
      askSeed: (address, deadlineMs, clusterIdentity) =>
        askSeed(
          { ...shared, address, tls: security?.dialOptions(), clusterIdentity },
          deadlineMs,
          seeding.signal,
        ),
    } satisfies Partial<NodePorts>,
    async close() {
      seeding.abort();
      await Promise.all(links.map((link) => link.close(0)));
    },
  };
}

/** Logs once that a peer is lost, and once that it is back, but not each attempt in between. */
function reportChanges(log: Log, nodeId: string, address: () => string, events: PeerEvents) {
  let last: PeerLinkState['kind'] | undefined;
  return ({ kind, reason }: PeerLinkState): void => {
    if (kind === last) return;
    last = kind;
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
