import { openUnaryClient, type UnaryClient } from '../../src/wire/client/unary-client.js';
import type { Settings } from '../options/settings.js';

const IDLE_MS = 5_000;

/**
 * Caches the web console's connections to the nodes, because a handshake costs a node more than a
 * status call. An open connection is pinged, so idle ones are closed.
 */
export class KeptConnections {
  readonly #open = new Map<string, { client: UnaryClient; idle: NodeJS.Timeout }>();

  constructor(private readonly identity: Settings['identity']) {}

  /** Returns a connection to use immediately. Do not store it, because it is closed when idle. */
  readonly get = (endpoint: string, timeoutMs: number): UnaryClient => {
    const name = `${endpoint} ${timeoutMs}`;
    const kept = this.#open.get(name) ?? {
      client: openUnaryClient(endpoint, { timeoutMs, identity: this.identity }),
      idle: setTimeout(() => this.#close(name), timeoutMs + IDLE_MS).unref(),
    };
    this.#open.set(name, kept);
    kept.idle.refresh();
    return kept.client;
  };

  close(): void {
    for (const name of this.#open.keys()) this.#close(name);
  }

  #close(name: string): void {
    const kept = this.#open.get(name);
    clearTimeout(kept?.idle);
    kept?.client.close();
    this.#open.delete(name);
  }
}
