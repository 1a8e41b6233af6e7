import type { TLSSocket } from 'node:tls';
import { dateProblem, holderOf, URI_RULE, type Holder } from './certificate.js';

/**
 * Verifies the other side's certificate after a TLS handshake, on both client and server. Returns
 * its holder (cluster, role and name), or a string that explains why it is not a valid identity of
 * `cluster`.
 */
export function provenHolder(socket: TLSSocket, cluster: string, nowMs: number): Holder | string {
  const certificate = socket.getPeerX509Certificate();
  if (certificate === undefined) return 'no certificate was presented';
  const holder = holderOf(certificate);
  if (holder === undefined) return `the certificate must have ${URI_RULE}`;
  const whose = `the certificate of ${holder.name}`;
  if (holder.cluster !== cluster) {
    return `${whose} belongs to cluster ${holder.cluster}, not to ${cluster}`;
  }
  // OpenSSL reports only the last problem that it finds. For a forged certificate, that may be
  // merely that it has expired. So no error is ever ignored.
  if (socket.authorized) return holder;
  const code = String(socket.authorizationError);
  return (
    dateProblem(holder.name, holder, nowMs) ??
    (code === 'INVALID_PURPOSE'
      ? `${whose}, with the role ${holder.role}, was not issued for this side of a connection`
      : `${whose} is not signed by a trusted and valid CA (${code})`)
  );
}
