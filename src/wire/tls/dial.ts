import { once } from 'node:events';
import type { Socket } from 'node:net';
import { connect as connectTls, type TLSSocket } from 'node:tls';
import { KvError } from '../../core/errors.js';
import { systemClock } from '../../io/ports/clock.js';
import { NODE_ROLE, type CertificateHolder } from './certificate.js';
import type { IdentitySource } from './identity-source.js';
import { verifyPeerCertificate } from './verify-peer-certificate.js';
import { OVERLOAD_ALERT, peek, parseRefusal } from './refusal.js';

/** The identity with which the connecting side authenticates, and what it requires of the node. */
export interface DialOptions {
  readonly identity: IdentitySource;
  /**
   * Further checks on a verified node of this cluster. Returns the reason to refuse it, or
   * undefined.
   */
  readonly admit?: (holder: CertificateHolder, socket: TLSSocket) => string | undefined;
  /**
   * Whether to continue without TLS if the node does not use it. Only for connections between
   * nodes, during a migration to TLS.
   */
  readonly allowPlain?: boolean;
}

/** Hands each new socket to the caller, so that the caller can destroy it at any time. */
export type TrackSocket = <S extends Socket>(socket: S) => S;

/** Marks the UNAUTHENTICATED errors in which this side refuses the node, and not the reverse. */
export const NODE_NOT_TRUSTED = 'is not trusted';

/** OpenSSL's error codes for a response that is not TLS. */
const NOT_TLS = /^ERR_SSL_(?:WRONG_VERSION_NUMBER|PACKET_LENGTH_TOO_LONG)$/;

/**
 * Performs the client side of mutual TLS on a new TCP connection, and resolves when both sides have
 * accepted each other. Nothing but the handshake is sent before then. Rejects with a KvError if
 * either side refuses. If the node does not use TLS and `allowPlain` is set, it resolves with a new
 * plain connection from `openPlainSocket` instead.
 *
 * Always destroy a TLS socket before its underlying TCP socket. Otherwise Node.js 20 frees the TLS
 * state immediately, even during a callback of that socket, and crashes when the callback returns.
 * Any code after an `await` may be running in such a callback.
 */
export async function dial(
  tcp: Socket,
  endpoint: string,
  options: DialOptions,
  trackSocket: TrackSocket,
  openPlainSocket: () => Promise<Socket>,
): Promise<Socket> {
  // Reload the identity file. `context` holds its key and certificates, and is replaced if they
  // change.
  const { context, holder: self } = options.identity.refresh();
  const refuse = (reason: string): KvError =>
    new KvError('UNAUTHENTICATED', `${endpoint} ${NODE_NOT_TRUSTED}: ${reason}`, {
      node: endpoint,
    });
  const socket = trackSocket(
    connectTls({
      socket: tcp,
      secureContext: context,
      ALPNProtocols: ['h2'],
      // `verifyPeerCertificate` rejects whatever OpenSSL has not verified, and gives a reason.
      rejectUnauthorized: false,
      // The certificate's URI is checked instead of the host name, because members can change
      // address.
      checkServerIdentity: () => undefined,
    }),
  );
  try {
    await once(socket, 'secureConnect');
    // A handshake that began before a certificate rotation may rely on a CA that is no longer
    // trusted.
    if (options.identity.identity.context !== context)
      throw new Error('the identity file was replaced during the handshake');
    // The result is the identity in the node's certificate, or a string that says why it is
    // invalid.
    const holder = verifyPeerCertificate(socket, self.cluster, systemClock.wallMs());
    if (typeof holder === 'string') throw refuse(holder);
    if (holder.role !== NODE_ROLE)
      throw refuse(`${holder.name} has the role ${holder.role}, not node`);
    const reason = options.admit?.(holder, socket);
    if (reason !== undefined) throw refuse(reason);
    // In TLS 1.3, the node verifies the client only after the client's handshake has completed. It
    // then either starts HTTP/2 or sends a refusal, so peek at its first bytes.
    const refusal = parseRefusal(await peek(socket), endpoint);
    if (refusal !== undefined) throw refusal;
    return socket;
  } catch (error) {
    socket.destroy();
    const { code = '' } = error as NodeJS.ErrnoException;
    // A node that has no capacity for a handshake sends this TLS alert.
    if (code === OVERLOAD_ALERT.code)
      throw new KvError('OVERLOADED', `${endpoint} has too many new connections`, {
        node: endpoint,
      });
    if (!NOT_TLS.test(code)) throw error;
    if (options.allowPlain !== true) {
      throw refuse(
        'it answers without TLS. Start that node with --identity, or connect without one',
      );
    }
    return openPlainSocket();
  }
}
