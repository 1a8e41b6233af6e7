// Service discovery. Each instance registers its URL with a TTL, and keeps renewing it. Consumers
// read a local copy. With `serveStale`, a disconnected consumer keeps the instances that it knows.

import type { Kv } from 'quorate';

export function discovery(kv: Kv<string>, log: (line: string) => void, ttlMs = 15_000) {
  const instancesOf = (service: string) => kv.namespace(`service/${encodeURIComponent(service)}/`);
  return {
    async register(service: string, id: string, url: string) {
      const instances = instancesOf(service);
      const renew = () => instances.put(id, url, { ttlMs });
      await renew();
      const timer = setInterval(() => {
        renew().catch((error: Error) => log(`${id} was not renewed: ${error.message}`));
      }, ttlMs / 3);
      return {
        async deregister() {
          clearInterval(timer);
          await instances.delete(id);
        },
      };
    },
    async discover(service: string) {
      const copy = await instancesOf(service).cached({
        serveStale: true,
        timeoutMs: 10_000,
        onChange: (id, url) => log(url === undefined ? `${id} is gone` : `${id} is at ${url}`),
      });
      return { urls: () => Array.from(copy, ([, url]) => url), close: () => copy.close() };
    },
  };
}
