import type { Clock } from '../../io/ports/clock.js';
import type { Peer, ReadCall } from '../../io/messages/peer.js';

const FIRST_MS = 1_000;

/**
 * Caps the timeouts of calls to the nodes that data is copied from, once a membership change has
 * switched to the new replicas. Client requests may be waiting for that copy, and one lost call
 * would otherwise delay it beyond their own timeouts. The cap doubles after each attempt that times
 * out, so a slow source is still read eventually.
 */
export class AdaptiveTimeout {
  #limitMs = FIRST_MS;
  #listVersion = 0;

  constructor(private readonly clock: Clock) {}

  /**
   * Returns a proxy of `source` with capped timeouts, for use in one attempt. A new member list
   * version resets the cap.
   */
  wrap(source: Peer, listVersion: number): Peer {
    if (listVersion !== this.#listVersion) this.#limitMs = FIRST_MS;
    this.#listVersion = listVersion;
    const limitMs = this.#limitMs;
    const bounded = (deadlineMs: number): number =>
      Math.min(deadlineMs, this.clock.monotonicMs() + limitMs);
    const noted = <T extends object>(answer: T): T => {
      if ('code' in answer && answer.code === 'TIMED_OUT') this.#limitMs = 2 * limitMs;
      return answer;
    };
    return {
      nodeId: source.nodeId,
      get connected() {
        return source.connected;
      },
      ask: async (kind, request, deadlineMs) =>
        noted(await source.ask(kind, request, bounded(deadlineMs))),
      scan: async (request, deadlineMs) => noted(await source.scan(request, bounded(deadlineMs))),
      read(call, slot, part) {
        const { key, keyHash, placementVersion, traceparent } = call;
        const onRead: ReadCall['onRead'] = (at, answer) => call.onRead(at, noted(answer));
        const same = { key, keyHash, placementVersion, traceparent };
        source.read({ ...same, deadlineMs: bounded(call.deadlineMs), onRead }, slot, part);
      },
      apply: source.apply.bind(source),
      prepare: source.prepare.bind(source),
      ping: source.ping.bind(source),
    };
  }
}
