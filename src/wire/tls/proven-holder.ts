import type { TLSSocket } from 'node:tls';
import { dateProblem, holderOf, URI_RULE, type Holder } from './certificate.js';

/** Who the other side of a handshake is, or why it has no valid identity of `cluster`. */
export function provenHolder(socket: TLSSocket, cluster: string, nowMs: number): Holder | string {
  const certificate = socket.getPeerX509Certificate();
  if (certificate === undefined) return 'no certificate was presented';
  const holder = holderOf(certificate);
  if (holder === undefined) return `the certificate must have ${URI_RULE}`;
  const whose = `the certificate of ${holder.name}`;
  if (holder.cluster !== cluster) {
    return `${whose} belongs to cluster ${holder.cluster}, not to ${cluster}`;
  }
  // OpenSSL reports only the last problem that it finds: of a forged certificate, perhaps only that
  // it has expired. So no error is forgiven.
  if (socket.authorized) return holder;
  const code = String(socket.authorizationError);
  return (
    dateProblem(holder.name, holder, nowMs) ??
    (code === 'INVALID_PURPOSE'
      ? `${whose}, with the role ${holder.role}, was not issued for this side of a connection`
      : `${whose} is not signed by a trusted and valid CA (${code})`)
  );
}
