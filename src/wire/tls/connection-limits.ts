/**
 * The limits and timeouts for connections to a node that uses TLS. To retire a connection is to
 * close it gracefully, so that the other side reconnects and its certificate is checked again.
 */
export const CONNECTION_LIMITS = {
  /**
   * The maximum number of connections that have not authenticated yet, in total and per IP address.
   */
  unauthenticated: 256,
  unauthenticatedPerAddress: 64,
  /** A connection that has not authenticated within this time is closed. */
  authenticateWithinMs: 5_000,
  /** The rate limit on new TLS handshakes, each of which takes about 1 ms of CPU. */
  handshakesPerSecond: 100,
  /**
   * The maximum number of authenticated client connections. One client name may have half of them.
   */
  clients: 4_096,
  /**
   * A connection without a stream is closed after this time. gRPC clients reconnect when they need
   * to.
   */
  idleMs: 300_000,
  /** How often the node checks its identity file, and the expiry of the certificates in use. */
  checkIntervalMs: 5_000,
  /** Connections are retired at a random moment within this time, so that few reconnect at once. */
  retireWithinMs: 45_000,
  /** How long the calls in flight on a retired connection may take to finish. */
  retireGraceMs: 10_000,
  /**
   * A client presents a renewed certificate only when it connects. So while its certificate is
   * close to expiry, its connection is retired at this age.
   */
  recheckMs: 3_600_000,
};

export type ConnectionLimits = Readonly<typeof CONNECTION_LIMITS>;
