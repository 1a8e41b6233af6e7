import { formatItems } from '../output/format.js';
import type { Clients } from './clients.js';
import type { ClientCertificates } from './client-certificates.js';
import type { Connections } from './connections.js';
import type { GatewayFlags } from './flags.js';
import type { GatewayLog } from './gateway-log.js';
import type { HttpsFiles } from './https-files.js';
import type { Load } from './admission.js';
import type { RouteMetrics } from './route-metrics.js';
import type { WriteTurns } from './write-phases.js';

/** What all requests of one gateway share. */
export interface GatewayContext {
  readonly flags: GatewayFlags;
  readonly clients: Clients;
  readonly connections: Connections;
  readonly certificates: ClientCertificates;
  /** Undefined for plain HTTP. */
  readonly https: HttpsFiles | undefined;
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
export function findUnreadyReason(context: GatewayContext): string | undefined {
  const { clients, https, stopping } = context;
  if (stopping.aborted) return 'the gateway is stopping';
  if (https?.refusesAllClients) return 'the gateway cannot use --client-ca; see its log';
  if (clients.all.some(({ isConnected }) => isConnected)) return undefined;
  const [first] = clients.all;
  if (first) return `no node is connected: ${first.describeUnreachable()}`;
  return describeUnreadableTokens(clients) ?? 'no identity has a token';
}

/**
 * Returns which of its files the gateway cannot use. That alone leaves it ready, or one client's
 * file could stop all gateways. It names no path, because health checks need no token.
 */
export function findDegradedReason({ clients, https }: GatewayContext): string | undefined {
  const certificateReason = https?.isCertificateOutdated
    ? 'the gateway cannot use --tls-cert or --tls-key, and keeps the previous ones; see its log'
    : undefined;
  return describeUnreadableTokens(clients) ?? certificateReason;
}

function describeUnreadableTokens(clients: Clients): string | undefined {
  if (clients.unreadableFiles === 0) return undefined;
  return `the gateway cannot read ${formatItems(clients.unreadableFiles, 'file')} of tokens; see its log`;
}
