// How a node tells a client why it is closing a connection before HTTP/2 starts. The node sends one
// line of text, `NODE KIND: REASON`, and the client looks for it in the first bytes that it
// receives.

import type { Socket } from 'node:net';
import { KvError } from '../../core/errors.js';

/** Why a node closes a connection before HTTP/2 begins. */
export interface Refusal {
  /**
   * `is full` means that the identity is valid but a connection limit was reached, so a later
   * attempt may succeed.
   */
  readonly kind: 'refused' | 'is full';
  readonly reason: string;
}

const REFUSAL_LINE = /^[\w.-]{1,64} (refused|is full): [ -~]{1,400}/;

/**
 * The signal that the node has no capacity for a handshake: the fatal TLS alert `internal_error`,
 * and the error code that OpenSSL reports for it. Before a handshake, a TLS client understands
 * nothing else.
 */
export const OVERLOAD_ALERT = {
  alert: Buffer.from('15030300020250', 'hex'),
  code: 'ERR_SSL_TLSV1_ALERT_INTERNAL_ERROR',
};

/** A TLS alert cannot carry a reason, so the node sends a line of text. */
export function formatRefusal(nodeId: string, { kind, reason }: Refusal): string {
  return `${nodeId} ${kind}: ${reason}\n`;
}

/**
 * Parses the first bytes from a node. Returns the error that they describe, or undefined if they
 * are not a refusal.
 */
export function parseRefusal(bytes: Buffer, endpoint: string): KvError | undefined {
  const text = bytes.toString('latin1');
  const match = REFUSAL_LINE.exec(text);
  if (match === null) return detectHttp1Response(text, endpoint);
  const code = match[1] === 'refused' ? 'UNAUTHENTICATED' : 'OVERLOADED';
  return new KvError(code, match[0], { node: endpoint });
}

/**
 * Returns an error if the text is an HTTP/1 response, from a web server or proxy that does not
 * support HTTP/2 on this port.
 */
function detectHttp1Response(text: string, endpoint: string): KvError | undefined {
  const status = /^HTTP\/1\.[01] ([ -~]{3,60})/.exec(text)?.[1];
  if (status === undefined) return undefined;
  const server = /^server: *([ -~]{1,60})/im.exec(text)?.[1] ?? 'a web server or proxy';
  const message = `${endpoint}: ${server} answered HTTP ${status} in HTTP/1; it must forward TCP or gRPC`;
  return new KvError('UNAVAILABLE', message, { node: endpoint });
}

/**
 * Resolves with the first bytes that arrive, without consuming them. Rejects if the socket closes
 * first.
 */
export function peek(socket: Socket): Promise<Buffer> {
  return new Promise((resolve, reject) => {
    const onClose = (): void => reject(new Error('it closed the connection'));
    socket.on('error', reject).once('close', onClose);
    socket.once('readable', () => {
      const bytes = socket.read() as Buffer | null;
      // The socket has ended. An `error` event, which is more informative, or a `close` event
      // follows.
      if (bytes === null) return;
      socket.off('close', onClose).unshift(bytes);
      resolve(bytes);
    });
  });
}
