import { formatItems } from '../output/format.js';
import type { Clients } from './clients.js';
import type { ClientCertificates } from './client-certificates.js';
import type { Connections } from './connections.js';
import type { GatewayFlags } from './flags.js';
import type { GatewayLog } from './gateway-log.js';
import type { HttpsFiles } from './https-files.js';
import type { AdmissionControl } from './admission.js';
import type { RouteMetrics } from './route-metrics.js';
import type { WritePhases } from './write-phases.js';

/** What all requests of one gateway share. */
export interface GatewayContext {
  readonly flags: GatewayFlags;
  /** The connections to the cluster, one for each identity that the gateway acts as. */
  readonly clients: Clients;
  /** The connections of HTTP clients. `certificates` tracks their TLS certificates. */
  readonly connections: Connections;
  readonly certificates: ClientCertificates;
  /** Undefined for plain HTTP. */
  readonly https: HttpsFiles | undefined;
  /** Limits the requests and bytes in flight. */
  readonly admission: AdmissionControl;
  readonly log: GatewayLog;
  readonly metrics: RouteMetrics;
  /** Keeps a key's plain writes from overlapping with its LINEARIZABLE writes. */
  readonly writePhases: WritePhases;
  /** Fires at SIGTERM. The gateway still serves, but asks its clients to go elsewhere. */
  readonly stopping: AbortSignal;
  /** Fires when the gateway stops accepting connections. It ends all watches and waits. */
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
 * Describes the files that the gateway cannot use, or returns undefined if there are none. These
 * are token files, and the gateway's HTTPS certificate and key. The gateway stays ready despite
 * them, or one client's token file could take all gateways out of service. The text names no path,
 * because anyone may call the health checks.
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
