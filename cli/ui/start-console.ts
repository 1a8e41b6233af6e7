// Assembles and starts the web console's server, for `kvctl ui` and `npm run cluster -- ui`.

import { once } from 'node:events';
import { note, writeData } from '../output/output.js';
import type { Settings } from '../options/settings.js';
import { consoleCalls, type LocalCluster } from './calls.js';
import { ClusterWatch } from './cluster-watch.js';
import { KeptConnections } from './kept-connections.js';
import { LightLoad } from './light-load.js';
import { ProbeRunner } from './probe-runner.js';
import { startServer } from './server.js';
import { interruption } from '../process/interruption.js';

export interface ConsoleFlags {
  readonly port?: number;
  readonly readOnly?: true;
}

/**
 * Resolves once the server is listening. `address` is the page's URL, including the access token.
 * The nodes are not contacted until a page requests data.
 */
export async function startConsole(
  given: Settings,
  { port = 0, readOnly }: ConsoleFlags,
  local?: LocalCluster,
) {
  const connections = new KeptConnections(given.identity);
  const watch = new ClusterWatch({ ...given, kept: connections.get });
  const load = new LightLoad(watch);
  const probe = new ProbeRunner(watch);
  const calls = consoleCalls({ watch, load, probe, local, readOnly: readOnly === true });
  const server = await startServer(port, calls);
  return {
    address: server.address,
    async [Symbol.asyncDispose]() {
      server.close();
      load.set(false);
      await probe.stop();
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
  await using running = await startConsole(settings, flags, local);
  using stopped = interruption('once');
  const ended = once(stopped.signal, 'abort');
  note('Open this address in a browser. Keep it to yourself: it holds the token. Ctrl-C ends it.');
  await writeData(`${running.address}\n`);
  await ended;
}
