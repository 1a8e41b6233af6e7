// The web console's HTTP server. It serves the page's static files, and authenticates API calls
// before it dispatches them.

import { randomBytes, timingSafeEqual } from 'node:crypto';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http';
import { createRequire } from 'node:module';
import type { AddressInfo } from 'node:net';
import { CommandFailure, errorView, EXIT, refusalError, usageError } from '../output/failure.js';

/** Handles one call of api.ts. `input` is parsed JSON that has not been validated yet. */
export type Dispatch = (name: string, input: unknown) => Promise<unknown>;

const HOST = '127.0.0.1';
/** Exceeds the base64 size of the largest value that a cluster can be configured to accept. */
const MAX_BODY_BYTES = 24 * 1024 * 1024;

/** The files that are built from cli/ui/page. They hold no secrets, so they need no token. */
const FILES = [
  ['/', 'index.html', 'text/html; charset=utf-8'],
  ['/main.js', 'main.js', 'text/javascript; charset=utf-8'],
  ['/style.css', 'style.css', 'text/css; charset=utf-8'],
  ['/icon.svg', 'icon.svg', 'image/svg+xml'],
] as const;

const HEADERS = {
  'content-security-policy': [
    "default-src 'none'",
    ...['script', 'style', 'img', 'connect'].map((kind) => `${kind}-src 'self'`),
    ...['base-uri', 'form-action', 'frame-ancestors'].map((what) => `${what} 'none'`),
    // Makes the browser refuse to parse any string as markup.
    "require-trusted-types-for 'script'",
  ].join('; '),
  'cross-origin-opener-policy': 'same-origin',
  'cross-origin-resource-policy': 'same-origin',
  'x-content-type-options': 'nosniff',
  'referrer-policy': 'no-referrer',
  'cache-control': 'no-store',
};

const HTTP_STATUS_BY_CODE: Readonly<Record<string, number>> = {
  USAGE: 400,
  INVALID_ARGUMENT: 400,
  NO_TOKEN: 401,
  FORBIDDEN: 403,
  OTHER_SITE: 403,
  READ_ONLY: 403,
  NOT_FOUND: 404,
  NOT_POST: 405,
  CONFLICT: 409,
  INTERNAL: 500,
};

/**
 * Serves the page and its API on 127.0.0.1.
 *
 * Other users of the machine can reach the port, so each call needs a random token. The page sends
 * it in a header, because a cookie would also be sent to their ports. Other sites can make a
 * browser send requests here, even under their own host name (DNS rebinding), so the Host and
 * Origin headers must be ours.
 */
export async function startServer(port: number, dispatch: Dispatch) {
  const token = randomBytes(24).toString('base64url');
  const files = new Map<string, { body: Buffer; type: string }>(
    FILES.map(([path, name, type]) => {
      // package.json maps `#console/` to the folder of the built page, dist/bundle/ui.
      const body = readFileSync(createRequire(import.meta.url).resolve(`#console/${name}`));
      return [path, { body, type }];
    }),
  );
  const handleRequest = async (
    request: IncomingMessage,
    response: ServerResponse,
  ): Promise<void> => {
    const [path = ''] = (request.url ?? '').split('?');
    const file = request.method === 'GET' ? files.get(path) : undefined;
    // Files need only a local Host header. Origin is not checked for them, so that the page can
    // load and show why its calls fail.
    if (file !== undefined && hasLocalHostHeader(request))
      return send(response, 200, file.type, file.body);
    if (file !== undefined) {
      const { message, advice } = otherSiteError(request);
      return send(response, 403, 'text/plain; charset=utf-8', `Refused: ${message}.\n${advice}\n`);
    }
    const { host, origin = `http://${host}` } = request.headers;
    if (!hasLocalHostHeader(request) || origin !== `http://${host}`) throw otherSiteError(request);
    if (!path.startsWith('/api/')) throw refusalError('NOT_FOUND', 'page not found');
    if (request.method !== 'POST') throw refusalError('NOT_POST', 'calls must use POST');
    checkToken(request, token);
    sendJson(response, 200, await dispatch(path.slice('/api/'.length), await readJson(request)));
  };
  const server = createServer((request, response) => {
    handleRequest(request, response).catch((error: unknown) => {
      const view = errorView(error);
      sendJson(response, HTTP_STATUS_BY_CODE[view.code] ?? 503, view);
    });
  });
  await once(server.listen(port, HOST), 'listening').catch((cause: NodeJS.ErrnoException) => {
    const message = `cannot listen on ${HOST}:${port}`;
    const advice = 'Choose another --port, or omit it.';
    throw new CommandFailure(EXIT.error, cause.code ?? 'INTERNAL', message, advice, { cause });
  });
  return {
    // Browsers do not send the URL fragment, so the token appears in no log.
    address: `http://${HOST}:${(server.address() as AddressInfo).port}/#/cluster?token=${token}`,
    close: () => server.close().closeAllConnections(),
  };
}

/** Any port is accepted, because an SSH tunnel may end at another one. */
function hasLocalHostHeader({ headers: { host = '' } }: IncomingMessage): boolean {
  return /^(?:127\.0\.0\.1|localhost)(?::\d+)?$/.test(host);
}

function otherSiteError({ headers: { host, origin = host } }: IncomingMessage): CommandFailure {
  return refusalError(
    'OTHER_SITE',
    `the console accepts requests only from its own page at 127.0.0.1 or localhost, but this one came from ${origin}`,
    'It acts with your identity, so it does not work behind an HTTP proxy. Forward its port instead, for example with ssh -L PORT:127.0.0.1:PORT, and open the URL that the command printed.',
  );
}

function checkToken({ headers }: IncomingMessage, token: string): void {
  const actual = Buffer.from(headers.authorization ?? '');
  const expected = Buffer.from(`Bearer ${token}`);
  if (actual.length === expected.length && timingSafeEqual(actual, expected)) return;
  const advice = 'Open the full URL that the command printed. It changes at every start.';
  throw refusalError('NO_TOKEN', 'the token is missing or is not valid for this console', advice);
}

async function readJson(request: IncomingMessage): Promise<unknown> {
  const chunks: Buffer[] = [];
  let bytes = 0;
  // Reads even an oversized body to the end, because a disconnected client would not get the error.
  for await (const chunk of request as AsyncIterable<Buffer>) {
    bytes += chunk.length;
    if (bytes <= MAX_BODY_BYTES) chunks.push(chunk);
  }
  if (bytes > MAX_BODY_BYTES)
    throw usageError(`body: ${bytes} bytes, the limit is ${MAX_BODY_BYTES}`, '');
  try {
    return JSON.parse(Buffer.concat(chunks).toString());
  } catch {
    throw usageError('body: is not JSON', '');
  }
}

function sendJson(response: ServerResponse, status: number, body: unknown): void {
  send(response, status, 'application/json', JSON.stringify(body));
}

function send(response: ServerResponse, status: number, type: string, body: Buffer | string): void {
  response.writeHead(status, { ...HEADERS, 'content-type': type }).end(body);
}
