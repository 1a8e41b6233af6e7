import type { Clock } from '../../io/ports/clock.js';
import type { Peer, ReadCall } from '../../io/messages/peer.js';

const INITIAL_LIMIT_MS = 1_000;

/**
 * Shortens the timeouts of the calls with which a new replica copies data from a source node.
 *
 * It is used late in a membership change, after requests have switched to the new replicas. Client
 * requests may then be waiting for the copy. If a call is lost, waiting out its normal timeout
 * would make those requests time out too, so each call gets only 1 s at first. That limit doubles
 * after each copy attempt in which a call timed out, so a slow source is still read eventually.
 */
export class AdaptiveTimeout {
  #limitMs = INITIAL_LIMIT_MS;
  /** The version of the member list for which `#limitMs` was learned. */
  #listVersion = 0;

  constructor(private readonly clock: Clock) {}

  /**
   * Returns a proxy of `source` whose reading calls (`callRpc`, `scan` and `read`) time out at the
   * current limit. Use it for one copy attempt. A new member list version resets the limit.
   */
  wrap(source: Peer, listVersion: number): Peer {
    if (listVersion !== this.#listVersion) this.#limitMs = INITIAL_LIMIT_MS;
    this.#listVersion = listVersion;
    const limitMs = this.#limitMs;
    const capDeadline = (deadlineMs: number): number =>
      Math.min(deadlineMs, this.clock.monotonicMs() + limitMs);
    const backOffOnTimeout = <T extends object>(response: T): T => {
      // Doubles this attempt's limit, so several timeouts in one attempt double it only once.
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
      // A copy only reads from its source, so it never writes to it, prepares a ballot on it or
      // pings it. These three need no cap, and are here only because `Peer` requires them.
      apply: source.apply.bind(source),
      prepare: source.prepare.bind(source),
      ping: source.ping.bind(source),
    };
  }
}
