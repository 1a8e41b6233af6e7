import { link, readdir, readFile, stat, unlink } from 'node:fs/promises';
import { join } from 'node:path';
import { syncFolder } from '../../sync-folder.js';
import {
  formatFileName,
  filterLogs,
  filterNumberedFiles,
  type NumberedFile,
} from '../files/level-files.js';
import { parseLog, readSequences } from '../files/level-log.js';
import { readLiveFiles, type LiveFiles } from '../files/level-manifest.js';

// Protects LevelDB's write-ahead logs while a store is being opened. If LevelDB cannot open or read
// a log, it skips the log, deletes it, and reports success.
//
// To prevent that data loss, level-opener.ts takes these steps:
//
// 1. `linkOrRestoreLogs` gives each log a backup hard link (a `.kept` file).
// 2. LevelDB opens the store, and `wereReplayed` checks that it read every log.
// 3. If it did, `removeLogLinks` removes the links.
// 4. If not, the store is closed, and `linkOrRestoreLogs` restores the logs from their links.
//
// Replaying a log twice is harmless, as long as all later logs are replayed after it and nothing
// was written in between.

/**
 * Matches `LOG-SEQUENCE.kept`: the log's number, and the manifest's last sequence number when the
 * link was made.
 */
const LINK_NAME = /^\d+-(\d+)\.kept$/;
/** The error codes with which a file system reports that it does not support hard links. */
const LINKS_UNSUPPORTED_CODES = new Set(['EPERM', 'ENOTSUP', 'ENOSYS']);

/** The logs that LevelDB must replay when it opens the store. */
export interface PendingLogs {
  readonly logs: readonly NumberedFile[];
  /**
   * Whether the logs have backup links. It is false if the file system does not support hard links.
   */
  readonly areLinked: boolean;
}

/**
 * Creates a backup link for each log, or restores the logs if an earlier open skipped them. Call
 * this before LevelDB opens the store. LevelDB syncs the folder, and with it the new links, before
 * it deletes a log.
 */
export async function linkOrRestoreLogs(folder: string): Promise<PendingLogs> {
  const files = await readLiveFiles(folder);
  const { firstLog, lastSequence } = files;
  const { names, logs, links, linkState } = await compareLinks(folder, files);
  if (linkState === 'current') return { logs, areLinked: true };
  if (linkState === 'needed') {
    // Remove the existing logs first, because an earlier restore may have been interrupted. The log
    // that the manifest names must stay, or it would count as lost.
    for (const { name, number } of logs) if (number !== firstLog) await unlink(join(folder, name));
    // Restored logs get numbers above all existing files, so that LevelDB replays them.
    const next =
      Math.max(...filterNumberedFiles(names, /^\d/).map(({ number }) => number), firstLog) + 1;
    const restored = links.map((_, i) => ({
      number: next + i,
      name: formatFileName(next + i, 'log'),
    }));
    for (const [i, { name }] of links.entries())
      await link(join(folder, name), join(folder, (restored[i] as NumberedFile).name));
    return { logs: restored, areLinked: true };
  }
  // Otherwise any existing links are outdated, so link the current logs afresh.
  await removeLogLinks(folder);
  try {
    for (const { name, number } of logs)
      await link(join(folder, name), join(folder, `${number}-${lastSequence}.kept`));
  } catch (error) {
    if (LINKS_UNSUPPORTED_CODES.has((error as NodeJS.ErrnoException).code ?? ''))
      return { logs, areLinked: false };
    throw error;
  }
  return { logs, areLinked: true };
}

/** Returns the nonempty logs that the next open will replay, or their links, oldest first. */
export async function findLogsToReplay(folder: string, files: LiveFiles): Promise<NumberedFile[]> {
  const { logs, links, linkState } = await compareLinks(folder, files);
  return linkState === 'outdated' ? logs : links;
}

interface LinkComparison {
  /** The names of all files in the folder. */
  readonly names: string[];
  readonly logs: NumberedFile[];
  readonly links: NumberedFile[];
  /**
   * - `current`: the links match the logs.
   * - `needed`: LevelDB has deleted a log, which must be restored from its link.
   * - `outdated`: the links are missing or from before later writes, and must be replaced.
   */
  readonly linkState: 'current' | 'needed' | 'outdated';
}

async function compareLinks(
  folder: string,
  { firstLog, lastSequence }: LiveFiles,
): Promise<LinkComparison> {
  const names = await readdir(folder);
  const links = await readInodes(folder, filterNumberedFiles(names, LINK_NAME));
  const logs = await readInodes(
    folder,
    filterLogs(names).filter(({ number }) => number >= firstLog),
  );
  const areAllLinked = logs.every((log) => links.some(({ inode }) => inode === log.inode));
  if (areAllLinked && new Set(logs.map(({ inode }) => inode)).size === links.length)
    return { names, logs, links, linkState: 'current' };
  // If every log has a link but some links have no log, LevelDB has deleted a log. Restoring is
  // unsafe if another program has written to the store since. Such a write shows as a log without a
  // link, or as a manifest whose sequence number is beyond that of the links.
  const canRestore = areAllLinked && lastSequence <= (await readLastSequence(folder, links));
  return { names, logs, links, linkState: canRestore ? 'needed' : 'outdated' };
}

/**
 * Checks whether LevelDB read these logs completely when it just opened the store. The only
 * evidence is its diagnostic file LOG. Writing that file may have failed too, so the absence of
 * errors is not enough: the lines about each log must be present.
 */
export async function wereReplayed(folder: string, { logs }: PendingLogs): Promise<boolean> {
  const text = await readFile(join(folder, 'LOG'), 'latin1').catch(() => '');
  // LevelDB logs one line when it starts to replay a log, and one when it deletes it (type 0).
  const isReportedReplayed = ({ number }: NumberedFile): boolean =>
    text.includes(`Recovering log #${number}\n`) && text.includes(`Delete type=0 #${number}\n`);
  return logs.every(isReportedReplayed) && !/ignoring error.*IO error/i.test(text);
}

/**
 * Removes the backup links, oldest first, because a log must never be restored without the later
 * ones.
 */
export async function removeLogLinks(folder: string): Promise<void> {
  for (const { name } of filterNumberedFiles(await readdir(folder), LINK_NAME)) {
    await unlink(join(folder, name));
    await syncFolder(folder);
  }
}

/**
 * Returns the store's highest sequence number at the time when these links were made. That is the
 * highest number in the linked logs, or the manifest's number in the link names. The manifest can
 * be ahead of the logs, because a failed write also consumes sequence numbers.
 */
async function readLastSequence(folder: string, links: readonly NumberedFile[]): Promise<number> {
  let last = 0;
  for (const { name } of links) {
    last = Math.max(last, Number(LINK_NAME.exec(name)?.[1]));
    for (const batch of parseLog(await readFile(join(folder, name))))
      last = Math.max(last, readSequences(batch).last);
  }
  return last;
}

/** Adds each file's inode, and omits empty files. */
async function readInodes(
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
