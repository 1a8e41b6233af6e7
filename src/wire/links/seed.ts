import type { ReplicaFailure } from '../../io/messages/peer.js';
import type { RpcReply } from '../../io/messages/peer-rpcs.js';
import { ANY_NODE, PeerLink, type PeerLinkOptions } from './peer-link.js';

/**
 * Asks the node at `options.address`, whichever it is, for the members of the cluster. Uses its own
 * channel and closes it afterwards. Tries to connect until the deadline, or until `signal` fires.
 */
export function askSeed(
  options: Omit<PeerLinkOptions, 'nodeId' | 'onState'>,
  deadlineMs: number,
  signal: AbortSignal,
): Promise<RpcReply<'members'> | ReplicaFailure> {
  const { address, selfId, clock, timers } = options;
  const unreachable = (reason: string): ReplicaFailure => ({
    kind: 'unreachable',
    code: 'UNAVAILABLE',
    message: `the seed ${address}: ${reason}`,
  });
  // A node closes its links before its gossip stops, so a last round may still ask.
  if (signal.aborted) return Promise.resolve(unreachable('this node is stopping'));
  return new Promise((resolve) => {
    const settle = (answer: RpcReply<'members'> | ReplicaFailure): void => {
      cancel();
      signal.removeEventListener('abort', giveUp);
      void link.close(0);
      resolve(answer);
    };
    const giveUp = (): void => settle(unreachable(link.state.reason));
    const link = new PeerLink({
      ...options,
      nodeId: ANY_NODE,
      onState({ kind }) {
        if (kind === 'connected')
          void link.ask('members', { from: selfId }, deadlineMs).then(settle);
      },
    });
    const cancel = timers.after(deadlineMs - clock.monotonicMs(), giveUp);
    signal.addEventListener('abort', giveUp);
  });
}
