import { once } from 'node:events';
import { createServer, type IncomingHttpHeaders } from 'node:http';
import type { AddressInfo } from 'node:net';
import { buffer } from 'node:stream/consumers';
import { gunzipSync } from 'node:zlib';

/** Status 0 closes the connection instead. */
type Answer = readonly [status: number, body?: string | Buffer, headers?: Record<string, string>];

/** An OTLP endpoint that keeps what is posted to it. It repeats the last of its `answers`. */
export async function startCollector(...answers: Answer[]) {
  const posts: { path: unknown; type: unknown; body: string }[] = [];
  const requests: { headers: IncomingHttpHeaders; bytes: Buffer }[] = [];
  const server = createServer((request, response) => {
    const keep = (sent: Buffer): void => {
      const { url, headers } = request;
      const bytes = headers['content-encoding'] === 'gzip' ? gunzipSync(sent) : sent;
      const [status, body = '{}', extra] = answers[posts.length] ?? answers.at(-1) ?? [200];
      posts.push({ path: url, type: headers['content-type'], body: bytes.toString() });
      requests.push({ headers, bytes });
      if (status === 0) response.destroy();
      else response.writeHead(status, extra).end(body);
    };
    buffer(request).then(keep, () => response.destroy());
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  return {
    posts,
    requests,
    url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
    [Symbol.dispose]: () => server.close().closeAllConnections(),
  };
}
