import { randomBytes, randomInt } from 'node:crypto';
import { once } from 'node:events';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import {
  formatBackupFileName,
  BackupFileWriter,
  StateHash,
  type BackupHeader,
} from '../../cli/commands/backup/file-format.js';
import { openDiskFolder } from '../../cli/commands/backup/folder.js';
import { formatVersion, ZERO_VERSION } from '../../src/core/records/version.js';
import { resultOf, startKvctl, type KvctlProcess } from '../support/kvctl.js';
import { percentiles } from './percentiles.js';
import { cpuOf, PeakMemory, untilQuiet } from './speed/measured.js';
import { Processes } from './speed/processes.js';
import { QuorateCluster } from './speed/quorate.js';
import { anonBytesOf } from './speed/kernel-counts.js';

// Fills one cluster with plain puts and another by restoring a generated backup of the same keys,
// and then makes backups of it. Values have 256 hexadecimal digits. Needs Linux.
//
// Usage: npm run bench -- backup [--keys 1000000] [--nodes 3] [--parts again,backups,puts]

const { values: options } = parseArgs({
  options: {
    keys: { type: 'string', default: '1000000' },
    nodes: { type: 'string', default: '3' },
    parts: { type: 'string', default: 'again,backups,puts' },
  },
});
const KEYS = Number(options.keys);
const WRITERS = 256;
/** How long puts are timed before a backup, and after it. During it, at most twice as long. */
const WINDOW_MS = Math.min(15_000, KEYS / 20);
const TEXT = Buffer.from(randomBytes(1 << 20).toString('hex'));

for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => process.exit(1));
const processes = new Processes(tmpdir());
const backup = ['backup', join(processes.folder, 'backups')];
await generateBackup(processes.folder);
const size = Number(options.nodes);
let cluster = await QuorateCluster.start(processes, 'plain', { size });
const plainMs = await timed(
  'plain puts of new keys',
  async () => `${Math.round(await putAll(KEYS, (turn) => turn))} per second`,
);
await cluster.stop();
cluster = await QuorateCluster.start(processes, 'nodes', { size });
const restoreMs = await measure('restore', 'restore', processes.folder);
print(`the restore has ${(plainMs / restoreMs).toFixed(2)} of the rate of plain puts`);
if (options.parts.includes('again')) await measure('restore again', 'restore', processes.folder);
if (options.parts.includes('backups')) {
  await measure('full, at once', ...backup);
  await timed('until the nodes are idle', async () => void (await untilQuiet(cluster.pids)));
  await measure('full', ...backup, '--full');
  await putAll(KEYS / 100, (turn) => 100 * turn);
  await measure('1 % changed', ...backup);
  await measure('nothing changed', ...backup);
}
if (options.parts.includes('puts')) await putBesideBackup();
await cluster.stop();

function print(line: string): void {
  process.stdout.write(`${line}\n`);
}

function keyAt(index: number): string {
  return `key/${String(index).padStart(9, '0')}`;
}

function anyValue(): Buffer {
  const at = randomInt(TEXT.length - 256);
  return TEXT.subarray(at, at + 256);
}

function generateBackup(path: string): Promise<void> {
  const origin = { cluster: 'generated', identity: '', prefix: '' };
  const header: BackupHeader = {
    backup: 1,
    kind: 'full',
    ...origin,
    at: new Date().toISOString(),
  };
  const version = formatVersion(ZERO_VERSION);
  return openDiskFolder(path).write(formatBackupFileName(header), async (append) => {
    const file = new BackupFileWriter(header, append, 64 * 1024);
    const state = new StateHash();
    while (state.keys < KEYS) {
      const lines = Array.from({ length: Math.min(1_000, KEYS - state.keys) }, (_, i) => ({
        latin1Key: keyAt(state.keys + i),
        value: anyValue().toString(),
        version,
        expiresAt: undefined,
      }));
      state.add(lines);
      await file.add(lines);
    }
    await file.end(state);
  });
}

