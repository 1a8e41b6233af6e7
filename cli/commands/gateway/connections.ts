// Tracks the connections of HTTP clients, to share their limit fairly and to close those whose
// client certificate is no longer valid.

import type { X509Certificate } from 'node:crypto';
import type { ServerResponse } from 'node:http';
import type { Socket } from 'node:net';
import type { Duplex } from 'node:stream';
import { TLSSocket } from 'node:tls';
import type { GatewayLog } from './gateway-log.js';
import { findOldestOfLargestOwner } from './load.js';

export const MAX_CONNECTIONS = 4_096;

interface Connection {
  /** The identity of its latest authenticated request. */
  identity: string | undefined;
  /** The client's certificate, followed by its CAs. Empty if it has none. */
  readonly chain: readonly { readonly fingerprint: string; readonly expiresAtMs: number }[];
}

export class Connections {
  /** Oldest first. */
  readonly #open = new Map<Socket, Connection>();

  constructor(private readonly log: GatewayLog) {}

  get size(): number {
    return this.#open.size;
  }

  /** Beyond the limit, closes an idle connection of the identity that has the most. */
  add(socket: Socket): void {
    this.#open.set(socket, { identity: undefined, chain: readChain(socket) });
    socket.once('close', () => this.#open.delete(socket));
    if (this.#open.size <= MAX_CONNECTIONS) return;
    const victim = findOldestOfLargestOwner(this.#listIdle()) ?? socket;
    this.#close(victim, 'OVERLOADED', `the limit is ${MAX_CONNECTIONS} connections`);
  }

  assign(socket: Socket, identity: string): void {
    const connection = this.#open.get(socket);
    if (connection !== undefined) connection.identity = identity;
  }

  /** TLS checks a certificate only once, and a connection may stay open for months. */
  closeUntrusted(clientCas: readonly X509Certificate[], nowMs: number): void {
    const trusted = new Set(clientCas.map(({ fingerprint256 }) => fingerprint256));
    for (const [socket, { chain }] of this.#open) {
      if (chain.some(({ expiresAtMs }) => expiresAtMs < nowMs))
        this.#close(socket, 'CERT_HAS_EXPIRED', 'its certificate has expired');
      else if (chain.length > 0 && !chain.some(({ fingerprint }) => trusted.has(fingerprint)))
        this.#close(socket, 'CERT_UNTRUSTED', 'its CA is no longer in --client-ca');
    }
  }

  *#listIdle(): Generator<[Socket, string | undefined]> {
    for (const [socket, { identity }] of this.#open)
      if (!getCurrentResponse(socket)) yield [socket, identity];
  }

  #close(socket: Socket, code: string, reason: string): void {
    const fields = { code, identity: this.#open.get(socket)?.identity, from: socket.remoteAddress };
    this.log.writeCombined('warn', 'gateway.refused', `closed a connection: ${reason}`, fields);
    this.#open.delete(socket);
    socket.destroy();
  }
}

/** Node.js has no public way to get the response that a socket is working on. */
export function getCurrentResponse(socket: Duplex): ServerResponse | undefined {
  return (Reflect.get(socket, '_httpMessage') as ServerResponse | null | undefined) ?? undefined;
}

function readChain(socket: Socket): Connection['chain'] {
  if (!(socket instanceof TLSSocket && socket.authorized)) return [];
  const chain = [];
  for (let each = socket.getPeerCertificate(true); ; each = each.issuerCertificate) {
    chain.push({ fingerprint: each.fingerprint256, expiresAtMs: Date.parse(each.valid_to) });
    // A root is its own issuer.
    if (each.issuerCertificate === undefined || each.issuerCertificate === each) return chain;
  }
}
