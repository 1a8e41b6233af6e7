import { request, type IncomingHttpHeaders } from 'node:http';
import { text } from 'node:stream/consumers';
import type { Settings } from '../../../cli/options/settings.js';
import type { Failure, CallInput, CallName, CallOutput } from '../../../cli/ui/api.js';
import { startConsole, type ConsoleFlags } from '../../../cli/ui/start-console.js';

interface Sent {
  readonly method?: string;
  readonly headers?: Record<string, string>;
  readonly body?: string;
}

interface Answer {
  readonly status: number | undefined;
  readonly headers: IncomingHttpHeaders;
  readonly body: string;
}

export type ConsoleClient = Awaited<ReturnType<typeof openConsole>>;

/** A console in this process, and the calls that its page would make. */
export async function openConsole(settings: Settings, flags: ConsoleFlags = {}) {
  const running = await startConsole(settings, flags);
  const { origin, hash } = new URL(running.address);
  const authorization = `Bearer ${hash.split('token=')[1]}`;
  // This uses `request`, because `fetch` does not allow setting the Host header.
  const send = (path: string, { method = 'POST', headers = {}, body = '{}' }: Sent = {}) =>
    new Promise<Answer>((resolve, reject) => {
      const options = { method, path, headers: { authorization, ...headers } };
      request(origin, options, (response) => {
        const head = { status: response.statusCode, headers: response.headers };
        text(response).then((all) => resolve({ ...head, body: all }), reject);
      })
        .on('error', reject)
        .end(method === 'POST' ? body : undefined);
    });
  return {
    ...running,
    origin,
    send,
    /** Rejects with an error that has the fields of the failure. */
    async call<N extends CallName>(name: N, input: CallInput<N>): Promise<CallOutput<N>> {
      const { status, body } = await send(`/api/${name}`, { body: JSON.stringify(input) });
      if (status === 200) return JSON.parse(body) as CallOutput<N>;
      throw Object.assign(new Error(), JSON.parse(body) as Failure);
    },
  };
}
