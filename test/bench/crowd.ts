// Usage: npm run bench -- crowd [COUNT]
//
// How long it takes until 1,000 SDKs, which connect at once, are all connected to one node with
// TLS. A client that was connected before reads meanwhile. Exits with 1 if anybody is not served.

import { tmpdir } from 'node:os';
import { setImmediate as nextTurn, setTimeout as sleep } from 'node:timers/promises';
import { Latencies } from '../../cli/admin/latencies.js';
import { connectThrough } from '../../src/client/connect-through.js';
import { systemClock } from '../../src/io/ports/clock.js';
import { systemRandom } from '../../src/io/ports/random.js';
import { systemTimers } from '../../src/io/ports/timers.js';
import { createGrpcLinker } from '../../src/wire/links/node-link.js';
import { IdentitySource } from '../../src/wire/tls/identity-source.js';
import { cpuSecondsOf } from './speed/kernel-counts.js';
import { Processes } from './speed/processes.js';
import { QuorateCluster } from './speed/quorate.js';

const GIVE_UP_MS = 60_000;
const READ_EVERY_MS = 100;
const TELL_MS = 2_000;
const BEGUN_PER_TURN = 5;

const count = Number(process.argv[2] ?? 1_000);
for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => process.exit(130));
const processes = new Processes(tmpdir());
const node = await QuorateCluster.start(processes, 'crowd', { size: 1, secure: true });
const cpuSeconds = () => Promise.all([...node.pids, process.pid].map(cpuSecondsOf));

// This process stands in for many machines, so it parses the identity only once.
const system = { clock: systemClock, timers: systemTimers, random: systemRandom };
const tls = { identity: new IdentitySource(node.identityOf('admin')) };
const ports = { ...system, linker: createGrpcLinker({ ...system, tls }) };

const [nodeBefore = 0, ownBefore = 0] = await cpuSeconds();
const startMs = performance.now();
const elapsed = (): string => `${((performance.now() - startMs) / 1_000).toFixed(1)} s`;
let connected = 0;
setInterval(() => console.error(`${elapsed()}: ${connected} connected`), TELL_MS);

const reads = new Latencies();
await Promise.race([connectAll(), keepReading(), processes.broken]);

const [nodeAfter = 0, ownAfter = 0] = await cpuSeconds();
const { count: readCount, p50Ms } = reads.summary();
console.log(`${count} SDKs were connected after ${elapsed()}`);
console.log(
  `CPU: node ${(nodeAfter - nodeBefore).toFixed(1)} s, SDKs ${(ownAfter - ownBefore).toFixed(1)} s`,
);
console.log(`${readCount} reads meanwhile, p50 ${p50Ms.toFixed(1)} ms`);
process.exit();

/**
 * Starts the connections as fast as this one thread can. Starting all in one event loop turn would
 * take longer than a node waits for a handshake, so the SDKs would time out through no fault of the
 * node.
 */
async function connectAll(): Promise<void> {
  const options = { endpoints: node.endpoints, connectTimeoutMs: GIVE_UP_MS };
  const crowd: Promise<unknown>[] = [];
  while (crowd.length < count) {
    crowd.push(connectThrough(options, ports).then(() => connected++));
    if (crowd.length % BEGUN_PER_TURN === 0) await nextTurn();
  }
  console.log(`all had begun after ${elapsed()}`);
  await Promise.all(crowd);
}

async function keepReading(): Promise<never> {
  for (;;) {
    await sleep(READ_EVERY_MS);
    const askedMs = performance.now();
    await node.kv.get('key');
    reads.record(performance.now() - askedMs);
  }
}
