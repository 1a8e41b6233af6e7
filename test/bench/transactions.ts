import { tmpdir } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import { percentiles } from './percentiles.js';
import { Processes } from './speed/processes.js';
import { QuorateCluster } from './speed/quorate.js';

// Transactions that put 3 of 10,000 keys, on three nodes. By turns with QUORUM puts.
//
// Usage: npm run bench -- transactions [--seconds 3] [--rounds 3]

const { values: options } = parseArgs({
  options: { seconds: { type: 'string', default: '3' }, rounds: { type: 'string', default: '3' } },
});
const VALUE = Buffer.alloc(100, 'v');

for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => process.exit(1));
const processes = new Processes(tmpdir());
const cluster = await QuorateCluster.start(processes, 'nodes', { size: 3 });
const kv = cluster.kv.with({ timeoutMs: 30_000 });
const commit = (keys = someKeys()) =>
  keys.reduce((all, key) => all.put(key, VALUE), kv.transaction()).commit();
const requests = Object.entries({
  'QUORUM put': () => kv.put(`put/${Math.floor(Math.random() * 10_000)}`, VALUE),
  transaction: () => commit(),
});

// Until its code is compiled, a node does a fraction of what it can.
for (let i = 0; i < 5; i++) await measure(() => commit(), 64);
for (const inFlight of [256, 1]) {
  const rows = requests.map(([name, request]) => ({
    name,
    request,
    tookMs: [] as number[],
    allMs: 0,
  }));
  for (let round = 0; round < Number(options.rounds); round++) {
    for (const row of rows) row.allMs += await measure(row.request, inFlight, row.tookMs);
  }
  for (const { name, tookMs, allMs } of rows) {
    say(
      `${name}, ${inFlight} in flight: ${Math.round((1_000 * tookMs.length) / allMs)} a second, ${percentiles(tookMs)}`,
    );
  }
}
// Not each kill leaves a transaction undecided.
for (let i = 0; i < 6; i++) await behindDeadCoordinator();
await cluster.stop();

function say(line: string): void {
  process.stdout.write(`${line}\n`);
}

function someKeys(): Buffer[] {
  const numbers = new Set<number>();
  while (numbers.size < 3) numbers.add(Math.floor(Math.random() * 10_000));
  return Array.from(numbers, (number) => Buffer.from(`account/${number}`));
}

/** Resolves with the time that it took. */
async function measure(
  request: () => Promise<unknown>,
  inFlight: number,
  tookMs: number[] = [],
): Promise<number> {
  const startMs = performance.now();
  const work = async (): Promise<void> => {
    for (
      let atMs = startMs;
      atMs < startMs + Number(options.seconds) * 1_000;
      atMs = performance.now()
    ) {
      await request();
      tookMs.push(performance.now() - atMs);
    }
  };
  await Promise.all(Array.from({ length: inFlight }, work));
  return performance.now() - startMs;
}

/** Kills n1 in the middle of its transactions, whose client gives up. Then writes their keys. */
async function behindDeadCoordinator(): Promise<void> {
  const keys = Array.from({ length: 200 }, (_, i) => `dying/${i}`)
    .filter((key) => kv.preferenceOf(key)[0] === 'n1')
    .slice(0, 16);
  const dying = new AbortController();
  const work = async (key: string): Promise<void> => {
    for (;;) {
      await kv.transaction().put(key, VALUE).commit({ signal: dying.signal });
      await sleep(Math.random() * 5);
    }
  };
  const working = Promise.allSettled(keys.map(work));
  await sleep(2_000);
  process.kill(cluster.pids[0] as number, 'SIGSTOP');
  const back = cluster.restart(0, 'SIGKILL');
  dying.abort();
  await working;
  const startMs = performance.now();
  await Promise.all(keys.map((key) => kv.put(key, VALUE)));
  say(
    `slowest of ${keys.length} writes behind a dead coordinator: ${Math.round(performance.now() - startMs)} ms`,
  );
  await back;
}
