import type { Clock } from '../../io/ports/clock.js';
import type { Peer, ReadCall } from '../../io/messages/peer.js';

const INITIAL_LIMIT_MS = 1_000;

/**
 * Caps the timeouts of calls to the nodes that data is copied from, once a membership change has
 * switched to the new replicas. Client requests may be waiting for that copy, and one lost call
 * would otherwise delay it beyond their own timeouts. The cap doubles after each attempt that times
 * out, so a slow source is still read eventually.
 */
export class AdaptiveTimeout {
  #limitMs = INITIAL_LIMIT_MS;
  #listVersion = 0;

  constructor(private readonly clock: Clock) {}

  /**
   * Returns a proxy of `source` with capped timeouts, for use in one attempt. A new member list
   * version resets the cap.
   */
  wrap(source: Peer, listVersion: number): Peer {
    if (listVersion !== this.#listVersion) this.#limitMs = INITIAL_LIMIT_MS;
    this.#listVersion = listVersion;
    const limitMs = this.#limitMs;
    const capDeadline = (deadlineMs: number): number =>
      Math.min(deadlineMs, this.clock.monotonicMs() + limitMs);
    const backOffOnTimeout = <T extends object>(response: T): T => {
      if ('code' in response && response.code === 'TIMED_OUT') this.#limitMs = 2 * limitMs;
      return response;
    };
    return {
      nodeId: source.nodeId,
      get connected() {
        return source.connected;
      },
      callRpc: async (kind, request, deadlineMs) =>
        backOffOnTimeout(await source.callRpc(kind, request, capDeadline(deadlineMs))),
      scan: async (request, deadlineMs) =>
        backOffOnTimeout(await source.scan(request, capDeadline(deadlineMs))),
      read(call, slot, part) {
        const { key, keyHash, placementVersion, traceparent } = call;
        const onRead: ReadCall['onRead'] = (responseSlot, response) =>
          call.onRead(responseSlot, backOffOnTimeout(response));
        const callFields = { key, keyHash, placementVersion, traceparent };
        source.read(
          { ...callFields, deadlineMs: capDeadline(call.deadlineMs), onRead },
          slot,
          part,
        );
      },
      apply: source.apply.bind(source),
      prepare: source.prepare.bind(source),
      ping: source.ping.bind(source),
    };
  }
}
