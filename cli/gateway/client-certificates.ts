// Closes the connections whose client certificate is no longer valid. TLS checks a certificate only
// once, and a connection may stay open for months.

import { X509Certificate } from 'node:crypto';
import type { Socket } from 'node:net';
import { TLSSocket } from 'node:tls';
import { haveSameKey, parseValidity } from '../../src/wire/tls/certificate.js';
import type { Connections } from './connections.js';

/** What must stay valid for a connection to stay open. */
interface AcceptedChain {
  /** The earliest expiry of the client's certificate and its intermediate CAs. */
  readonly expiresAtMs: number;
  /**
   * The trusted CA in the client's chain. Its own expiry does not count, because `--client-ca` may
   * have a renewed certificate for the same key.
   */
  readonly ca: X509Certificate | undefined;
}

export class ClientCertificates {
  /** The contents of `--client-ca`. */
  #cas: readonly X509Certificate[] = [];
  readonly #chains = new Map<Socket, AcceptedChain>();

  constructor(private readonly connections: Connections) {}

  /** Remembers the certificate of a new connection, if it has one. */
  add(socket: Socket): void {
    const chain = readChain(socket);
    if (chain.length === 0) return;
    const caIndex = chain.findIndex((each) => this.#isTrusted(each, Date.now()));
    // The client's own certificate always counts, even if it is its own CA.
    const belowCa = chain.slice(0, Math.max(caIndex, 1));
    const expiresAtMs = Math.min(...belowCa.map(expiryOf));
    this.#chains.set(socket, { expiresAtMs, ca: chain[caIndex] });
    socket.once('close', () => this.#chains.delete(socket));
  }

  /** Sets the trusted CAs. The next {@link closeInvalid} applies them to open connections. */
  setCas(cas: readonly X509Certificate[]): void {
    if (cas === this.#cas) return;
    // A renewed CA has the same key, so it does not count as removed.
    const keepsAll = this.#cas.every((old) => cas.some((ca) => haveSameKey(ca, old)));
    // A TLS handshake in progress uses the old CAs, and could accept a client of a removed CA.
    if (!keepsAll) this.connections.closeHandshakes();
    this.#cas = cas;
  }

  closeInvalid(nowMs: number): void {
    const { connections } = this;
    for (const [socket, { expiresAtMs, ca }] of this.#chains) {
      if (expiresAtMs < nowMs)
        connections.close(socket, 'CERT_HAS_EXPIRED', 'its certificate has expired');
      else if (ca && !this.#isTrusted(ca, nowMs))
        connections.close(
          socket,
          'CERT_UNTRUSTED',
          'its CA has expired, or is no longer in --client-ca',
        );
    }
  }

  #isTrusted(certificate: X509Certificate, nowMs: number): boolean {
    return this.#cas.some((ca) => haveSameKey(ca, certificate) && expiryOf(ca) >= nowMs);
  }
}

function expiryOf(certificate: X509Certificate): number {
  return parseValidity(certificate).notAfterMs;
}

/** Returns the client's certificate followed by its CAs, or nothing if it has none. */
function readChain(socket: Socket): X509Certificate[] {
  if (!(socket instanceof TLSSocket && socket.authorized)) return [];
  const chain = [];
  for (let each = socket.getPeerCertificate(true); ; each = each.issuerCertificate) {
    chain.push(new X509Certificate(each.raw));
    // A root is its own issuer.
    if (each.issuerCertificate === undefined || each.issuerCertificate === each) return chain;
  }
}
