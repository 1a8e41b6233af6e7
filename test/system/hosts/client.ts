import { eventually } from '../../support/eventually.js';
import { built } from '../../support/paths.js';
import type { Host } from './host.js';
import type { Program } from './program.js';

const MAIN = built('test/system/hosts/client-main.js');

export interface ClientOptions {
  readonly endpoints?: string;
  readonly identity?: string;
  readonly timeoutMs?: number;
  readonly valueBytes?: number;
  readonly pauseMs?: number;
}

export interface ClientState {
  readonly requests: number;
  readonly failures: readonly string[];
  /** The members to which it has a link. */
  readonly linked: readonly string[];
}

/** A program on a host that keeps one connection of the SDK busy. */
export class Client {
  private constructor(readonly program: Program) {}

  static async start(host: Host, endpoints: string, options: ClientOptions = {}): Promise<Client> {
    const client = new Client(
      host.start([process.execPath, MAIN, JSON.stringify({ ...options, endpoints })]),
    );
    await client.failures(2);
    return client;
  }

  /** All failures so far, once so many more requests have ended. */
  async failures(more = 20): Promise<readonly string[]> {
    const enough = (await this.#state()).requests + more;
    await eventually('requests end', async () => (await this.#state()).requests >= enough, 120_000);
    return (await this.#state()).failures;
  }

  async linked(): Promise<readonly string[]> {
    return (await this.#state()).linked;
  }

  isLinkedTo(...ids: string[]): Promise<void> {
    return eventually(
      `links to ${ids.join()}`,
      async () => (await this.linked()).join() === ids.join(),
    );
  }

  async #state(): Promise<ClientState> {
    this.program.stdout = '';
    this.program.write('\n');
    return JSON.parse((await this.program.says(']}\n')).stdout) as ClientState;
  }
}
