// The HTTP server behind the `--metrics-port` of a node or a gateway, for Prometheus and for
// liveness and readiness probes.

import { once } from 'node:events';
import { createServer, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { listenOptions } from '../../src/wire/server/listen.js';
import { PROMETHEUS_CONTENT_TYPE } from './prometheus-text.js';

export interface MetricsServer {
  readonly port: number;
  close(): void;
}

/** Produces the response for a path: `text` is its body, and its status is 503 unless `isOk`. */
type Probe = (path: '/metrics' | '/health/ready') => Promise<{ isOk: boolean; text: string }>;

/**
 * Serves `/metrics`, `/health/live` and `/health/ready`. Port 0 takes a free port.
 * Rejects if the port is in use.
 */
export async function serveProbes(
  port: number,
  host: string,
  probe: Probe,
): Promise<MetricsServer> {
  const server = createServer({ requireHostHeader: false }, (request, response) => {
    const [path] = (request.url ?? '').split('?', 1);
    respond(path, probe, response).catch((error: unknown) => {
      response.writeHead(500).end(`${String(error)}\n`);
    });
  });
  // The replacement strips the brackets of an IPv6 address.
  await once(server.listen(listenOptions(host.replace(/^\[|\]$/g, ''), port)), 'listening');
  // Accepting a connection fails while file descriptors are exhausted, which must not crash the
  // process.
  server.on('error', () => {});
  return {
    port: (server.address() as AddressInfo).port,
    close: () => server.close().closeAllConnections(),
  };
}

async function respond(path: string | undefined, probe: Probe, response: ServerResponse) {
  if (path === '/health/live') return response.end('ok\n');
  if (path !== '/health/ready' && path !== '/metrics')
    return response
      .writeHead(404)
      .end('Available paths: /metrics, /health/live and /health/ready.\n');
  const { isOk, text } = await probe(path);
  if (isOk && path === '/metrics') response.setHeader('content-type', PROMETHEUS_CONTENT_TYPE);
  return response.writeHead(isOk ? 200 : 503).end(text);
}
