// Makes unary calls wait in their client, where they cost the node nothing. A node builds a call's
// objects before it can refuse the call, so only HTTP/2's limit on concurrent streams bounds them.
//
// A connection gets an equal share of a budget, among the connections that exist at that time. A
// limit never falls, because Node.js would at once refuse the calls that are on their way. The
// n-th oldest connection thus has an n-th of the budget at most, unless that is below the minimum,
// or it has needed more for long polls.

import type { Http2Server, Http2Session } from 'node:http2';
import { MAX_STREAMS } from '../connection/grpc-options.js';
import { KV_SERVICE, PEER_SERVICE } from '../messages/services.js';

/** The memory of one open unary call: about 16 KiB, and as much garbage. */
const CALL_BYTES = 32 * 1024;
/** The least that a connection gets, however many there are. */
const MIN_STREAMS = 16;
/**
 * What RFC 9113 recommends as the least limit. HAProxy assigns this many calls to a connection while
 * it connects, and sends them whatever the limit turns out to be.
 */
const ASSUMED_STREAMS = 100;

const CHANNEL_PATHS = new Set<unknown>([KV_SERVICE.channel.path, PEER_SERVICE.channel.path]);
/** The methods whose calls count against a share. Any other may stay open for long. */
const SHARED_PATHS = new Set<unknown>(
  Object.values(KV_SERVICE)
    .filter((method) => !method.responseStream && method !== KV_SERVICE.changes)
    .map(({ path }) => path),
);

/** Sets the limit on concurrent streams for each of a node's connections. */
export class StreamLimits {
  /** The connections without a channel. SDKs and nodes send their load through channels. */
  readonly #sharing = new Set<Http2Session>();
  /** How many calls fit in memory. */
  readonly #capacity: number;

  constructor(bytes: number) {
    this.#capacity = bytes / CALL_BYTES;
  }

  /** Manages the connections that this server accepts from now on. */
  manage(server: Http2Server): void {
    const nextShare = () => this.#shareAmong(this.#sharing.size + 1);
    server.prependListener('connection', () =>
      server.updateSettings({ maxConcurrentStreams: nextShare() }),
    );
    server.on('session', (session) => this.#add(session, nextShare()));
  }

  #add(session: Http2Session, limit: number): void {
    let shared = 0;
    let lasting = 0;
    let isAcknowledged = false;
    const onSharedClosed = () => shared--;
    const onLastingClosed = () => lasting--;
    this.#sharing.add(session);
    session.once('close', () => this.#sharing.delete(session));
    session.once('localSettings', () => (isAcknowledged = true));
    session.on('stream', (stream, { ':path': path }) => {
      if (SHARED_PATHS.has(path)) {
        shared++;
        stream.on('close', onSharedClosed);
      } else {
        lasting++;
        stream.on('close', onLastingClosed);
        if (CHANNEL_PATHS.has(path)) this.#sharing.delete(session);
      }
      // Long polls must leave half of a share for other calls. A client that has not waited for its
      // first limit needs room before its next call is parsed.
      const share = this.#shareAmong(this.#sharing.size);
      const needed = Math.max(share, lasting + (isAcknowledged ? share / 2 : shared + 1));
      if (needed <= limit || limit === MAX_STREAMS || session.destroyed) return;
      // Steps are large, because Node.js ends a connection that has ten unacknowledged settings.
      limit = Math.min(2 ** Math.ceil(Math.log2(needed)), MAX_STREAMS);
      session.settings({ maxConcurrentStreams: limit });
    });
  }

  /**
   * Divides half of the capacity, and rounds down to a power of two. A share is what clients assume,
   * unless that could fill the node's container.
   */
  #shareAmong(connections: number): number {
    const least =
      connections * ASSUMED_STREAMS > 3 * this.#capacity ? MIN_STREAMS : ASSUMED_STREAMS;
    const share = 2 ** Math.floor(Math.log2(this.#capacity / 2 / connections));
    return Math.max(least, Math.min(share, MAX_STREAMS));
  }
}
