/** The options of `kvctl gateway`. Durations are in milliseconds. */
export interface GatewayFlags {
  readonly port: number;
  readonly host: string;
  /** In lowercase. */
  readonly allowHost: readonly string[];
  readonly tokens?: string;
  readonly tlsCert?: string;
  readonly tlsKey?: string;
  readonly clientCa?: string;
  readonly behindTlsProxy?: true;
  readonly metricsPort?: { readonly host: string; readonly port: number };
  readonly idleTimeout: number;
  readonly idempotencyTtl: number;
  readonly stopDelay: number;
}

export const DEFAULT_FLAGS = {
  host: '127.0.0.1',
  allowHost: [],
  // Proxies commonly keep connections for a minute, and must be the ones to close them.
  idleTimeout: 75_000,
  idempotencyTtl: 86_400_000,
  stopDelay: 0,
} as const satisfies Partial<GatewayFlags>;
