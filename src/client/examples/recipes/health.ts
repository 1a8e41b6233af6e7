// Answers health checks, and logs when the cluster is lost and regained.

import { createServer } from 'node:http';
import type { Kv, KvError } from 'quorate';

export function healthServer(kv: Kv<string>, log: (line: string) => void) {
  const monitor = kv.monitor({
    onLost: (error) => log(`lost the cluster: ${error.message}`),
    onRegained: () => log('regained the cluster'),
  });
  const server = createServer((request, response) => {
    if (request.url !== '/healthz') return void response.writeHead(404).end();
    kv.ping({ timeoutMs: 800 }).then(
      () => response.end('ok'),
      (error: KvError) => response.writeHead(503).end(error.code),
    );
  });
  return server.on('close', () => monitor.stop());
}
