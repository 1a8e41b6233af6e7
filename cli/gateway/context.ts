import type { Clients } from './clients.js';
import type { ClientCertificates } from './client-certificates.js';
import type { Connections } from './connections.js';
import type { GatewayFlags } from './flags.js';
import type { GatewayLog } from './gateway-log.js';
import type { Load } from './load.js';
import type { RouteMetrics } from './route-metrics.js';
import type { WriteTurns } from './write-turns.js';

/** What all requests of one gateway share. */
export interface GatewayContext {
  readonly flags: GatewayFlags;
  readonly clients: Clients;
  readonly connections: Connections;
  readonly certificates: ClientCertificates;
  readonly load: Load;
  readonly log: GatewayLog;
  readonly metrics: RouteMetrics;
  readonly turns: WriteTurns;
  /** Fires at SIGTERM. The gateway still serves, but asks its clients to go elsewhere. */
  readonly stopping: AbortSignal;
  /** Fires when the gateway stops accepting connections, and ends the long requests. */
  readonly draining: AbortSignal;
}

/** Returns why the gateway is not ready, or undefined if it is. */
export function findUnreadyReason({ clients, stopping }: GatewayContext): string | undefined {
  if (stopping.aborted) return 'the gateway is stopping';
  if (clients.all.some(({ isConnected }) => isConnected)) return undefined;
  const [first] = clients.all;
  return first ? `no node is connected: ${first.describeUnreachable()}` : 'no identity has a token';
}
