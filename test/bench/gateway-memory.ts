// Measures the peak memory of `kvctl gateway` while its clients stall. tools.md has the method.

import { readFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { connect } from '../../src/index.js';
import { Gateway, requestHead } from '../support/gateway.js';
import { benchCommand, wholeFrom } from './speed/flags.js';
import { markdownTable } from './speed/page.js';
import { Processes } from './speed/processes.js';
import { QuorateCluster } from './speed/quorate.js';

const MIB = 1024 * 1024;
/** What each client sends. It then neither reads nor writes. */
const REQUESTS = {
  'an upload': requestHead('PUT /v1/keys/upload', `content-length: ${MIB}`) + 'v'.repeat(MIB - 1),
  'eight gets': requestHead('GET /v1/keys/large').repeat(8),
  'a list': requestHead('GET /v1/keys?prefix=key/'),
  'a watch': requestHead('GET /v1/watch?prefix=key/&all=true'),
};

const flags = benchCommand('gateway-memory', "Measures the gateway's memory. Needs Linux.")
  .option('--clients <n>', 'number of stalled clients', wholeFrom(1), 1_000)
  .option('--nodes <n>', 'size of the cluster', wholeFrom(3), 5)
  .option('--seconds <n>', 'how long the clients stall', wholeFrom(1), 60)
  .parse()
  .opts<{ folder: string; clients: number; nodes: number; seconds: number }>();

for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.once(signal, () => process.exit(1));
const processes = new Processes(flags.folder);
const { endpoints } = await QuorateCluster.start(processes, 'nodes', { size: flags.nodes });
const kv = await connect({ endpoints });
await kv.put('large', 'v'.repeat(MIB));
for (let index = 0; index < 200; index++) await kv.put(`key/${index}`, 'v'.repeat(100_000));
await kv.close();

const rows: string[][] = [];
for (const [title, request] of Object.entries(REQUESTS)) {
  rows.push([title, ...(await Promise.race([measure(request), processes.broken]))]);
  console.error(rows.at(-1)?.join(' | '));
}
console.log(markdownTable(['Each client stalls in', 'At start (MiB)', 'Peak (MiB)'], rows));
process.exit();

async function measure(request: string): Promise<string[]> {
  await using gateway = await Gateway.start(endpoints, ['--timeout', '5s']);
  const { child } = gateway.process;
  process.once('exit', () => child.kill('SIGKILL'));
  const readPeakMib = (): string => {
    const kib = /VmHWM:\s+(\d+)/.exec(readFileSync(`/proc/${child.pid}/status`, 'utf8'))?.[1];
    return (Number(kib) / 1024).toFixed(0);
  };
  const atStart = readPeakMib();
  const sockets = await Promise.all(
    Array.from({ length: flags.clients }, () => gateway.send(request)),
  );
  await sleep(flags.seconds * 1_000);
  for (const socket of sockets) socket.destroy();
  return [atStart, readPeakMib()];
}