function put(index: number): Promise<unknown> {
  return cluster.kv.put(keyAt(index), anyValue(), { timeoutMs: 60_000 });
}

/** Returns the puts per second. */
async function putAll(count: number, indexOf: (turn: number) => number): Promise<number> {
  const beganMs = performance.now();
  await Promise.all(
    Array.from({ length: WRITERS }, async (_, writer) => {
      for (let turn = writer; turn < count; turn += WRITERS) await put(indexOf(turn));
    }),
  );
  return (1_000 * count) / (performance.now() - beganMs);
}

async function putBesideBackup(): Promise<void> {
  const rate = Math.round((await putAll(KEYS / 10, () => randomInt(KEYS))) / 2);
  print(`half of the greatest rate: ${rate} puts/s`);
  await timed('puts before', () => putDuring(rate, sleep(WINDOW_MS)));
  await timed('puts during a full backup', async () => {
    const { child, ended } = startOnCluster(...backup, '--full');
    const timer = setTimeout(() => child.kill('SIGINT'), 2 * WINDOW_MS);
    return putDuring(rate, ended).finally(() => clearTimeout(timer));
  });
  await timed('puts after', () => putDuring(rate, sleep(WINDOW_MS)));
}

/** Each put is timed from when it was due. */
async function putDuring(rate: number, work: Promise<unknown>): Promise<string> {
  const state = { isOver: false };
  void work.then(() => (state.isOver = true));
  const puts: Promise<number>[] = [];
  for (let nextMs = performance.now(); !state.isOver; await sleep(1)) {
    for (const nowMs = performance.now(); nextMs <= nowMs; nextMs += 1_000 / rate) {
      const dueMs = nextMs;
      puts.push(put(randomInt(KEYS)).then(() => performance.now() - dueMs));
    }
  }
  return percentiles(await Promise.all(puts));
}

function startOnCluster(...command: string[]): KvctlProcess {
  const run = startKvctl([...command, '--endpoints', cluster.endpoints.join(), '-o', 'json']);
  run.child.stderr.on('data', (text: string) => process.stderr.write(text));
  return run;
}

function measure(what: string, ...command: string[]): Promise<number> {
  return timed(what, async () => {
    const beganMs = performance.now();
    const run = startOnCluster(...command);
    const memory = new PeakMemory([run.child.pid as number]);
    await once(run.child.stderr, 'data');
    const held = `held after ${secondsSince(beganMs)} s`;
    const { bytes, written } = (await resultOf(run)) as Record<string, number>;
    memory.stop();
    const did = bytes === undefined ? `${written} written` : `${held}, ${bytes} bytes`;
    return `${did}, kvctl ${Math.round(memory.bytes / 1e6)} MB`;
  });
}

/** Prints how long `work` takes, what it costs the nodes, and what it returns. Returns the ms. */
async function timed(what: string, work: () => Promise<string | void>): Promise<number> {
  const { pids } = cluster;
  const bytesBefore = await Promise.all(pids.map(anonBytesOf));
  const peaks = pids.map((pid) => new PeakMemory([pid]));
  const [beganMs, cpuBefore] = [performance.now(), await cpuOf(pids)];
  const result = await work();
  const tookMs = performance.now() - beganMs;
  for (const peak of peaks) peak.stop();
  const cpu = ((await cpuOf(pids)) - cpuBefore).toFixed(1);
  const more = Math.max(...peaks.map(({ bytes }, at) => bytes - (bytesBefore[at] as number)));
  const costs = `CPU of the nodes ${cpu} s, a node ${Math.round(more / 1e6)} MB more`;
  print(`${what}: ${secondsSince(beganMs)} s, ${costs}; ${result ?? 'done'}`);
  return tookMs;
}

function secondsSince(beganMs: number): string {
  return ((performance.now() - beganMs) / 1_000).toFixed(1);
}
