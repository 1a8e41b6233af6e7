/** The options of `kvctl gateway`. Durations are in milliseconds. */
export interface GatewayFlags {
  readonly port: number;
  readonly host: string;
  /** Further names that the Host header may have, in lowercase. */
  readonly allowHost: readonly string[];
  /** The folder with the identities and their token files. */
  readonly tokens?: string;
  readonly tlsCert?: string;
  readonly tlsKey?: string;
  readonly clientCa?: string;
  readonly behindTlsProxy?: true;
  /** Lets callers on loopback use the gateway's identity without authentication. */
  readonly insecure?: true;
  readonly metricsPort?: { readonly host: string; readonly port: number };
  readonly idleTimeout: number;
  /** How long the result of a request with an Idempotency-Key is kept. */
  readonly idempotencyTtl: number;
  /** How long the gateway keeps accepting connections after SIGTERM. */
  readonly stopDelay: number;
}

export const DEFAULT_FLAGS = {
  host: '127.0.0.1',
  allowHost: [],
  // Longer than the minute for which proxies commonly keep a connection. If the gateway closed it
  // first, the proxy might be sending a request on it.
  idleTimeout: 75_000,
  idempotencyTtl: 86_400_000,
  stopDelay: 0,
} as const satisfies Partial<GatewayFlags>;
