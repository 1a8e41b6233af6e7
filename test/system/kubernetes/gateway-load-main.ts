// Usage: node gateway-load-main.js URL TOKEN
//
// Sends POST requests from several clients, and never retries. Answers each line of its input
// with its state. When the input ends, it awaits the open requests and prints the final state.
import { randomInt } from 'node:crypto';
import { lookup } from 'node:dns/promises';
import { once } from 'node:events';
import type { IncomingMessage } from 'node:http';
import { Agent, request } from 'node:https';
import { createInterface } from 'node:readline';
import { text } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';

export interface LoadState {
  /** The number of responses with status 200. */
  answered: number;
  readonly failures: string[];
}

/** The pause of each keep-alive client. Long pauses leave a connection idle. */
const PAUSES_MS = [10, 10, 10, 10, 50, 50, 300, 1_500];
/** One more client opens a connection for each request, so that it reaches every endpoint. */
const RECONNECT_PAUSE_MS = 50;
/** How long kube-proxy takes to apply a change of the endpoints. */
const PROXY_LAG_MS = 2_000;
const HUNG_AFTER_MS = 30_000;

const url = new URL(process.argv[2] ?? '');
const headers = { authorization: `Bearer ${process.argv[3]}` };
const state: LoadState = { answered: 0, failures: [] };
const findEndpoints = () => lookup(url.hostname, { all: true, family: 4 });
let endpoints = await findEndpoints();
const stopping = new AbortController();

async function followEndpoints(): Promise<void> {
  while (!stopping.signal.aborted) {
    // This throws if no pod is ready.
    const next = await findEndpoints();
    setTimeout(() => (endpoints = next), PROXY_LAG_MS);
    await sleep(200);
  }
}

async function post(agent: Agent): Promise<void> {
  const signal = AbortSignal.timeout(HUNG_AFTER_MS);
  const outgoing = request(url, { method: 'POST', agent, headers, signal }).end();
  const [response] = (await once(outgoing, 'response')) as [IncomingMessage];
  const address = response.socket.remoteAddress as string;
  const body = await text(response);
  if (response.statusCode !== 200) throw new Error(`${address} answered ${body}`);
  state.answered++;
}

async function runClient(pauseMs: number, keepAlive: boolean): Promise<void> {
  const agent = new Agent({
    keepAlive,
    // As with kube-proxy, a connection goes to one random endpoint, and stays there.
    // With a real kube-proxy, the name has only the Service's address.
    lookup: (_name, _options, done) =>
      setImmediate(done, null, [endpoints[randomInt(endpoints.length)] as (typeof endpoints)[0]]),
  });
  while (!stopping.signal.aborted) {
    await post(agent).catch((error: unknown) => state.failures.push(String(error)));
    await sleep(pauseMs);
  }
  agent.destroy();
}

const report = (): void => console.log(JSON.stringify(state));
createInterface({ input: process.stdin })
  .on('line', report)
  .on('close', () => stopping.abort());
await Promise.all([
  followEndpoints(),
  runClient(RECONNECT_PAUSE_MS, false),
  ...PAUSES_MS.map((pauseMs) => runClient(pauseMs, true)),
]);
report();
