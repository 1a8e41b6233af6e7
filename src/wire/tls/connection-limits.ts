export const CONNECTION_LIMITS = {
  /** Connections that have not proved an identity yet. */
  strangers: 256,
  strangersPerAddress: 64,
  proveWithinMs: 5_000,
  /** A handshake with a stranger takes about 1 ms of CPU. */
  handshakesPerSecond: 100,
  /** Connections of clients with an identity. One name may have half of them. */
  clients: 4_096,
  /** A connection without a stream is closed after this time. gRPC opens it again when needed. */
  idleMs: 300_000,
  /** How often the node looks at its identity file, and at the dates of certificates in use. */
  lookMs: 5_000,
  /** Connections are retired at a random moment within this time, so that few reconnect at once. */
  retireWithinMs: 45_000,
  /** How long the calls of a retired connection may still take. */
  retireGraceMs: 10_000,
  /**
   * A client shows a renewed certificate only when it connects. So while the node warns about its
   * certificate, its connection is retired at this age.
   */
  recheckMs: 3_600_000,
};

export type ConnectionLimits = Readonly<typeof CONNECTION_LIMITS>;
