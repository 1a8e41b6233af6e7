import { isReplicaFailure, type Peer, type ReplicaFailure } from '../../io/messages/peer.js';
import type { SeedResponse } from '../../io/messages/peer-rpcs.js';
import { ANY_NODE, PeerLink, type PeerLinkOptions } from './peer-link.js';

/**
 * Queries a seed for the cluster's members, for gossip. A seed is a configured address, and
 * whichever node listens there is accepted. This opens a temporary link (a connection that redials
 * by itself) and closes it afterwards. It gives up at the deadline, or when `signal` is aborted
 * because this node is stopping.
 */
export function querySeed(
  options: Omit<PeerLinkOptions, 'nodeId' | 'onState'>,
  deadlineMs: number,
  signal: AbortSignal,
): Promise<SeedResponse | ReplicaFailure> {
  const { address, selfId, clock, timers } = options;
  const unreachableFailure = (reason: string): ReplicaFailure => ({
    kind: 'unreachable',
    code: 'UNAVAILABLE',
    message: `the seed ${address}: ${reason}`,
  });
  // A node closes its links before it stops gossip, so a last gossip round may still call this.
  if (signal.aborted) return Promise.resolve(unreachableFailure('this node is stopping'));
  return new Promise((resolve) => {
    const finish = (response: SeedResponse | ReplicaFailure): void => {
      cancelTimer();
      signal.removeEventListener('abort', giveUp);
      void link.close(/* graceMs */ 0);
      resolve(response);
    };
    const giveUp = (): void => finish(unreachableFailure(link.state.reason));
    const link = new PeerLink({
      ...options,
      nodeId: ANY_NODE,
      onState({ kind }) {
        if (kind === 'connected') void queryConnectedSeed(link, selfId, deadlineMs).then(finish);
      },
    });
    const cancelTimer = timers.after(deadlineMs - clock.monotonicMs(), giveUp);
    signal.addEventListener('abort', giveUp);
  });
}

/** Queries a connected seed for its node id, its incarnation and the members that it knows. */
async function queryConnectedSeed(
  seed: Peer,
  from: string,
  deadlineMs: number,
): Promise<SeedResponse | ReplicaFailure> {
  // The ping only obtains the seed's id and incarnation.
  const [pong, membersResponse] = await Promise.all([
    seed.ping({ from, gossipUpdates: [] }, deadlineMs),
    seed.callRpc('members', { from }, deadlineMs),
  ]);
  if (isReplicaFailure(pong)) return pong;
  if (isReplicaFailure(membersResponse)) return membersResponse;
  // The incarnation is copied, because it may be a view into a network buffer.
  return {
    ...membersResponse,
    nodeId: pong.nodeId,
    incarnation: Uint8Array.from(pong.incarnation),
  };
}
