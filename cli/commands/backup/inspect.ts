// Selects, lists and verifies backups without a cluster, for `kvctl restore` (including `--list`
// and `--check`) and `kvctl backup --check-latest`. A chain is a full backup plus its incremental
// backups. An orphan is an incremental backup whose base has been deleted because of its age.

import { refusalError } from '../../output/failure.js';
import { formatBytes, formatCount, formatDuration, formatItems } from '../../output/format.js';
import { formatIsoTime } from '../../output/entry-view.js';
import {
  numberColumn,
  note,
  printRows,
  printView,
  type Column,
  type OutputFormat,
} from '../../output/output.js';
import { Progress } from '../../output/progress.js';
import type { BackupFile } from './backup-file.js';
import {
  listBackupNames,
  checkOrigin,
  openChain,
  openBackupFile,
  readChain,
  parseFileTime,
  type BackupChain,
} from './chain.js';
import type { BackupFolder } from './folder.js';
import { checkNoneLostAfter } from './gaps.js';

/** Opens the chain of the latest snapshot that was taken at or before `atMs`. */
export async function openChainAt(folder: BackupFolder, atMs = Infinity): Promise<BackupChain> {
  for (const name of (await listBackupNames(folder)).reverse()) {
    if (parseFileTime(name) > atMs) continue;
    const { snapshotMs, header } = await openBackupFile(folder, name);
    if (snapshotMs > atMs) continue;
    // Throws if the folder mixes backups of different clusters or prefixes.
    await checkOrigin(folder, header);
    // Throws if a later backup, which would have been selected instead, is known to be missing.
    await checkNoneLostAfter(folder, name, atMs);
    return openChain(folder, name);
  }
  const until = atMs === Infinity ? '' : ` up to ${formatIsoTime(atMs)}`;
  throw refusalError('NO_BACKUP', `the folder has no complete backup${until}`);
}

/** Verifies a chain by reading it as a restore does, and returns its number of keys. */
export async function checkChain(chain: BackupChain): Promise<number> {
  using progress = new Progress({ verb: 'checked', items: 'keys' });
  let keys = 0;
  for await (const { length } of readChain(chain)) {
    keys += length;
    progress.update(keys);
  }
  return keys;
}

/**
 * Verifies the chains and orphans, and prints a summary. The last chain is the one that a restore
 * would use.
 */
export async function checkAndPrintChains(
  format: OutputFormat,
  chains: readonly BackupChain[],
  orphans: readonly BackupFile[] = [],
): Promise<void> {
  let keys = 0;
  for (const chain of chains) keys = await checkChain(chain);
  for (const file of orphans) await file.verify();
  if (orphans.length > 0) {
    note(
      `${formatItems(orphans.length, 'old incremental backup')} cannot be restored because an earlier file is missing, possibly deleted by a lifecycle rule. The newest is ${orphans.at(-1)?.name}.`,
    );
  }
  const files = chains.flat();
  const { at } = (files.at(-1) as BackupFile).header;
  const text = `${formatItems(files.length, 'file')} intact; the snapshot of ${at} has ${formatItems(keys, 'key')}`;
  const view = { at, keys, files: namesOf(files), orphans: namesOf(orphans) };
  await printView(format, view, `${text}\n`);
}

function namesOf(files: readonly BackupFile[]): string[] {
  return files.map(({ name }) => name);
}

/** Opens the orphans, and a set of chains that together contain all other files, oldest first. */
export async function openAllChains(
  folder: BackupFolder,
): Promise<{ chains: BackupChain[]; orphans: BackupFile[] }> {
  const chains = [await openChainAt(folder)];
  const orphans = await findOrphans(folder);
  for (const name of (await listBackupNames(folder)).reverse()) {
    if (![...chains.flat(), ...orphans].some((file) => file.name === name))
      chains.unshift(await openChain(folder, name));
  }
  return { chains, orphans };
}

/**
 * Returns the increments that depend on a missing file that is older than all others. This does not
 * count as damage: a storage bucket's lifecycle rule removes the oldest files first, so a chain
 * loses its base.
 */
async function findOrphans(folder: BackupFolder): Promise<BackupFile[]> {
  const names = await listBackupNames(folder);
  const [oldest = ''] = names;
  const orphans = new Map<string, BackupFile>();
  for (const name of names) {
    const file = await openBackupFile(folder, name);
    const { after } = file.header;
    // `after` names the file that an increment builds on. Names sort by time.
    if (after !== undefined && (after < oldest || orphans.has(after))) orphans.set(name, file);
  }
  return [...orphans.values()];
}

/** Throws unless the newest backup is intact and was taken within `withinMs` of now. */
export async function checkLatestBackup(
  format: OutputFormat,
  folder: BackupFolder,
  withinMs: number,
): Promise<void> {
  const chain = await openChainAt(folder);
  const { name, snapshotMs } = chain.at(-1) as BackupFile;
  const ageMs = Date.now() - snapshotMs;
  if (Math.abs(ageMs) > withinMs) {
    const age = `${formatDuration(Math.abs(ageMs))} ${ageMs > 0 ? 'old' : "ahead of this machine's clock"}`;
    const advice = 'Check the log of the backup job.';
    throw refusalError('BACKUP_TOO_OLD', `the newest backup, ${name}, is ${age}`, advice);
  }
  await checkAndPrintChains(format, [chain]);
}

interface BackupRow {
  readonly file: string;
  readonly bytes: number;
  /** The snapshot time. It is absent if the file is unreadable, as is `keys`. */
  readonly at?: string;
  readonly kind: string;
  readonly keys?: number;
}

const COLUMNS: readonly Column<BackupRow>[] = [
  { title: 'TIME', cell: ({ at }) => at ?? '-' },
  { title: 'KIND', cell: ({ kind }) => kind },
  numberColumn('KEYS', ({ keys }) => (keys === undefined ? '-' : formatCount(keys))),
  numberColumn('SIZE', ({ bytes }) => formatBytes(bytes)),
  { title: 'FILE', cell: ({ file }) => file },
];

/** Prints a row for each backup file, including damaged ones, and then throws the first error. */
export async function printBackupList(format: OutputFormat, folder: BackupFolder): Promise<void> {
  const names = await listBackupNames(folder);
  const progress = new Progress({ verb: 'read', items: 'files', total: names.length });
  const rows: BackupRow[] = [];
  let failure: unknown;
  for (const name of names) {
    const row = { file: name, bytes: await folder.readSize(name) };
    try {
      const file = await openBackupFile(folder, name);
      const { at, kind } = file.header;
      rows.push({ at, kind, keys: (await file.verify()).keys, ...row });
    } catch (error) {
      failure ??= error;
      rows.push({ kind: 'unreadable', ...row });
    }
    progress.update(rows.length);
  }
  progress.stop();
  await printRows(format, COLUMNS, rows);
  if (failure !== undefined) throw failure;
  const newest = names.at(-1);
  if (newest !== undefined) await checkNoneLostAfter(folder, newest, Infinity);
}
