// Makes unary calls wait in their client, where they cost the node nothing. A node builds a call's
// objects before it can refuse the call, so only HTTP/2's limit on concurrent streams bounds them.
//
// The node's memory fits a certain number of calls. A new connection's limit is its *share*: half
// that number, divided by the connections that exist at the time. A limit may rise later, but never
// falls, because Node.js would at once refuse the calls that are already on their way. The n-th
// oldest connection therefore gets at most 1/n of the calls, with two exceptions: every connection
// gets a minimum, and long-lived calls such as long polls raise the limit.

import type { Http2Server, Http2Session } from 'node:http2';
import { MAX_STREAMS } from '../connection/grpc-options.js';
import { KV_SERVICE, PEER_SERVICE } from '../messages/services.js';

/** The memory of one open unary call: about 16 KiB, and as much garbage. */
const CALL_BYTES = 32 * 1024;
/** The least that a connection gets, however many there are. */
const MIN_STREAMS = 16;
/**
 * The lowest limit that RFC 9113 recommends. HAProxy assigns this many calls to a connection that
 * is still connecting, and sends them even if the limit turns out to be lower.
 */
const ASSUMED_STREAMS = 100;

const CHANNEL_PATHS = new Set<unknown>([KV_SERVICE.channel.path, PEER_SERVICE.channel.path]);
/** The methods whose calls end quickly. A call of any other method counts as long-lived. */
const SHORT_CALL_PATHS = new Set<unknown>(
  Object.values(KV_SERVICE)
    .filter((method) => !method.responseStream && method !== KV_SERVICE.changes)
    .map(({ path }) => path),
);

/** Sets the limit on concurrent streams for each of a node's connections. */
export class StreamLimits {
  /**
   * The connections that divide the capacity. A connection with a channel is left out, because SDKs
   * and nodes send their calls through the channel instead of opening a stream for each.
   */
  readonly #sharing = new Set<Http2Session>();
  /** How many calls fit in memory. */
  readonly #capacity: number;

  constructor(bytes: number) {
    this.#capacity = bytes / CALL_BYTES;
  }

  /** Manages the connections that this server accepts from now on. */
  manage(server: Http2Server): void {
    // The share of a new connection, which `#sharing` does not list yet.
    const nextShare = () => this.#shareAmong(this.#sharing.size + 1);
    server.prependListener('connection', () =>
      server.updateSettings({ maxConcurrentStreams: nextShare() }),
    );
    server.on('session', (session) => this.#add(session, nextShare()));
  }

  #add(session: Http2Session, limit: number): void {
    let shortCalls = 0;
    let longLivedCalls = 0;
    // Whether the client has acknowledged its first limit.
    let isAcknowledged = false;
    const onShortClosed = () => shortCalls--;
    const onLongLivedClosed = () => longLivedCalls--;
    this.#sharing.add(session);
    session.once('close', () => this.#sharing.delete(session));
    session.once('localSettings', () => (isAcknowledged = true));
    session.on('stream', (stream, { ':path': path }) => {
      if (SHORT_CALL_PATHS.has(path)) {
        shortCalls++;
        stream.on('close', onShortClosed);
      } else {
        longLivedCalls++;
        stream.on('close', onLongLivedClosed);
        if (CHANNEL_PATHS.has(path)) this.#sharing.delete(session);
      }
      // The limit must be at least the current share, and leave room for short calls beyond the
      // long-lived ones. That room is normally half a share. But a client may exceed its first
      // limit until it has acknowledged it, and Node.js would refuse the extra calls. Until then,
      // keep room for one more short call than are open.
      const share = this.#shareAmong(this.#sharing.size);
      const needed = Math.max(
        share,
        longLivedCalls + (isAcknowledged ? share / 2 : shortCalls + 1),
      );
      if (needed <= limit || limit === MAX_STREAMS || session.destroyed) return;
      // Round up to a power of two, so that the limit changes rarely. Node.js ends a connection
      // that has ten unacknowledged settings.
      limit = Math.min(2 ** Math.ceil(Math.log2(needed)), MAX_STREAMS);
      session.settings({ maxConcurrentStreams: limit });
    });
  }

  /**
   * Divides half of the capacity among the connections, and rounds down to a power of two. A share
   * is at least `ASSUMED_STREAMS`. If all shares together would then exceed three times the
   * capacity, they could exhaust the memory of the node's container, so the minimum falls to
   * `MIN_STREAMS`.
   */
  #shareAmong(connections: number): number {
    const minShare =
      connections * ASSUMED_STREAMS > 3 * this.#capacity ? MIN_STREAMS : ASSUMED_STREAMS;
    const share = 2 ** Math.floor(Math.log2(this.#capacity / 2 / connections));
    return Math.max(minShare, Math.min(share, MAX_STREAMS));
  }
}
