// The core of `kvctl backup`: takes a snapshot of the cluster and saves it to a folder or a pipe.
// In a folder, the new file either extends the current chain (a full backup and its increments) or
// starts a new one. It is written under a `.part` name and renamed once verified, so an interrupted
// backup can resume. A backup's origin is the cluster and the key prefixes that it saves.

import type { Snapshot } from '../../../src/client/keys/bulk/snapshot.js';
import { KvError } from '../../../src/core/errors.js';
import { refusalError } from '../../output/failure.js';
import { BackupFile } from './backup-file.js';
import {
  listBackupNames,
  checkOrigin,
  isSameOrigin,
  openChain,
  parseFileTime,
  ignoreDamage,
  type BackupOrigin,
} from './chain.js';
import {
  ABANDONED_LINE,
  formatBackupFileName,
  isDamagedBackupError,
  type BackupHeader,
} from './file-format.js';
import type { AppendPiece, BackupFolder } from './folder.js';
import { readLatestMarker, writeLatestMarker } from './gaps.js';
import {
  buildBackupHeader,
  writeSnapshot,
  type BackupCounts,
  type BackupWriteTask,
} from './write-snapshot.js';

/**
 * The number of snapshots that one backup may lose before it fails. A snapshot is lost when too few
 * replicas still hold it. In a rolling restart, that happens after every second node.
 */
const MAX_LOST_SNAPSHOTS = 20;
const PARTIAL_FILE_NAME = /^\d{8}T\d{6}Z-(?:full|changes)\.jsonl\.gz\.\d+\.part$/;

export interface BackupJob extends Pick<
  BackupWriteTask,
  'origin' | 'onKeys' | 'fetchAccess' | 'pieceCharacters'
> {
  readonly folder: BackupFolder;
  /** The maximum number of files in a chain. With 1, every backup is a full backup. */
  readonly fullEvery: number;
  /** Takes a snapshot, which the nodes keep until it is released. */
  readonly takeSnapshot: () => Promise<Snapshot>;
  /** Prints a message for the user. */
  readonly note: (line: string) => void;
  /** Is called while the new file is verified, with the number of its keys so far. */
  readonly onChecked?: (keys: number) => void;
}

/** The part of a job that does not depend on the destination. */
export type BackupSource = Omit<BackupJob, 'folder' | 'fullEvery'>;

export interface SavedBackup extends BackupCounts {
  readonly name: string;
  readonly header: BackupHeader;
}

/**
 * Adds one file to the folder. A damaged chain must not stop backups, so it is replaced by a full
 * backup.
 */
export async function backUp(job: BackupJob): Promise<SavedBackup> {
  await checkOrigin(job.folder, job.origin);
  try {
    return await addFile(job);
  } catch (error) {
    if (!isDamagedBackupError(error)) throw error;
    job.note(`warning: ${error.message}; making a full backup`);
    return addFile({ ...job, fullEvery: 1 });
  }
}

/**
 * Writes a full backup to a pipe. Written data cannot be retracted, so after a lost snapshot an
 * `ABANDONED_LINE` tells readers to ignore everything before it.
 */
export function backUpToPipe(source: BackupSource, append: AppendPiece): Promise<BackupCounts> {
  let hasSent = false;
  return withSnapshots(source, async (snapshot) => {
    if (hasSent) await append(Buffer.from(ABANDONED_LINE));
    hasSent = false;
    return writeSnapshot({ ...source, snapshot, chain: [] }, (piece) => {
      hasSent = true;
      return append(piece);
    });
  });
}

async function addFile(job: BackupJob): Promise<SavedBackup> {
  const { folder, origin, fullEvery } = job;
  const newestPresent = (await listBackupNames(folder)).at(-1);
  // A marker file names the last backup that was made, even if that backup has since been lost.
  // Names sort by time, so the greater name is the later backup.
  const markedName = (await readLatestMarker(folder)) ?? '';
  const isLastMissing = markedName > (newestPresent ?? '');
  const previous = isLastMissing ? markedName : newestPresent;
  if (isLastMissing) job.note(`warning: the last backup, ${markedName}, is missing`);
  // `openChain` opens `newestPresent` and the files that it builds on.
  const currentChain =
    newestPresent === undefined || fullEvery === 1 ? [] : await openChain(folder, newestPresent);
  // An empty chain makes the new file a full backup.
  const chain = currentChain.length < fullEvery ? currentChain : [];
  return withSnapshots(job, async (snapshot) => {
    // A backup from the same second as the previous one could sort before it. Returning undefined
    // makes `withSnapshots` try again with a later snapshot.
    if (newestPresent !== undefined && !sortsAfter(newestPresent, snapshot.snapshotMs))
      return undefined;
    const part = await keepBestPartialFile(folder, origin);
    if (part !== undefined) job.note(`resuming from ${part.name}`);
    return saveToFolder(job, { ...job, snapshot, chain, part, previous });
  });
}

