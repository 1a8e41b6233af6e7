import type { TLSSocket } from 'node:tls';
import {
  checkValidityPeriod,
  parseHolder,
  URI_RULE,
  type CertificateHolder,
} from './certificate.js';

/**
 * Verifies the other side's certificate after a TLS handshake, on both client and server. Returns
 * its holder (cluster, role and name), or a string that explains why it is not a valid identity of
 * `cluster`.
 */
export function verifyPeerCertificate(
  socket: TLSSocket,
  cluster: string,
  nowMs: number,
): CertificateHolder | string {
  const certificate = socket.getPeerX509Certificate();
  if (certificate === undefined) return 'no certificate was presented';
  const holder = parseHolder(certificate);
  if (holder === undefined) return `the certificate must have ${URI_RULE}`;
  const subject = `the certificate of ${holder.name}`;
  if (holder.cluster !== cluster) {
    return `${subject} belongs to cluster ${holder.cluster}, not to ${cluster}`;
  }
  // `authorized` means that OpenSSL found no problem at all. No kind of problem may be tolerated,
  // not even expiry: OpenSSL reports only the last one that it finds, so a forged certificate may
  // be reported as merely expired. The rest only chooses the message.
  if (socket.authorized) return holder;
  const code = String(socket.authorizationError);
  return (
    checkValidityPeriod(holder.name, holder, nowMs) ??
    (code === 'INVALID_PURPOSE'
      ? `${subject}, with the role ${holder.role}, was not issued for this side of a connection`
      : `${subject} is not signed by a trusted and valid CA (${code})`)
  );
}
