import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { eventually } from '../../support/eventually.js';
import { ROOT } from '../../support/paths.js';
import { PORT } from './cluster.js';
import type { Host } from './host.js';
import type { Network } from './network.js';
import type { Program } from './program.js';

const PAGE = join(ROOT, 'cluster/docs/networks.md');

/** The block of settings on the page about networks that contains `text`. */
export function settingsOnPage(text: string): string {
  const blocks = readFileSync(PAGE, 'utf8').split(/^```.*\n/m);
  const block = blocks.find((each, index) => index % 2 === 1 && each.includes(text));
  if (block === undefined) throw new Error(`networks.md has no settings with "${text}"`);
  return block;
}

export function startHaproxy(
  network: Network,
  host: Host,
  settings = settingsOnPage('httpchk'),
): Promise<Program> {
  const file = join(network.folder, `${host.name}.haproxy.cfg`);
  writeFileSync(file, `global\n  maxconn 2000\n${settings}`);
  return listening(host, host.start(['haproxy', '-db', '-f', file]));
}

/** `settings`: a block `http` or `stream`. */
export async function startNginx(network: Network, host: Host, settings: string): Promise<Program> {
  const file = join(network.folder, `${host.name}.nginx.conf`);
  writeFileSync(
    file,
    `load_module /usr/lib/nginx/modules/ngx_stream_module.so;
    daemon off;
    master_process off;
    pid ${file}.pid;
    events {}
    ${settings}`,
  );
  // Its logs and buffers stay inside the host.
  await host.sh('mount -t tmpfs logs /var/log/nginx; mount -t tmpfs buffers /var/lib/nginx');
  return listening(host, host.start(['nginx', '-e', 'stderr', '-c', file]));
}

async function listening(host: Host, program: Program): Promise<Program> {
  await eventually('the balancer listens', () => !program.isRunning || host.listensOn(PORT));
  if (!program.isRunning) await program.result();
  return program;
}
