import { request, type IncomingMessage } from 'node:http';
import { createInterface } from 'node:readline';
import { text } from 'node:stream/consumers';

interface Change<T> {
  readonly object: T;
  readonly isDeleted: boolean;
}

export class ApiError extends Error {
  constructor(
    readonly status: number,
    message: string,
  ) {
    super(message);
  }
}

/**
 * A client for `kubectl proxy`, whose Unix socket is reachable from outside its network namespace.
 */
export class Api {
  constructor(private readonly socketPath: string) {}

  async get<T>(path: string): Promise<T> {
    return JSON.parse(await this.send('GET', path)) as T;
  }

  async send(method: string, path: string, body?: object, signal?: AbortSignal): Promise<string> {
    return text(await this.#open(method, path, body, signal));
  }

  async *lines(path: string): AsyncGenerator<string> {
    yield* createInterface({ input: await this.#open('GET', path) });
  }

  /**
   * Reports all objects at `path` and then every change, one at a time. Throws when the watch ends.
   */
  async *watch<T>(path: string): AsyncGenerator<Change<T>> {
    // By default, the server may end a watch after half an hour.
    const query = 'watch=true&resourceVersion=0&timeoutSeconds=86400';
    for await (const line of this.lines(`${path}?${query}`)) {
      const { type, object } = JSON.parse(line) as { type: string; object: T };
      if (type === 'ERROR') throw new Error(`the watch of ${path} failed: ${line}`);
      yield { object, isDeleted: type === 'DELETED' };
    }
    throw new Error(`the watch of ${path} ended`);
  }

  async #open(
    method: string,
    path: string,
    body?: object,
    signal?: AbortSignal,
  ): Promise<IncomingMessage> {
    const content = body ? JSON.stringify(body) : '';
    const headers = {
      'content-type': `application/${method === 'PATCH' ? 'strategic-merge-patch+json' : 'json'}`,
      'content-length': Buffer.byteLength(content),
    };
    const options = { socketPath: this.socketPath, agent: false, method, path, headers, signal };
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      request(options, resolve).on('error', reject).end(content);
    });
    const status = response.statusCode as number;
    if (status >= 300) throw new ApiError(status, `${method} ${path}: ${await text(response)}`);
    return response;
  }
}
