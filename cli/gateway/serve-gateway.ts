// Starts a gateway, reloads its token and certificate files, and stops it gracefully.

import { once } from 'node:events';
import type { Server } from 'node:http';
import type { Server as SecureServer } from 'node:https';
import { setTimeout as sleep } from 'node:timers/promises';
import { messageOf } from '../../src/core/errors.js';
import { systemTimers } from '../../src/io/ports/timers.js';
import type { Settings } from '../options/settings.js';
import { refusalError } from '../output/failure.js';
import { formatItems } from '../output/format.js';
import { writeData } from '../output/output.js';
import { ignoreServerSignals } from '../process/server-signals.js';
import { listenForInterrupt } from '../process/interruption.js';
import { serveProbes, type MetricsServer } from '../monitoring/metrics-server.js';
import { createNodeLog } from '../monitoring/node-log.js';
import { ClientCertificates } from './client-certificates.js';
import { connectClients } from './clients.js';
import { Connections } from './connections.js';
import { findDegradedReason, findUnreadyReason, type GatewayContext } from './context.js';
import type { GatewayFlags } from './flags.js';
import { GatewayLog } from './gateway-log.js';
import { createHttpServer, listen, stopAccepting } from './http-server.js';
import { HttpsFiles } from './https-files.js';
import { AdmissionControl } from './admission.js';
import { formatGatewayMetrics, LinkMonitor } from './monitor.js';
import { RouteMetrics } from './route-metrics.js';
import { checkCallersAuthenticate, checkListenFlags } from './security.js';
import { WritePhases } from './write-phases.js';

/** How often the files, the clients' certificates and the links to the nodes are checked. */
const CHECK_INTERVAL_MS = 1_000;

/**
 * Connects to the cluster, prints the gateway's URL, and serves until the process is interrupted.
 */
export async function serveGateway(settings: Settings, flags: GatewayFlags): Promise<void> {
  checkListenFlags(flags);
  checkCallersAuthenticate(flags, settings.identity?.identity);
  const https = HttpsFiles.load(flags, settings.identity?.identity);
  const log = new GatewayLog(createNodeLog({ logLevel: 'info', logFormat: 'json' }), systemTimers);
  ignoreServerSignals((signal) => {
    const message = `${signal}: ignored. The gateway reads its files every second. To change its options, restart it`;
    log.write('info', 'gateway.signalled', message, { signal });
  });
  const clients = await connectClients(settings, flags.tokens, log);
  // With `once`, a second signal ends the process without waiting.
  using interrupt = listenForInterrupt('once');
  const draining = new AbortController();
  const connections = new Connections(log);
  const certificates = new ClientCertificates(connections);
  const context: GatewayContext = {
    flags,
    clients,
    log,
    connections,
    certificates,
    https,
    admission: new AdmissionControl(() => clients.all.length),
    metrics: new RouteMetrics(),
    writePhases: new WritePhases(systemTimers),
    stopping: interrupt.signal,
    draining: draining.signal,
  };
  certificates.setCas(https?.clientCas ?? []);
  const server = createHttpServer(context, https?.options);
  const links = new LinkMonitor(context);
  const checks = setInterval(() => {
    clients.refresh();
    links.check();
    if (https === undefined) return;
    if (https.reload(log)) (server as SecureServer).setSecureContext(https.options);
    certificates.setCas(https.clientCas);
    certificates.closeInvalid(Date.now());
  }, CHECK_INTERVAL_MS);
  let metricsServer: MetricsServer | undefined;
  try {
    const url = `${https ? 'https' : 'http'}://${await listen(server, flags)}`;
    metricsServer = await startMetricsServer(context);
    const reason = findUnreadyReason(context);
    const state = reason === undefined ? 'is ready' : `listens, but ${reason}`;
    const started = `The gateway ${state}. /openapi.json describes its API. Press Ctrl-C to stop.`;
    log.write('info', 'gateway.started', started, { url });
    await writeData(`${url}\n`);
    if (!interrupt.signal.aborted) await once(interrupt.signal, 'abort');
    const inFlight = formatItems(context.admission.inFlight, 'request');
    log.write('info', 'gateway.stopping', `Stopping, with ${inFlight} in flight.`);
    // The readiness check fails from now on. The delay lets load balancers notice that.
    await sleep(flags.stopDelay);
    // Ends all watches and waits.
    draining.abort();
    await drain(server, context, settings.timeoutMs);
  } finally {
    clearInterval(checks);
    server.close().closeAllConnections();
    metricsServer?.close();
    await Promise.all(clients.all.map(({ kv }) => kv.close()));
    log.flush();
  }
}

async function startMetricsServer(context: GatewayContext): Promise<MetricsServer | undefined> {
  const { metricsPort } = context.flags;
  if (metricsPort === undefined) return undefined;
  return serveProbes(metricsPort.port, metricsPort.host, async (path) => {
    if (path === '/metrics') return { isOk: true, text: formatGatewayMetrics(context) };
    const reason = findUnreadyReason(context);
    if (reason !== undefined) return { isOk: false, text: `${reason}\n` };
    const degraded = findDegradedReason(context);
    return { isOk: true, text: degraded === undefined ? 'ok\n' : `degraded: ${degraded}\n` };
  }).catch((error: unknown) => {
    const message = `the gateway cannot start: --metrics-port: ${messageOf(error)}`;
    throw refusalError('CANNOT_LISTEN', message, 'Choose another --metrics-port.');
  });
}

/** Stops accepting connections, and waits for the requests in flight. */
async function drain(server: Server, context: GatewayContext, timeoutMs: number): Promise<void> {
  const { admission, log } = context;
  await stopAccepting(server);
  // Renewing or releasing a lock takes two requests to the cluster, hence twice the timeout.
  await Promise.race([admission.waitUntilIdle(), sleep(2 * timeoutMs, undefined, { ref: false })]);
  if (admission.inFlight === 0) return;
  const message = `${formatItems(admission.inFlight, 'request')} did not finish in time. A write among them may have taken effect.`;
  log.write('warn', 'gateway.stopping', message);
}
