// Tracks and limits the connections of HTTP clients. At the limit, the identity with the most idle
// connections loses one, so that no identity can lock the others out.

import type { Socket } from 'node:net';
import type { GatewayLog } from './gateway-log.js';
import { findOldestOfLargestOwner } from './admission.js';

export const MAX_CONNECTIONS = 4_096;

export interface HttpConnection {
  /** The identity of its latest authenticated request. */
  identity: string | undefined;
  /** The number of its admitted requests in flight. With 0, the connection is idle. */
  admitted: number;
}

export class Connections {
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

  /**
   * Tracks a socket until its TLS handshake ends. Handshakes have their own limit, beyond which the
   * oldest is closed.
   */
  addHandshake(socket: Socket): void {
    const address = addressOf(socket);
    const [oldest] = this.#handshakes.set(address, socket).values();
    socket.once('close', () => {
      if (this.#handshakes.get(address) === socket) this.#handshakes.delete(address);
    });
    if (oldest === undefined || this.#handshakes.size <= MAX_CONNECTIONS) return;
    this.#handshakes.delete(addressOf(oldest));
    this.close(oldest, 'OVERLOADED', `the limit is ${MAX_CONNECTIONS} TLS handshakes`);
  }

  /**
   * Tracks an established connection. Beyond the limit, closes the oldest idle connection of the
   * identity that has the most idle connections. Connections without an identity count as one
   * group.
   */
  add(socket: Socket): void {
    // A TLS connection gets here when its handshake has ended.
    if (this.#handshakes.size > 0) this.#handshakes.delete(addressOf(socket));
    this.#open.set(socket, { identity: undefined, admitted: 0 });
    socket.once('close', () => this.#open.delete(socket));
    if (this.#open.size <= MAX_CONNECTIONS) return;
    const victim = findOldestOfLargestOwner(this.#listIdle()) ?? socket;
    this.close(victim, 'OVERLOADED', `the limit is ${MAX_CONNECTIONS} connections`);
  }

  /** Closes a connection, and logs why. */
  close(socket: Socket, code: string, reason: string): void {
    const fields = { code, identity: this.#open.get(socket)?.identity, from: socket.remoteAddress };
    this.log.writeCombined('warn', 'gateway.refused', `closed a connection: ${reason}`, fields);
    this.#open.delete(socket);
    socket.destroy();
  }

  closeHandshakes(): void {
    for (const socket of this.#handshakes.values()) socket.destroy();
  }

  *#listIdle(): Generator<[Socket, string | undefined]> {
    for (const [socket, { identity, admitted }] of this.#open)
      if (admitted === 0) yield [socket, identity];
  }
}

function addressOf({ remoteAddress, remotePort }: Socket): string {
  return `${remoteAddress} ${remotePort}`;
}
