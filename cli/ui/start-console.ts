// Assembles and starts the web console's server, for `kvctl ui` and `npm run cluster -- ui`.

import { once } from 'node:events';
import { note, writeData } from '../output/output.js';
import type { Settings } from '../options/settings.js';
import { createDispatcher, type LocalCluster } from './calls.js';
import { ClusterPoller } from './cluster-poller.js';
import { ConnectionCache } from './connection-cache.js';
import { LightLoad } from './light-load.js';
import { ProbeRunner } from './probe-runner.js';
import { QueueBrowser } from './queue-browser.js';
import { startServer } from './server.js';
import { listenForInterrupt } from '../process/interruption.js';
import { ignoreServerSignals } from '../process/server-signals.js';

export interface ConsoleFlags {
  /** Default: any free port. */
  readonly port?: number;
  readonly readOnly?: true;
}

/**
 * Resolves once the server is listening. `address` is the page's URL, including the access token.
 * The nodes are not contacted until a page requests data. `local` is given only for the local
 * development cluster, and enables fault injection.
 */
export async function startConsole(
  settings: Settings,
  { port = 0, readOnly }: ConsoleFlags,
  local?: LocalCluster,
) {
  const connections = new ConnectionCache(settings.identity);
  const poller = new ClusterPoller({ ...settings, getPooledClient: connections.get });
  // The user can switch on demo traffic (`load`), and measure how often reads are stale (`probe`).
  const load = new LightLoad(poller);
  const probe = new ProbeRunner(poller);
  const queues = new QueueBrowser(settings);
  const dispatch = createDispatcher({
    poller,
    load,
    probe,
    queues,
    local,
    readOnly: readOnly === true,
  });
  const server = await startServer(port, dispatch);
  return {
    address: server.address,
    async [Symbol.asyncDispose]() {
      server.close();
      load.setEnabled(false);
      await probe.stop();
      await queues.close();
      connections.close();
    },
  };
}

/** Starts the console, prints its URL, and serves until the process is interrupted. */
export async function serveConsole(
  settings: Settings,
  flags: ConsoleFlags,
  local?: LocalCluster,
): Promise<void> {
  ignoreServerSignals((signal) => note(`${signal}: ignored. Press Ctrl-C to stop.`));
  await using server = await startConsole(settings, flags, local);
  // Only the first Ctrl-C is caught. A second ends the process without waiting for the cleanup.
  using interrupt = listenForInterrupt(/* listenMethod */ 'once');
  // Start waiting now, so that a Ctrl-C while the URL is being printed is not missed.
  const interrupted = once(interrupt.signal, 'abort');
  note(
    'Open this URL in a browser. Do not share it: it contains the access token. Press Ctrl-C to stop.',
  );
  await writeData(`${server.address}\n`);
  await interrupted;
}
