// Logs changes of the gateway's connections to the nodes, and builds the gateway's metrics.
//
// The gateway has one SDK client (`IdentityClient`) for each identity that it acts as.

import { viewOf } from '../../src/client/internal.js';
import { KvError } from '../../src/core/errors.js';
import { RELEASE } from '../../src/release.js';
import { formatPrometheusText, metric } from '../monitoring/prometheus-text.js';
import type { IdentityClient } from './clients.js';
import { findUnreadyReason, type GatewayContext } from './context.js';
import { toTokenError } from './problem.js';

/** Logs when a node is lost or back, and when the nodes reject an identity or accept it again. */
export class LinkMonitor {
  readonly #lostNodes = new Set<string>();

  constructor(private readonly context: GatewayContext) {}

  check(): void {
    const { clients, log } = this.context;
    for (const client of clients.all) this.#checkIdentity(client);
    const accepted = clients.all.filter(({ rejection }) => rejection === undefined);
    for (const [peer, isConnected] of findConnectedNodes(accepted)) {
      const wasConnected = !this.#lostNodes.has(peer);
      if (isConnected === wasConnected) continue;
      if (isConnected) {
        this.#lostNodes.delete(peer);
        log.write('info', 'gateway.node-connected', `${peer} is connected again`, { peer });
      } else {
        this.#lostNodes.add(peer);
        log.write('warn', 'gateway.node-lost', `${peer} is not connected`, { peer });
      }
    }
  }

  /**
   * Updates `client.rejection`. With `--tokens`, a new rejection also ends the identity's watches
   * and waits for locks or jobs, by aborting `client.nextRejection`.
   */
  #checkIdentity(client: IdentityClient): void {
    const { flags, log } = this.context;
    const { name: identity, kv, isConnected } = client;
    // Why no node is connected. Any code but UNAVAILABLE means that the nodes refuse the identity.
    const code = viewOf(kv).connection.unreachableCode();
    if (isConnected && client.rejection) {
      client.rejection = undefined;
      log.write('info', 'gateway.identity-accepted', `the nodes accept ${identity} again`, {
        identity,
      });
    } else if (!isConnected && !client.rejection && code !== 'UNAVAILABLE') {
      const message = `the nodes reject ${identity}: ${client.describeUnreachable()}`;
      client.rejection = new KvError(code, message);
      log.write('error', 'gateway.identity-rejected', message, { identity, code });
      const tokenError = flags.tokens === undefined ? undefined : toTokenError(client.rejection);
      if (tokenError === undefined) return;
      client.nextRejection.abort(tokenError);
      client.nextRejection = new AbortController();
    }
  }
}

/** Returns each member's id, and whether any of the clients is connected to it. */
function findConnectedNodes(clients: readonly IdentityClient[]): Map<string, boolean> {
  const nodes = new Map<string, boolean>();
  for (const { members } of clients)
    for (const { id, connected } of members) nodes.set(id, connected || nodes.get(id) === true);
  return nodes;
}

export function formatGatewayMetrics(context: GatewayContext): string {
  const { clients, connections, https, metrics } = context;
  // Two files may hold certificates with one name, and must not give two samples with equal labels.
  const names = [...new Set(clients.all.map(({ name }) => name))];
  const byIdentity = (read: (client: IdentityClient) => number) =>
    names.map((identity) => ({
      labels: { identity },
      value: clients.all.reduce((sum, each) => sum + (each.name === identity ? read(each) : 0), 0),
    }));
  const all = [
    metric('info', 'Always 1. The label names the release.', [
      { labels: { release: RELEASE }, value: 1 },
    ]),
    metric(
      'ready',
      '0 while /health/ready fails.',
      Number(findUnreadyReason(context) === undefined),
    ),
    metric(
      'unreadable_token_files',
      'Files of tokens that cannot be read. Their tokens are refused.',
      clients.unreadableFiles,
    ),
    metric(
      'https_files_invalid',
      '1 while the file of --tls-cert, --tls-key or --client-ca cannot be used.',
      Number(https !== undefined && (https.isCertificateOutdated || https.refusesAllClients)),
    ),
    ...metrics.report(),
    metric(
      'requests_in_flight',
      'Requests in flight, without watches and waits.',
      byIdentity(({ usage }) => usage.requests + usage.leaseRequests),
    ),
    metric(
      'long_requests_in_flight',
      'Watches, and waits for locks and jobs.',
      byIdentity(({ usage }) => usage.longRequests),
    ),
    metric(
      'buffered_bytes',
      'Size of the bodies in flight.',
      byIdentity(({ usage }) => usage.bufferedBytes),
    ),
    metric('connections', 'Open connections of HTTP clients.', connections.size),
    metric(
      'identity_connected',
      '0 if the identity is connected to no node.',
      byIdentity(({ isConnected }) => Number(isConnected)),
    ),
    metric(
      'node_connected',
      '0 if the gateway is not connected to the node.',
      Array.from(findConnectedNodes(clients.all), ([peer, isConnected]) => ({
        labels: { peer },
        value: Number(isConnected),
      })),
    ),
    metric(
      'certificate_expiry_timestamp_seconds',
      'When the HTTPS certificate expires.',
      https === undefined ? [] : https.expiresAtMs / 1_000,
    ),
  ];
  return formatPrometheusText(
    all.map((each) => ({ ...each, name: `quorate_gateway_${each.name}` })),
    {},
  );
}
