// A minimal HTTP client, with which a node posts trace spans to an OpenTelemetry collector.

import { request as requestHttp, type IncomingMessage } from 'node:http';
import { request as requestHttps } from 'node:https';
import type { SecureContextOptions } from 'node:tls';
import { promisify } from 'node:util';
import { gzip } from 'node:zlib';

const MAX_RESPONSE_BYTES = 64 * 1024;

export interface PostTarget {
  readonly url: URL;
  /** These may contain secrets. */
  readonly headers: Readonly<Record<string, string>>;
  /** Whether to compress the request body with gzip. */
  readonly isGzip: boolean;
  readonly tls: SecureContextOptions;
}

export interface PostResponse {
  readonly status: number;
  /** The value of the Retry-After header. */
  readonly retryAfter: string | undefined;
  /** The body is truncated if it is too long, or if the connection closes early. */
  readonly body: Buffer;
}

/**
 * Sends one POST request, without retries or redirects. Unlike `fetch`, it accepts custom TLS
 * certificates.
 */
export async function httpPost(
  { url, headers: targetHeaders, isGzip, tls }: PostTarget,
  payload: Uint8Array,
  signal: AbortSignal,
): Promise<PostResponse> {
  const requestBody = isGzip ? await promisify(gzip)(payload) : payload;
  const headers = { ...targetHeaders, ...(isGzip && { 'content-encoding': 'gzip' }) };
  const request = url.protocol === 'https:' ? requestHttps : requestHttp;
  const response = await new Promise<IncomingMessage>((resolve, reject) => {
    request(url, { method: 'POST', headers, signal, ...tls }, resolve)
      .on('error', reject)
      .end(requestBody);
  });
  let body = Buffer.alloc(0);
  response.on('data', (chunk: Buffer) => {
    body = Buffer.concat([body, chunk]);
    if (body.length > MAX_RESPONSE_BYTES) response.destroy();
  });
  await new Promise((resolve) => void response.on('close', resolve));
  return { status: response.statusCode ?? 0, retryAfter: response.headers['retry-after'], body };
}
