import { openUnaryClient, type UnaryClient } from '../../src/wire/client/unary-client.js';
import type { Settings } from '../options/settings.js';

const IDLE_MS = 5_000;

/**
 * A handshake costs a node more than a status, so connections stay open while they are in use. An
 * open one is pinged, so it is closed when nobody has asked for a while.
 */
export class KeptConnections {
  readonly #open = new Map<string, { client: UnaryClient; idle: NodeJS.Timeout }>();

  constructor(private readonly identity: Settings['identity']) {}

  /** The connection is good for calls that begin at once. */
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