/**
 * Takes a snapshot, runs `use` on it, and releases it. Starts over with a new snapshot if the nodes
 * lose the snapshot (`STALE`), or if `use` returns undefined.
 */
async function withSnapshots<T extends BackupCounts>(
  job: BackupSource,
  use: (snapshot: Snapshot) => Promise<T | undefined>,
): Promise<T> {
  for (let lostSnapshots = 0; ;) {
    const snapshot = await job.takeSnapshot();
    let isBackedUp = false;
    let lacksRoles = false;
    try {
      const result = await use(snapshot);
      if (result === undefined) continue;
      // `snapshot.release` below tells the nodes whether to record a successful backup, and whether
      // that backup lacks the access roles. A backup with --prefix does not count, because it could
      // hide that whole-cluster backups are failing.
      isBackedUp = job.origin.prefix === '';
      lacksRoles = result.access === undefined;
      return result;
    } catch (error) {
      if (!(error instanceof KvError && error.code === 'STALE')) throw error;
      lostSnapshots++;
      if (lostSnapshots > MAX_LOST_SNAPSHOTS) {
        throw new KvError('STALE', error.message, {
          advice:
            'See `kvctl cluster status` for nodes that keep restarting or have damaged records. Then run the command again.',
        });
      }
      job.note(`${error.message}; continuing with a new snapshot`);
    } finally {
      await snapshot.release({ isBackedUp, lacksRoles });
    }
  }
}

/**
 * Returns whether `snapshotMs` is in a later second than the time in the file name `newest`. Throws
 * if `snapshotMs` is earlier than that time, because restores would then not find the newest
 * backup.
 */
function sortsAfter(newest: string, snapshotMs: number): boolean {
  const newestMs = parseFileTime(newest);
  // File names have whole seconds, so the next second begins 1,000 ms after `newestMs`.
  if (snapshotMs >= newestMs) return snapshotMs >= newestMs + 1_000;
  throw refusalError(
    'CLOCK_DRIFT',
    `${newest} is dated in the future, according to the cluster's clocks`,
    'Check the clocks with kvctl clock. If they are correct, move that file out of the folder.',
  );
}

/** Writes a `.part` file, verifies it, and then gives it its final name. */
async function saveToFolder(
  { folder, onChecked }: BackupJob,
  task: BackupWriteTask,
): Promise<SavedBackup> {
  const header = buildBackupHeader(task);
  const name = formatBackupFileName(header);
  // The milliseconds distinguish the partial files of two attempts within one second.
  const partialName = `${name}.${task.snapshot.snapshotMs % 1_000}.part`;
  const counts = await folder.write(partialName, (append) => writeSnapshot(task, append));
  await (await BackupFile.open(partialName, () => folder.read(partialName))).verify(onChecked);
  await folder.rename(partialName, name);
  await writeLatestMarker(folder, name);
  if (task.part !== undefined) await folder.remove(task.part.name);
  return { name, header, ...counts };
}

/**
 * Returns the largest usable file that interrupted backups have left behind, and removes the
 * others.
 */
async function keepBestPartialFile(
  folder: BackupFolder,
  origin: BackupOrigin,
): Promise<BackupFile | undefined> {
  const names = (await folder.listNames()).filter((name) => PARTIAL_FILE_NAME.test(name));
  const partialFiles = await Promise.all(
    names.map(async (name) => ({ name, bytes: await folder.readSize(name) })),
  );
  let best: BackupFile | undefined;
  for (const { name } of partialFiles.sort((a, b) => b.bytes - a.bytes)) {
    const file = await BackupFile.open(name, () => folder.read(name)).catch(ignoreDamage);
    if (best === undefined && file !== undefined && isSameOrigin(file.header, origin)) best = file;
    else await folder.remove(name);
  }
  return best;
}
