import { once } from 'node:events';
import {
  Agent,
  request,
  type IncomingHttpHeaders,
  type IncomingMessage,
  type OutgoingHttpHeaders,
} from 'node:http';
import { connect, type Socket } from 'node:net';
import { buffer } from 'node:stream/consumers';
import { eventually } from './eventually.js';
import { startKvctl, keepLast, type KvctlProcess, type KvctlResult } from './kvctl.js';
import { freePorts } from './ports.js';

export interface HttpOptions {
  readonly body?: string | Uint8Array | undefined;
  readonly headers?: OutgoingHttpHeaders;
}

export interface HttpResult {
  readonly status: number;
  readonly headers: IncomingHttpHeaders;
  readonly bytes: Buffer;
  readonly text: string;
  /** Empty unless the response is JSON. */
  readonly json: Record<string, unknown>;
}

export interface ServerEvent {
  readonly id: string;
  readonly type: string;
  readonly key?: string;
  readonly value?: string;
}

/** A `kvctl gateway` process, and a client that sends paths exactly as they are given. */
export class Gateway implements AsyncDisposable {
  readonly #agent = new Agent({ keepAlive: true, timeout: 70_000 });
  readonly url: string;
  readonly port: number;
  #metricsPort: number | undefined;

  private constructor(readonly process: KvctlProcess) {
    this.url = process.output.stdout.trim();
    this.port = Number(new URL(this.url).port);
  }

  /** `flags` may override the free port and the long timeout. */
  static start(endpoints: readonly string[], flags: readonly string[] = []): Promise<Gateway> {
    const all = keepLast(['--port', '0', '--timeout', '40s', ...flags], ['--port', '--timeout']);
    return Gateway.of(startKvctl(['gateway', ...all], { endpoints }));
  }

  static async startWithMetrics(
    endpoints: readonly string[],
    flags: readonly string[] = [],
  ): Promise<Gateway> {
    const [port] = await freePorts(1);
    const gateway = await Gateway.start(endpoints, ['--metrics-port', String(port), ...flags]);
    gateway.#metricsPort = port;
    return gateway;
  }

  /** Waits until the process has printed its URL. */
  static async of(process: KvctlProcess): Promise<Gateway> {
    const { child, output } = process;
    await eventually('the gateway listens', () => {
      if (child.exitCode !== null) throw new Error(`the gateway exited: ${output.stderr}`);
      return output.stdout.endsWith('\n');
    });
    return new Gateway(process);
  }

  /** Sends a request such as `GET /v1/keys/a`, and returns the response before its body is read. */
  open(line: string, { body, headers }: HttpOptions = {}): Promise<IncomingMessage> {
    const [method, path] = line.split(' ');
    return new Promise((resolve, reject) => {
      request(this.url, { method, path, headers, agent: this.#agent }, resolve)
        .on('error', reject)
        .end(body);
    });
  }

  async call(line: string, options?: HttpOptions): Promise<HttpResult> {
    const response = await this.open(line, options);
    const { statusCode: status = 0, headers } = response;
    const bytes = await buffer(response);
    const text = bytes.toString();
    const isJson = text !== '' && headers['content-type']?.endsWith('json');
    return {
      status,
      headers,
      bytes,
      text,
      json: JSON.parse(isJson ? text : '{}') as HttpResult['json'],
    };
  }

  /** Opens a watch, and collects its events until it is disposed of. */
  async watch(query: string, lastEventId?: string, otherHeaders: OutgoingHttpHeaders = {}) {
    const headers = { ...otherHeaders, ...(lastEventId && { 'last-event-id': lastEventId }) };
    const watch = collectEvents(await this.open(`GET /v1/watch?${query}`, { headers }));
    await eventually('the watch has caught up', () =>
      watch.events.some(({ type }) => type === 'resolved'),
    );
    return watch;
  }

  /** Requests a path of the metrics port. */
  probe(path: string): Promise<Response> {
    return fetch(`http://127.0.0.1:${this.#metricsPort}${path}`);
  }

  /**
   * Returns the first sample whose name and labels start with `start`, after `quorate_gateway_`.
   */
  async metric(start: string): Promise<number> {
    const lines = (await (await this.probe('/metrics')).text()).split('\n');
    const line = lines.find((each) => each.startsWith(`quorate_gateway_${start}`));
    return Number(line?.split(' ').at(-1));
  }

  /** The complete lines of the log so far. */
  get log(): Record<string, unknown>[] {
    const lines = this.process.output.stderr.split('\n').slice(0, -1);
    return lines.map((line) => JSON.parse(line) as Record<string, unknown>);
  }

  /** Waits for the first line of this event. */
  async logged(event: string): Promise<Record<string, unknown>> {
    const find = () => this.log.find((line) => line['event'] === event);
    await eventually(`the gateway logs ${event}`, () => find() !== undefined);
    return find() ?? {};
  }

  /** Sends raw text on a new connection, which reads only if the caller does. */
  async send(text: string): Promise<Socket> {
    const socket = connect(this.port, '127.0.0.1')
      .pause()
      .on('error', () => {});
    await once(socket, 'connect');
    socket.write(text);
    return socket;
  }

  async stop(signal: NodeJS.Signals = 'SIGTERM'): Promise<KvctlResult> {
    this.process.child.kill(signal);
    return this.process.ended.finally(() => this.#agent.destroy());
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.stop('SIGKILL');
  }
}

export function collectEvents(response: IncomingMessage) {
  const events: ServerEvent[] = [];
  let rest = '';
  response.setEncoding('utf8').on('data', (text: string) => {
    const blocks = (rest + text).split('\n\n');
    rest = blocks.pop() ?? '';
    for (const block of blocks) {
      const field = (name: string) => new RegExp(`^${name}: (.*)`, 'm').exec(block)?.[1] ?? '';
      events.push({
        ...(JSON.parse(field('data')) as object),
        id: field('id'),
        type: field('event'),
      });
    }
  });
  return {
    response,
    events,
    /** The distinct keys of the events, sorted. */
    keys: () => [...new Set(events.flatMap(({ key }) => key ?? []))].toSorted(),
    [Symbol.dispose]: () => void response.destroy(),
  };
}

/** Formats the start of a raw request, up to its body. */
export function requestHead(line: string, ...headers: string[]): string {
  return [`${line} HTTP/1.1`, 'host: localhost', ...headers, '', ''].join('\r\n');
}
