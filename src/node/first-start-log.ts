import type { EventName } from '../io/event-names.js';
import type { Log, LogFields } from '../io/ports/log.js';

/** The log events for an unreachable peer. 'peer.tripped' reports an open circuit breaker. */
const ABSENT_PEER_EVENTS = new Set<EventName>(['peer.lost', 'peer.dead', 'peer.tripped']);

/**
 * Wraps a node's log so that warnings about unreachable peers are logged as info while `isNew()` is
 * true. The nodes of a new cluster start one after another, so the first ones always find their
 * peers missing.
 */
export function expectAbsentPeers(log: Log, isNew: () => boolean): Log {
  // A peer that rejects the handshake is running, so that still deserves a warning.
  const isExpected = ({ event, state }: LogFields): boolean =>
    event !== undefined && ABSENT_PEER_EVENTS.has(event) && state !== 'refused' && isNew();
  return {
    debug: log.debug.bind(log),
    info: log.info.bind(log),
    warn: (fields, message) => log[isExpected(fields) ? 'info' : 'warn'](fields, message),
    error: log.error.bind(log),
    ...(log.always && { always: log.always.bind(log) }),
  };
}
