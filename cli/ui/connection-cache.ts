import { openUnaryClient, type UnaryClient } from '../../src/wire/client/unary-client.js';
import type { Settings } from '../options/settings.js';

export const IDLE_TIMEOUT_MS = 5_000;

/**
 * Caches the web console's connections to the nodes, because a handshake costs a node more than a
 * status call. Idle connections are closed, because each open one costs regular pings.
 */
export class ConnectionCache {
  readonly #connections = new Map<string, { client: UnaryClient; idleTimer: NodeJS.Timeout }>();

  constructor(private readonly identity: Settings['identity']) {}

  /** Returns a connection to use immediately. Do not store it, because it is closed when idle. */
  readonly get = (endpoint: string, timeoutMs: number): UnaryClient => {
    const name = `${endpoint} ${timeoutMs}`;
    const cached = this.#connections.get(name) ?? {
      client: openUnaryClient(endpoint, { timeoutMs, identity: this.identity }),
      // The delay includes `timeoutMs`, so that a call in flight can finish before the close.
      idleTimer: setTimeout(() => this.#close(name), timeoutMs + IDLE_TIMEOUT_MS).unref(),
    };
    this.#connections.set(name, cached);
    cached.idleTimer.refresh();
    return cached.client;
  };

  close(): void {
    for (const name of this.#connections.keys()) this.#close(name);
  }

  #close(name: string): void {
    const cached = this.#connections.get(name);
    clearTimeout(cached?.idleTimer);
    cached?.client.close();
    this.#connections.delete(name);
  }
}
