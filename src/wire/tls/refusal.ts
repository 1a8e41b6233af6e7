import type { Socket } from 'node:net';
import { KvError } from '../../core/errors.js';

/** Why a node closes a connection before HTTP/2 begins. */
export interface Refusal {
  /** `is full`: the identity is good, and a later attempt may succeed. */
  readonly kind: 'refused' | 'is full';
  readonly why: string;
}

const LINE = /^[\w.-]{1,64} (refused|is full): [ -~]{1,400}/;

/**
 * Says that the node has no room for a handshake: the fatal TLS alert `internal_error`, and the
 * error code that OpenSSL makes of it. Before a handshake, a TLS client understands nothing else.
 */
export const NO_ROOM = {
  alert: Buffer.from('15030300020250', 'hex'),
  code: 'ERR_SSL_TLSV1_ALERT_INTERNAL_ERROR',
};

/** A TLS alert cannot carry a reason, so the node sends a line of text. */
export function refusalLine(nodeId: string, { kind, why }: Refusal): string {
  return `${nodeId} ${kind}: ${why}\n`;
}

/** The error for the first bytes from a node; undefined if they are no refusal. */
export function refusalIn(bytes: Buffer, endpoint: string): KvError | undefined {
  const text = bytes.toString('latin1');
  const match = LINE.exec(text);
  if (match === null) return http1In(text, endpoint);
  const code = match[1] === 'refused' ? 'UNAUTHENTICATED' : 'OVERLOADED';
  return new KvError(code, match[0], { node: endpoint });
}

/** A web server or proxy that does not speak HTTP/2 on this port. */
function http1In(text: string, endpoint: string): KvError | undefined {
  const status = /^HTTP\/1\.[01] ([ -~]{3,60})/.exec(text)?.[1];
  if (status === undefined) return undefined;
  const server = /^server: *([ -~]{1,60})/im.exec(text)?.[1] ?? 'a web server or proxy';
  const message = `${endpoint}: ${server} answered HTTP ${status} in HTTP/1; it must pass on TCP or gRPC`;
  return new KvError('UNAVAILABLE', message, { node: endpoint });
}

/** The first bytes that arrive, which stay there to be read. Rejects if the socket ends before. */
export function peek(socket: Socket): Promise<Buffer> {
  return new Promise((resolve, reject) => {
    const onClose = (): void => reject(new Error('it closed the connection'));
    socket.on('error', reject).once('close', onClose);
    socket.once('readable', () => {
      const bytes = socket.read() as Buffer | null;
      // The socket has ended. Its error, which says more, or its close follows.
      if (bytes === null) return;
      socket.off('close', onClose).unshift(bytes);
      resolve(bytes);
    });
  });
}
