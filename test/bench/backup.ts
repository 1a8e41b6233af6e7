import { randomBytes, randomInt } from 'node:crypto';
import { readFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import { resultOf, startKvctl } from '../backup/kvctl.js';
import { percentiles } from './percentiles.js';
import { Processes } from './speed/processes.js';
import { QuorateCluster } from './speed/quorate.js';

// Backups and restores of three nodes with values of 256 bytes. Memory is measured on Linux.
//
// Usage: node dist/test/bench/backup.js [--keys 1000000] [--parts changed,idle,puts,restore]
//   [--writers 256]

const { values: options } = parseArgs({
  options: {
    keys: { type: 'string', default: '1000000' },
    writers: { type: 'string', default: '256' },
    parts: { type: 'string', default: 'changed,idle,puts,restore' },
  },
});
const KEYS = Number(options.keys);
const WRITERS = Number(options.writers);
const TEXT = Buffer.from(randomBytes(1 << 20).toString('hex'));

for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => process.exit(1));
const processes = new Processes(tmpdir());
const folder = join(processes.folder, 'backups');
let cluster = await QuorateCluster.start(processes, 'source', { size: 3 });
const greatestRate = await putEvery(1);
process.stdout.write(`${KEYS} keys loaded, ${Math.round(greatestRate)} puts/s\n`);
await measure('full', 'backup');
if (options.parts.includes('changed')) {
  await putEvery(100);
  await measure('1 % changed', 'backup');
}
if (options.parts.includes('idle')) await measure('nothing changed', 'backup');
if (options.parts.includes('puts')) {
  await putDuring('without a backup', sleep(5_000));
  await putDuring('during the backup', measure('full, under load', 'backup', '--full'));
}
for (const size of options.parts.includes('restore') ? [3, 5] : []) {
  await cluster.stop();
  cluster = await QuorateCluster.start(processes, `target-${size}`, { size });
  await measure(`restore into ${size} nodes`, 'restore');
  if (size === 3) await measure('restore again', 'restore');
}
await cluster.stop();

function put(index: number): Promise<unknown> {
  const at = randomInt(TEXT.length - 256);
  return cluster.kv.put(`key/${index}`, TEXT.subarray(at, at + 256), { timeoutMs: 60_000 });
}

/** Returns the puts a second. */
async function putEvery(step: number): Promise<number> {
  const beganMs = performance.now();
  await Promise.all(
    Array.from({ length: WRITERS }, async (_, writer) => {
      for (let index = writer * step; index < KEYS; index += WRITERS * step) await put(index);
    }),
  );
  return (1_000 * KEYS) / step / (performance.now() - beganMs);
}

/** Puts at half of the greatest rate. Each is timed from when it was due. */
async function putDuring(what: string, work: Promise<void>): Promise<void> {
  const state = { isOver: false };
  void work.then(() => (state.isOver = true));
  const puts: Promise<number>[] = [];
  for (let nextMs = performance.now(); !state.isOver; await sleep(1)) {
    for (const nowMs = performance.now(); nextMs <= nowMs; nextMs += 2_000 / greatestRate) {
      const dueMs = nextMs;
      puts.push(put(randomInt(KEYS)).then(() => performance.now() - dueMs));
    }
  }
  const took = percentiles(await Promise.all(puts));
  process.stdout.write(`${Math.round(greatestRate / 2)} puts/s ${what}: ${took}\n`);
}

async function measure(what: string, ...command: string[]): Promise<void> {
  const before = await Promise.all(cluster.pids.map(megabytesOf));
  const beganMs = performance.now();
  const run = startKvctl([
    ...command,
    folder,
    '--endpoints',
    cluster.endpoints.join(),
    '-o',
    'json',
  ]);
  let [ownMb, moreMb, heldMs] = [0, 0, 0];
  run.child.stderr.pipe(process.stderr);
  run.child.stderr.once('data', () => (heldMs = Math.round(performance.now() - beganMs)));
  while (run.child.exitCode === null && run.child.signalCode === null) {
    const now = await Promise.all(cluster.pids.map(megabytesOf));
    moreMb = Math.max(moreMb, ...now.map((mb, at) => mb - (before[at] as number)));
    ownMb = Math.max(ownMb, await megabytesOf(run.child.pid));
    await sleep(200);
  }
  const { durationMs = 0, bytes, written } = (await resultOf(run)) as Record<string, number>;
  const did =
    bytes === undefined ? `${written} written` : `held after ${heldMs} ms, ${bytes} bytes`;
  const rate = Math.round((1_000 * KEYS) / durationMs);
  process.stdout.write(
    `${what}: ${durationMs} ms, ${rate} keys/s, ${did}; kvctl ${ownMb} MB, a node ${moreMb} MB more\n`,
  );
}

/** Anonymous memory, which leaves out the files that LevelDB has mapped. */
async function megabytesOf(pid: number | undefined): Promise<number> {
  const status = await readFile(`/proc/${pid}/status`, 'utf8').catch(() => '');
  return Math.round(Number(/RssAnon:\s*(\d+)/.exec(status)?.[1] ?? 0) / 1_024);
}
