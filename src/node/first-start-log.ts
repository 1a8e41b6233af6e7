import type { EventName } from '../io/log-events.js';
import type { Log, LogFields } from '../io/ports/log.js';

const ABSENT_PEER_EVENTS = new Set<EventName>(['peer.lost', 'peer.dead', 'peer.tripped']);

/**
 * Returns a log that reports absent peers as information instead of warnings while `isNew()`.
 * The nodes of a new cluster start one after another, so the first ones always miss their peers.
 */
export function expectAbsentPeers(log: Log, isNew: () => boolean): Log {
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
