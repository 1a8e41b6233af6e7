import { isReplicaFailure, type Peer, type ReplicaFailure } from '../../io/messages/peer.js';
import type { SeedAnswer } from '../../io/messages/peer-rpcs.js';
import { ANY_NODE, PeerLink, type PeerLinkOptions } from './peer-link.js';

/**
 * Queries a seed for the cluster's members, for gossip. A seed is a configured address, and
 * whichever node listens there is accepted. This opens a temporary link and closes it afterwards.
 * It keeps trying to connect until the deadline, or until `signal` fires.
 */
export function askSeed(
  options: Omit<PeerLinkOptions, 'nodeId' | 'onState'>,
  deadlineMs: number,
  signal: AbortSignal,
): Promise<SeedAnswer | ReplicaFailure> {
  const { address, selfId, clock, timers } = options;
  const unreachable = (reason: string): ReplicaFailure => ({
    kind: 'unreachable',
    code: 'UNAVAILABLE',
    message: `the seed ${address}: ${reason}`,
  });
  // A node closes its links before it stops gossip, so a last gossip round may still call this.
  if (signal.aborted) return Promise.resolve(unreachable('this node is stopping'));
  return new Promise((resolve) => {
    const finish = (answer: SeedAnswer | ReplicaFailure): void => {
      cancel();
      signal.removeEventListener('abort', giveUp);
      void link.close(0);
      resolve(answer);
    };
    const giveUp = (): void => finish(unreachable(link.state.reason));
    const link = new PeerLink({
      ...options,
      nodeId: ANY_NODE,
      onState({ kind }) {
        if (kind === 'connected') void askLinkedSeed(link, selfId, deadlineMs).then(finish);
      },
    });
    const cancel = timers.after(deadlineMs - clock.monotonicMs(), giveUp);
    signal.addEventListener('abort', giveUp);
  });
}

/**
 * Queries an already connected seed for its node id, its incarnation (an id that changes when a
 * node loses writes) and the members that it knows.
 */
export async function askLinkedSeed(
  seed: Peer,
  from: string,
  deadlineMs: number,
): Promise<SeedAnswer | ReplicaFailure> {
  const [pong, reply] = await Promise.all([
    seed.ping({ from, rumours: [] }, deadlineMs),
    seed.ask('members', { from }, deadlineMs),
  ]);
  if (isReplicaFailure(pong)) return pong;
  if (isReplicaFailure(reply)) return reply;
  return { ...reply, nodeId: pong.nodeId, incarnation: Uint8Array.from(pong.incarnation) };
}
