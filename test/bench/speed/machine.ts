import { closeSync, fdatasyncSync, openSync, rmSync, statfsSync, writeSync } from 'node:fs';
import { availableParallelism, cpus, totalmem } from 'node:os';
import { join } from 'node:path';
import { RELEASE } from '../../../src/release.js';

const FILE_SYSTEMS: Readonly<Record<number, string>> = {
  0xef53: 'ext4',
  0x58465342: 'xfs',
  0x9123683e: 'btrfs',
  0x01021994: 'tmpfs (nothing is ever synced)',
  0x794c7630: 'overlayfs',
};

/** The machine, the programs and the date, in two sentences. `others` are versions, by name. */
export function machineText(
  folder: string,
  others: Readonly<Record<string, string | undefined>> = {},
): string {
  const cores = `${availableParallelism()} cores (${cpus()[0]?.model})`;
  const fileSystem = FILE_SYSTEMS[statfsSync(folder).type] ?? 'a disk';
  const disk = `${fileSystem} with ${syncsPerSecond(folder).toLocaleString('en-US')} syncs per second`;
  const programs = Object.entries({ Quorate: RELEASE, 'Node.js': process.versions.node, ...others })
    .filter(([, version]) => version !== undefined)
    .map((program) => program.join(' '));
  const date = new Date().toISOString().slice(0, 10);
  return `${cores}, ${Math.round(totalmem() / 1e9)} GB, ${disk}.\n${programs.join(', ')}, on ${date}.`;
}

const SYNC_BYTES = 4_096;
const SYNC_FOR_MS = 300;

function syncsPerSecond(folder: string): number {
  const file = join(folder, 'syncs');
  const handle = openSync(file, 'w');
  const bytes = Buffer.alloc(SYNC_BYTES, 1);
  const startedMs = performance.now();
  let syncs = 0;
  while (performance.now() - startedMs < SYNC_FOR_MS) {
    writeSync(handle, bytes);
    fdatasyncSync(handle);
    syncs++;
  }
  const seconds = (performance.now() - startedMs) / 1_000;
  closeSync(handle);
  rmSync(file);
  return Math.round(syncs / seconds);
}
