import { tmpdir } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import { connect, type Kv } from '../../src/index.js';
import { Processes } from './speed/processes.js';
import { QuorateCluster } from './speed/quorate.js';
import { percentile, percentiles } from './percentiles.js';

// Rivals take and release one lock as fast as they can; then one lock goes from a holder to one
// that waits. Fails if two held it at once.
//
// Usage: npm run bench -- lock [--rivals 16] [--seconds 10]

const { values: options } = parseArgs({
  options: {
    rivals: { type: 'string', default: '16' },
    seconds: { type: 'string', default: '10' },
  },
});
const WARM_UP_MS = 4_000;
const HANDOVERS = 30;

for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => process.exit(1));
const cluster = await QuorateCluster.start(new Processes(tmpdir()), 'nodes', { size: 3 });
const { endpoints } = cluster;
const rivals = await Promise.all(
  Array.from({ length: Number(options.rivals) }, () => connect({ endpoints })),
);
const durationMs = Number(options.seconds) * 1_000;
await compete(rivals, WARM_UP_MS);
process.stdout.write(`a connection each: ${await compete(rivals, durationMs)}\n`);
process.stdout.write(
  `one connection: ${await compete(
    rivals.map(() => cluster.kv),
    durationMs,
  )}\n`,
);
process.stdout.write(`alone: ${await compete([cluster.kv], durationMs)}\n`);
process.stdout.write(`QUORUM puts, one after the other: ${await lonePuts()} per second\n`);
process.stdout.write(`from released to taken: ${await handOver(rivals[0] as Kv<string>)}\n`);
await Promise.all(rivals.map((kv) => kv.close()));
await cluster.stop();

async function compete(kvs: readonly Pick<Kv<unknown>, 'lock'>[], forMs: number): Promise<string> {
  const startMs = performance.now();
  let last = { held: false, token: '' };
  const waits = await Promise.all(
    kvs.map(async (kv) => {
      const own: number[] = [];
      for (let askedMs = startMs; askedMs < startMs + forMs; askedMs = performance.now()) {
        const lock = await kv.lock('contested');
        own.push(performance.now() - askedMs);
        if (last.held || last.token >= lock.token) throw new Error('two held the lock at once');
        last = lock;
        await lock.release();
      }
      return own;
    }),
  );
  const rate = (waits.flat().length * 1_000) / (performance.now() - startMs);
  const turns = waits.map(({ length }) => length);
  return (
    `${rate.toFixed(0)} per second; turns of a rival: fewest ${percentile(turns, 0)}, ` +
    `median ${percentile(turns, 0.5)}; waits: ${percentiles(waits.flat())}`
  );
}

/**
 * Acquiring and releasing a lock needs two writes in a row, so half of this rate is its upper
 * bound.
 */
async function lonePuts(): Promise<number> {
  let count = 0;
  for (const untilMs = performance.now() + 1_000; performance.now() < untilMs; count++) {
    await cluster.kv.put('lone', Buffer.from('v'));
  }
  return count;
}

async function handOver(other: Kv<string>): Promise<string> {
  const tookMs: number[] = [];
  for (let i = 0; i < HANDOVERS; i++) {
    const held = await cluster.kv.lock(`handed/${i}`);
    const waiting = other.lock(held.name);
    await sleep(80);
    await held.release();
    const releasedMs = performance.now();
    await waiting;
    tookMs.push(performance.now() - releasedMs);
  }
  return percentiles(tookMs);
}
