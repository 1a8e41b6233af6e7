// Tracks the connections of HTTP clients, to share their limit fairly and to close those whose
// client certificate is no longer valid.

import { X509Certificate } from 'node:crypto';
import type { Socket } from 'node:net';
import { TLSSocket } from 'node:tls';
import { parseValidity } from '../../src/wire/tls/certificate.js';
import type { GatewayLog } from './gateway-log.js';
import { findOldestOfLargestOwner } from './load.js';

export const MAX_CONNECTIONS = 4_096;

export interface HttpConnection {
  /** The identity of its latest authenticated request. */
  identity: string | undefined;
  /** The number of its requests that count toward a limit. Without one, it is idle. */
  admitted: number;
  /** When the client's certificate expires, or one of its intermediate CAs. */
  readonly expiresAtMs: number;
  /** The client's copy of the trusted CA. The file may have a renewed one, with the same key. */
  readonly ca: X509Certificate | undefined;
}

export class Connections {
  #clientCas: readonly X509Certificate[] = [];
  /** The sockets whose TLS handshake has not ended, oldest first, by their remote address. */
  readonly #handshakes = new Map<string, Socket>();
  /** Oldest first. */
  readonly #open = new Map<Socket, HttpConnection>();

  constructor(private readonly log: GatewayLog) {}

  get size(): number {
    return this.#open.size;
  }

  get(socket: Socket): HttpConnection | undefined {
    return this.#open.get(socket);
  }

  /** Handshakes have a limit of their own, beyond which the oldest is closed. */
  addHandshake(socket: Socket): void {
    const address = addressOf(socket);
    const [oldest] = this.#handshakes.set(address, socket).values();
    socket.once('close', () => {
      if (this.#handshakes.get(address) === socket) this.#handshakes.delete(address);
    });
    if (oldest === undefined || this.#handshakes.size <= MAX_CONNECTIONS) return;
    this.#handshakes.delete(addressOf(oldest));
    this.#close(oldest, 'OVERLOADED', `the limit is ${MAX_CONNECTIONS} TLS handshakes`);
  }

  /** Beyond the limit, closes an idle connection of the identity that has the most. */
  add(socket: Socket): void {
    if (this.#handshakes.size > 0) this.#handshakes.delete(addressOf(socket));
    const chain = readChain(socket);
    const caIndex = chain.findIndex((each) => this.#isTrusted(each, Date.now()));
    const expiresAtMs = Math.min(...chain.slice(0, Math.max(caIndex, 1)).map(expiryOf));
    this.#open.set(socket, { identity: undefined, admitted: 0, expiresAtMs, ca: chain[caIndex] });
    socket.once('close', () => this.#open.delete(socket));
    if (this.#open.size <= MAX_CONNECTIONS) return;
    const victim = findOldestOfLargestOwner(this.#listIdle()) ?? socket;
    this.#close(victim, 'OVERLOADED', `the limit is ${MAX_CONNECTIONS} connections`);
  }

  /**
   * Sets the CAs of client certificates, and closes the connections that are no longer valid. TLS
   * checks a certificate only once, and a connection may stay open for months.
   */
  trust(clientCas: readonly X509Certificate[], nowMs: number): void {
    const previous = this.#clientCas;
    this.#clientCas = clientCas;
    // A handshake that has begun would still be checked against a removed CA.
    if (previous !== clientCas && !previous.every((ca) => this.#isTrusted(ca, 0)))
      for (const socket of this.#handshakes.values()) socket.destroy();
    for (const [socket, { expiresAtMs, ca }] of this.#open) {
      if (expiresAtMs < nowMs)
        this.#close(socket, 'CERT_HAS_EXPIRED', 'its certificate has expired');
      else if (ca && !this.#isTrusted(ca, nowMs))
        this.#close(socket, 'CERT_UNTRUSTED', 'its CA has expired, or is no longer in --client-ca');
    }
  }

  #isTrusted({ publicKey }: X509Certificate, nowMs: number): boolean {
    return this.#clientCas.some((ca) => ca.publicKey.equals(publicKey) && expiryOf(ca) >= nowMs);
  }

  *#listIdle(): Generator<[Socket, string | undefined]> {
    for (const [socket, { identity, admitted }] of this.#open)
      if (admitted === 0) yield [socket, identity];
  }

  #close(socket: Socket, code: string, reason: string): void {
    const fields = { code, identity: this.#open.get(socket)?.identity, from: socket.remoteAddress };
    this.log.writeCombined('warn', 'gateway.refused', `closed a connection: ${reason}`, fields);
    this.#open.delete(socket);
    socket.destroy();
  }
}

function addressOf({ remoteAddress, remotePort }: Socket): string {
  return `${remoteAddress} ${remotePort}`;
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
