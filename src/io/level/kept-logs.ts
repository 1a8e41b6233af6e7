import { link, readdir, readFile, stat, unlink } from 'node:fs/promises';
import { join } from 'node:path';
import { syncFolder } from '../sync-folder.js';
import { fileName, logsAmong, numbered, type NumberedFile } from './level-files.js';
import { readLog } from './level-log.js';
import { liveFilesOf } from './level-manifest.js';

// If LevelDB cannot open or read a log at an opening, it skips the log, deletes it, and reports
// success. So each log gets a second name, which stays until the log is known to have been replayed.
// If it was not, the next opening puts the logs back. Replaying a log twice does no harm, as long as
// all later logs are replayed after it, and nothing was written in between.

/** The number of the log, and the last sequence number of the manifest when the log was kept. */
const KEPT_NAME = /^\d+-(\d+)\.kept$/;
/** How a file system says that it has no hard links. */
const NO_LINKS = new Set(['EPERM', 'ENOTSUP', 'ENOSYS']);

/** The logs that an opening must replay. */
export interface PendingLogs {
  readonly logs: readonly NumberedFile[];
  /** False if the file system cannot give them second names. */
  readonly areKept: boolean;
}

/**
 * Call this before LevelDB opens the store. LevelDB syncs the folder, and so the new names, before it
 * deletes a log.
 */
export async function keepLogs(folder: string): Promise<PendingLogs> {
  const { firstLog, lastSequence } = await liveFilesOf(folder);
  const names = await readdir(folder);
  const kept = await withInodes(folder, numbered(names, KEPT_NAME));
  const logs = await withInodes(
    folder,
    logsAmong(names).filter(({ number }) => number >= firstLog),
  );
  const areAllKept = logs.every((log) => kept.some(({ inode }) => inode === log.inode));
  if (areAllKept && logs.length === kept.length) return { logs, areKept: true };
  // Another opener may have written since, to a log of its own or already to a table.
  if (areAllKept && lastSequence <= (await lastSequenceIn(folder, kept))) {
    // An earlier attempt to put them back may have been interrupted.
    for (const { name } of logs) await unlink(join(folder, name));
    const next = Math.max(...numbered(names, /^\d/).map(({ number }) => number), firstLog) + 1;
    const back = kept.map((_, i) => ({ number: next + i, name: fileName(next + i, 'log') }));
    for (const [i, { name }] of kept.entries())
      await link(join(folder, name), join(folder, (back[i] as NumberedFile).name));
    return { logs: back, areKept: true };
  }
  await releaseLogs(folder);
  try {
    for (const { name, number } of logs)
      await link(join(folder, name), join(folder, `${number}-${lastSequence}.kept`));
  } catch (error) {
    if (NO_LINKS.has((error as NodeJS.ErrnoException).code ?? '')) return { logs, areKept: false };
    throw error;
  }
  return { logs, areKept: true };
}

/**
 * Whether the opening that has just ended has read these logs to their ends. Only LevelDB's text
 * file LOG tells, and that may have failed too. So its lines must be there.
 */
export async function wereReplayed(folder: string, { logs }: PendingLogs): Promise<boolean> {
  const text = await readFile(join(folder, 'LOG'), 'latin1').catch(() => '');
  const isTold = ({ number }: NumberedFile): boolean =>
    text.includes(`Recovering log #${number}\n`) && text.includes(`Delete type=0 #${number}\n`);
  return logs.every(isTold) && !/ignoring error.*IO error/i.test(text);
}

/** Removes the second names, oldest first: an old log must never come back without the later ones. */
export async function releaseLogs(folder: string): Promise<void> {
  for (const { name } of numbered(await readdir(folder), KEPT_NAME)) {
    await unlink(join(folder, name));
    await syncFolder(folder);
  }
}

/**
 * The highest sequence number of the store when these logs were kept. A failed write uses up numbers
 * too, so the manifest may have been ahead of the logs.
 */
async function lastSequenceIn(folder: string, logs: readonly NumberedFile[]): Promise<number> {
  let last = 0;
  for (const { name } of logs) {
    last = Math.max(last, Number(KEPT_NAME.exec(name)?.[1]));
    for (const { pieces } of readLog(await readFile(join(folder, name)))) {
      // A batch begins with the sequence number of its first entry, and the number of its entries.
      const start = Buffer.concat(pieces, 12);
      last = Math.max(last, start.readUIntLE(0, 6) + start.readUInt32LE(8) - 1);
    }
  }
  return last;
}

/** Leaves out empty files. */
async function withInodes(
  folder: string,
  files: readonly NumberedFile[],
): Promise<(NumberedFile & { inode: bigint })[]> {
  const found = await Promise.all(
    files.map(async (file) => {
      const { ino, size } = await stat(join(folder, file.name), { bigint: true });
      return size > 0 ? [{ ...file, inode: ino }] : [];
    }),
  );
  return found.flat();
}
