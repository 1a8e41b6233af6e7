import type { Clock } from '../../io/ports/clock.js';
import type { Peer, ReadCall } from '../../io/messages/peer.js';

const FIRST_MS = 1_000;

/**
 * Shortens the timeouts of calls after a switch. Requests may be waiting for that work, and one
 * lost call would hold it up for longer than their own timeout. The limit doubles after each
 * attempt that has reached it, so a slow source is still read in the end.
 */
export class AdaptiveTimeout {
  #limitMs = FIRST_MS;
  #listVersion = 0;

  constructor(private readonly clock: Clock) {}

  /** The source, for one attempt. */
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
