import type { Member } from '../../core/cluster/placement.js';
import type { Peer, PeerEvents, ReplicaFailure } from '../../io/peer.js';
import type { IntroductionReply } from '../../io/peer-asks.js';
import type { SystemPorts } from '../../io/system-ports.js';
import { refused } from '../failure.js';
import { Claims } from './claims.js';
import { IntroducedPeer } from './introduced-peer.js';
import type { LocalReplica } from '../local-replica.js';
import { Recognition } from './recognition.js';

export interface MemberPeersOptions extends Omit<SystemPorts, 'random'> {
  /** This node. */
  readonly nodeId: string;

  readonly replica: LocalReplica;
  readonly peerTo: (member: Member, events: PeerEvents, clusterIdentity: () => string) => Peer;
  /** The present address of the member; undefined while none has been heard of. */
  readonly addressOf: (nodeId: string) => string | undefined;
  /** The member has connected, or has just turned out to belong to this cluster. */
  readonly onReachable: (nodeId: string) => void;
  readonly onRefused: (nodeId: string, refusal: ReplicaFailure) => void;
  readonly onMet: (nodeId: string, reply: IntroductionReply) => void;
  readonly onIntroduced: (nodeId: string) => void;
}

export interface MemberPeers {
  /** By node id. Whoever closes a connection takes it out. */
  readonly peers: Map<string, IntroducedPeer>;
  open(member: Member): void;
}

/** Makes connections to other members, and registers the answer to their introductions. */
export function createMemberPeers(options: MemberPeersOptions): MemberPeers {
  const { nodeId, replica, clock, timers, log, addressOf } = options;
  const { memory, introductions, clusterIdentity, features } = replica;
  const recognition = new Recognition(clusterIdentity, memory);
  const peers = new Map<string, IntroducedPeer>();
  const open = (member: Member): void => {
    const { id } = member;

    const peer = new IntroducedPeer({
      nodeId: id,
      connect: (events) => options.peerTo(member, events, () => clusterIdentity.known),
      clock,
      timers,
      memory,
      introduction: () => introductions.introduction(id, nodeId),
      judge: (other) => recognition.judge(other),
      meet: (reply) => features.meet(id, reply),
      onReachable: () => options.onReachable(id),
      onRecognized: () => options.onReachable(id),
      onRefused(refusal) {
        const { message: reason } = refusal;
        log.warn({ event: 'peer.refused', peer: id, reason }, `not working with ${id}: ${reason}`);
        options.onRefused(id, refusal);
      },
      onMet: (reply) => options.onMet(id, reply),
      onIntroduced: () => options.onIntroduced(id),
    });
    peers.set(id, peer);
  };
  memory.onLaterIncarnation = (id) => peers.get(id)?.outlived();
  features.onChange = () => {
    for (const [id, peer] of peers) {
      const refusal = features.refusalOf(id);
      if (refusal === undefined) peer.announce();
      else peer.refuse(refusal);
    }
  };

  const claims = new Claims({
    selfId: nodeId,
    wayTo: (id) => peers.get(id)?.way,
    addressOf: (id) => addressOf(id) ?? '',
    isNew: () => replica.servingState.isNew,
    recognition,
    memory,
    clock,
  });
  replica.answer('introduce', async (request) => {
    const stranger = [request.nodeId, nodeId].find((id) => !replica.list.layout.has(id));
    if (stranger !== undefined)
      return refused('UNAVAILABLE', `${stranger} is not in the member list of ${nodeId}`);
    const refusal = (await claims.judge(request)) ?? features.meet(request.nodeId, request);
    if (refusal !== undefined) return refusal;
    const reply = introductions.introduce(request);
    peers.get(request.nodeId)?.heard(request);
    return reply;
  });
  return { peers, open };
}
