// Makes unary calls wait in their client, where they cost the node nothing. A node builds a call's
// objects before it can refuse the call, so only HTTP/2's limit on concurrent streams bounds them.
//
// Each connection may have an equal share of the calls that fit in memory. As many calls again are
// divided among the busy connections, so that idle ones slow nobody down. Long polls and streams
// come on top of a share, so that they do not keep other calls waiting.
//
// Raising a limit is always safe. But Node.js enforces a lower limit at once, and would refuse calls
// that the client sent before it knew. So a limit is lowered in only two cases:
//
// - All of the connection's streams are open, so a call can be on its way only in place of a canceled one.
// - The limits together promise too much, and the connection uses under a quarter of its own.
//   It is then halved.

import type { Http2Server, Http2Session, Http2Stream } from 'node:http2';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import { MAX_STREAMS } from '../connection/grpc-options.js';
import { KV_SERVICE } from '../messages/services.js';

/** The memory of one open unary call: about 16 KiB, and as much garbage. */
const CALL_BYTES = 32 * 1024;
/** The least that a connection gets, however many there are. */
const MIN_STREAMS = 16;
/**
 * What RFC 9113 recommends as the least limit. HAProxy assigns this many calls to a connection while
 * it connects, and sends them whatever the limit turns out to be.
 */
const ASSUMED_STREAMS = 100;
/** A connection's use of its limit is remembered for one to two periods. */
const PERIOD_MS = 1_000;

/** The methods whose calls count against a share. Any other may stay open for long. */
const SHARED_PATHS = new Set<unknown>(
  Object.values(KV_SERVICE)
    .filter((method) => !method.responseStream && method !== KV_SERVICE.changes)
    .map(({ path }) => path),
);

interface Connection {
  readonly session: Http2Session;
  readonly streams: Set<Http2Stream>;
  /** How many of the streams do not count against the share. */
  lasting: number;
  /**
   * The latest limit that was announced. It rises in powers of two, because Node.js ends a
   * connection that has more than ten unacknowledged settings.
   */
  limit: number;
  announcedAtMs: number;
  /** The shortest time that the client took to acknowledge a limit. Infinite until it first does. */
  roundTripMs: number;
  /**
   * The streams that were open at `inFlightSinceMs`, or have arrived since. After one round trip,
   * this is how many the client had open, including those that were still or already on the wire.
   */
  inFlight: number;
  inFlightSinceMs: number;
  /** The highest `inFlight` of this period. */
  peak: number;
  /** The last period in which the connection was new, or used half of an equal share. */
  busyPeriod: number;
  isPinged: boolean;
}

/** Sets the limit on concurrent streams for each of a node's connections. */
export class StreamLimits {
  readonly #connections = new Set<Connection>();
  readonly #busy = new Set<Connection>();
  /** How many calls fit in memory. */
  readonly #capacity: number;
  #period = 0;
  #cancelTimer: (() => void) | undefined;

  constructor(
    bytes: number,
    private readonly ports: Pick<SystemPorts, 'clock' | 'timers'>,
  ) {
    this.#capacity = bytes / CALL_BYTES;
  }

  /** Manages the connections that this server accepts from now on. */
  manage(server: Http2Server): void {
    server.prependListener('connection', () =>
      server.updateSettings({ maxConcurrentStreams: this.#firstLimit() }),
    );
    server.on('session', (session) => this.#add(session, this.#firstLimit()));
  }

  /**
   * A new connection counts as busy, because it may start with a burst. It gets what clients assume,
   * unless so many are busy that their calls could fill the node's container.
   */
  #firstLimit(): number {
    const busy = this.#busy.size + 1;
    const share = this.#shareAmong(busy);
    return busy * ASSUMED_STREAMS > 3 * this.#capacity ? share : Math.max(share, ASSUMED_STREAMS);
  }

  #add(session: Http2Session, limit: number): void {
    const { clock, timers } = this.ports;
    const nowMs = clock.monotonicMs();
    const connection: Connection = {
      session,
      streams: new Set(),
      lasting: 0,
      limit,
      announcedAtMs: nowMs,
      roundTripMs: Infinity,
      inFlight: 0,
      inFlightSinceMs: nowMs,
      peak: 0,
      busyPeriod: this.#period,
      isPinged: false,
    };
    this.#connections.add(connection);
    this.#busy.add(connection);
    this.#cancelTimer ??= timers.every(PERIOD_MS, () => this.#endPeriod());

    function onSharedClosed(this: Http2Stream): void {
      connection.streams.delete(this);
    }
    function onLastingClosed(this: Http2Stream): void {
      connection.streams.delete(this);
      connection.lasting--;
    }
    session.on('stream', (stream, headers) => {
      const isShared = SHARED_PATHS.has(headers[':path']);
      if (!isShared) connection.lasting++;
      connection.streams.add(stream.on('close', isShared ? onSharedClosed : onLastingClosed));
      this.#onStream(connection);
    });
    session.on('localSettings', () => {
      if (session.pendingSettingsAck && connection.roundTripMs < Infinity) return;
      const tookMs = clock.monotonicMs() - connection.announcedAtMs;
      connection.roundTripMs = Math.min(connection.roundTripMs, tookMs);
    });
    session.once('close', () => {
      this.#connections.delete(connection);
      this.#busy.delete(connection);
      if (this.#connections.size > 0) return;
      this.#cancelTimer?.();
      this.#cancelTimer = undefined;
    });
  }

  #onStream(connection: Connection): void {
    const { streams, lasting, limit, roundTripMs } = connection;
    const nowMs = this.ports.clock.monotonicMs();
    if (nowMs - connection.inFlightSinceMs > roundTripMs) {
      connection.inFlightSinceMs = nowMs;
      connection.inFlight = streams.size;
    } else connection.inFlight++;
    connection.peak = Math.max(connection.peak, connection.inFlight);
    if (2 * (connection.inFlight - lasting) >= this.#shareAmong(this.#connections.size)) {
      connection.busyPeriod = this.#period;
      this.#busy.add(connection);
    }
    const target = this.#targetOf(connection);
    if (target > limit) this.#announce(connection, target);
    else if (streams.size < limit) return;
    // The client did not wait for its first limit. Make room before its next call is parsed.
    else if (roundTripMs === Infinity) this.#announce(connection, Math.min(2 * limit, MAX_STREAMS));
    else if (target < limit && isFull(connection)) this.#announce(connection, target);
  }

  #endPeriod(): void {
    const nowMs = this.ports.clock.monotonicMs();
    let excess = -this.#capacity;
    for (const connection of this.#connections) {
      if (connection.busyPeriod < this.#period) this.#busy.delete(connection);
      excess += connection.limit - MIN_STREAMS;
    }
    for (const connection of this.#connections) {
      const isSettled = nowMs - connection.announcedAtMs >= PERIOD_MS;
      if (excess > 0 && isSettled && this.#hasSpareStreams(connection)) {
        excess -= connection.limit / 2;
        this.#halveAfterPing(connection);
      }
      connection.peak = connection.inFlight = connection.streams.size;
    }
    this.#period++;
  }

  #hasSpareStreams(connection: Connection): boolean {
    const { session, limit, peak } = connection;
    return 4 * peak < limit && this.#targetOf(connection) < limit && !session.pendingSettingsAck;
  }

  /**
   * A client may be silent because it is preparing a burst, or the burst may be waiting to be read.
   * The response to a ping arrives after those calls.
   */
  #halveAfterPing(connection: Connection): void {
    if (connection.isPinged || connection.session.destroyed) return;
    connection.isPinged = true;
    connection.session.ping((error) => {
      connection.isPinged = false;
      if (!error && this.#hasSpareStreams(connection))
        this.#announce(connection, Math.max(connection.limit >> 1, MIN_STREAMS));
    });
  }

  /** The limit that the connection should have. It leaves at least half of a share for its calls. */
  #targetOf(connection: Connection): number {
    const { size } = this.#busy.has(connection) ? this.#busy : this.#connections;
    let target = this.#shareAmong(size);
    const needed = connection.lasting + target / 2;
    while (target < needed && target < MAX_STREAMS) target *= 2;
    return target;
  }

  /** Divides half of the capacity, and rounds down to a power of two. */
  #shareAmong(connections: number): number {
    const share = Math.max(MIN_STREAMS, Math.min(this.#capacity / 2 / connections, MAX_STREAMS));
    return 1 << (31 - Math.clz32(share));
  }

  #announce(connection: Connection, limit: number): void {
    if (limit === connection.limit || connection.session.destroyed) return;
    connection.limit = limit;
    connection.announcedAtMs = this.ports.clock.monotonicMs();
    connection.session.settings({ maxConcurrentStreams: limit });
  }
}

/** Whether the client knows its limit, and cannot open a stream until the node ends one. */
function isFull({ session, streams, limit }: Connection): boolean {
  if (session.pendingSettingsAck) return false;
  let open = 0;
  // A stream emits `close` some time after the client may have learned of its end.
  for (const stream of streams) if (!stream.closed) open++;
  return open >= limit;
}
