// Reads LevelDB's manifest, which records the tables and write-ahead logs that make up a store.
// Before a store is opened, this code also repairs what a crash or a failed write can do to the
// manifest and to CURRENT, the file that names it.

import { readdir, readFile, rename, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { StoreError } from '../../ports/store.js';
import { FieldReader, stripKeySuffix } from './field-reader.js';
import { hasLostAllLogs } from './level-damage.js';
import {
  truncateAndSync,
  formatFileName,
  filterLogs,
  filterTables,
  type NumberedFile,
} from './level-files.js';
import { parseLog } from './level-log.js';

// The tags of the manifest changes that this file interprets.
const FIRST_LOG = 2;
const LAST_SEQUENCE = 4;
const REMOVED_TABLE = 6;
const NEW_TABLE = 7;
/**
 * A manifest is a log of edits to the list of tables (LevelDB's db/version_edit.cc). An edit is a
 * series of changes, each with a tag followed by these fields: `n` is a varint, and `b` is a varint
 * length followed by that many bytes. For example, a new table has its level, file number and size,
 * then its first and last key. The unnamed tags are listed only so that they can be skipped.
 */
const FIELDS_BY_TAG: Readonly<Record<number, string>> = {
  1: 'b',
  [FIRST_LOG]: 'n',
  3: 'n',
  [LAST_SEQUENCE]: 'n',
  5: 'nb',
  [REMOVED_TABLE]: 'nn',
  [NEW_TABLE]: 'nnnbb',
  9: 'n',
};

/** Stands for the first log until an edit has named one. */
const NO_LOG_NAMED = -1;

type KeyRange = [first: Buffer, last: Buffer];

interface Edit {
  /** The offset in the manifest at which the edit ends. */
  readonly end: number;
  firstLog?: number | undefined;
  lastSequence?: number | undefined;
  readonly removed: number[];
  readonly added: { readonly number: number; readonly range: KeyRange }[];
}

export interface LiveTable extends NumberedFile {
  readonly range: KeyRange;
}

/** The files that make up a store. */
export interface LiveFiles {
  /** The key range of each table, by file number. */
  readonly tables: ReadonlyMap<number, KeyRange>;
  /** The number of the oldest log whose writes are not yet in a table. */
  readonly firstLog: number;
  /** No table holds a write with a higher sequence number. */
  readonly lastSequence: number;
  /**
   * The last sequence number when `firstLog` became the oldest log. Later writes are only in logs.
   */
  readonly sequenceAtFlush: number;
}

/**
 * The files of a usable manifest. Otherwise 'lost log' if a write-ahead log that the manifest needs
 * was lost, or 'unusable' for any other damage.
 */
type ManifestState = LiveFiles | 'lost log' | 'unusable';

class LostLogError extends StoreError {}

/** Returns the name of the manifest in use. LevelDB starts a new one each time it opens a store. */
export async function readCurrentManifestName(folder: string): Promise<string> {
  return (await readFile(join(folder, 'CURRENT'), 'latin1')).trim();
}

/**
 * Returns the first and last key of every table that the store has had since it was opened. The
 * property `leveldb.sstables` also lists key ranges, but escapes them ambiguously.
 */
export async function readTableRanges(folder: string): Promise<KeyRange[]> {
  const edits = parseEdits(await readFile(join(folder, await readCurrentManifestName(folder))));
  return edits.flatMap(({ added }) => added.map(({ range }) => range));
}

/**
 * Points CURRENT at the newer manifest if a power failure interrupted an open. LevelDB writes a new
 * manifest, renames a file to CURRENT, and deletes the old manifest and logs, with no sync between
 * the last two steps. A deletion can therefore reach the disk without the rename.
 */
export async function finishManifestSwitch(folder: string): Promise<void> {
  const later = await findUnfinishedSwitch(folder);
  if (later === undefined) return;
  await writeFile(join(folder, 'CURRENT.new'), `${later}\n`, { flush: true });
  await rename(join(folder, 'CURRENT.new'), join(folder, 'CURRENT'));
}

/** Inspects the manifest that the next open will use, without changing any file. */
export async function inspectManifest(folder: string): Promise<ManifestState> {
  const name = (await findUnfinishedSwitch(folder)) ?? (await readCurrentManifestName(folder));
  return readManifestState(folder, name);
}

/** Returns the name of a later manifest, if that is usable and the current one is not. */
async function findUnfinishedSwitch(folder: string): Promise<string | undefined> {
  const [names, current] = await Promise.all([readdir(folder), readCurrentManifestName(folder)]);
  const later = names.find((name) => parseManifestNumber(name) > parseManifestNumber(current));
  if (later === undefined || (await isManifestUsable(folder, current))) return undefined;
  return (await isManifestUsable(folder, later)) ? later : undefined;
}

async function isManifestUsable(folder: string, manifest: string): Promise<boolean> {
  return typeof (await readManifestState(folder, manifest)) === 'object';
}

async function readManifestState(folder: string, manifest: string): Promise<ManifestState> {
  try {
    return await readManifestFiles(folder, manifest, { truncate: false });
  } catch (error) {
    if (error instanceof LostLogError) return 'lost log';
    if (error instanceof StoreError) return 'unusable';
    throw error;
  }
}

/**
 * Returns the store's files according to its manifest. Rejects with a `corrupt` StoreError if data
 * is missing.
 *
 * A manifest can end in edits that never took effect. A failed write leaves half an edit, followed
 * by more edits. A power failure leaves zeros, or an edit that names a missing file. This function
 * ignores such an end. LevelDB would refuse to open the store, so `truncate` also removes that end
 * from the file. The store must then be closed.
 *
 * Truncating loses no data as long as the tables and the first log of the remaining edits exist.
 * LevelDB deletes those files only after it has synced the edit that replaces them.
 */
export async function readLiveFiles(folder: string, { truncate = false } = {}): Promise<LiveFiles> {
  return readManifestFiles(folder, await readCurrentManifestName(folder), { truncate });
}

async function readManifestFiles(
  folder: string,
  name: string,
  { truncate }: { truncate: boolean },
): Promise<LiveFiles> {
  const names = await readdir(folder);
  if (!name.startsWith('MANIFEST-') || !names.includes(name))
    throw new StoreError('corrupt', 'CURRENT does not name an existing manifest');
  const manifest = await readFile(join(folder, name));
  const edits = parseEdits(manifest);
  const present = new Set(
    [...filterLogs(names), ...filterTables(names)].map(({ number }) => number),
  );
  const isLogAccountedFor = (logNumber: number): boolean => {
    if (logNumber === NO_LOG_NAMED) return false;
    // After LevelDB's own repair, the first log is 0, which names no file.
    if (logNumber === 0) return true;
    // The loss of all logs is tolerated here, because it has already been recorded as damage.
    return present.has(logNumber) || hasLostAllLogs(names);
  };
  // The numbers of the tables that the store needs as of the current edit, but that do not exist.
  const missing = new Set<number>();
  // Find the longest prefix of edits after which all of the store's files exist.
  let usableEdits = 0;
  // The number of the oldest log that the store needs as of the current edit.
  let log = NO_LOG_NAMED;
  for (const [index, { firstLog, removed, added }] of edits.entries()) {
    for (const number of removed) missing.delete(number);
    for (const { number } of added) if (!present.has(number)) missing.add(number);
    log = firstLog ?? log;
    if (missing.size === 0 && isLogAccountedFor(log)) usableEdits = index + 1;
  }
  // A missing log is harmless if a power failure undid its creation. That can happen only to the
  // newest log, because LevelDB syncs the folder before it starts the next. So if a newer log
  // exists, the missing one was lost.
  const isLogLost =
    log > 0 && !present.has(log) && filterLogs(names).some(({ number }) => number > log);
  // The loss is certain only if the whole manifest was read. An unreadable edit at its end may have
  // replaced the log with a newer one.
  if (isLogLost && edits.at(-1)?.end === manifest.length)
    throw new LostLogError(
      'corrupt',
      `${formatFileName(log, 'log')}, which ${name} names, is missing`,
    );
  const last = edits[usableEdits - 1];
  if (last === undefined || isLogLost) {
    const what =
      missing.size > 0 ? `table ${[...missing][0]}` : 'its end, or the log that it names,';
    throw new StoreError('corrupt', `${name} is incomplete: ${what} is missing`);
  }
  if (truncate && last.end < manifest.length) await truncateAndSync(join(folder, name), last.end);
  return applyEdits(edits.slice(0, usableEdits));
}

/** Returns the number in a manifest's name, or NaN for any other file. */
function parseManifestNumber(name: string): number {
  return Number(/^MANIFEST-(\d+)$/.exec(name)?.[1]);
}

function applyEdits(edits: readonly Edit[]): LiveFiles {
  const files = {
    tables: new Map<number, KeyRange>(),
    firstLog: NO_LOG_NAMED,
    lastSequence: 0,
    sequenceAtFlush: 0,
  };
  for (const { firstLog, lastSequence, removed, added } of edits) {
    for (const number of removed) files.tables.delete(number);
    for (const { number, range } of added) files.tables.set(number, range);
    files.lastSequence = lastSequence ?? files.lastSequence;
    if (firstLog === undefined || firstLog === files.firstLog) continue;
    files.firstLog = firstLog;
    files.sequenceAtFlush = files.lastSequence;
  }
  return files;
}

/** Parses the edits before the first incomplete or corrupt one. */
function parseEdits(manifest: Buffer): Edit[] {
  return Array.from(parseLog(manifest), ({ pieces, end }) => {
    const edit: Edit = { end, removed: [], added: [] };
    for (const reader = new FieldReader(Buffer.concat(pieces)); !reader.isAtEnd;) {
      const tag = reader.readVarint();
      const numbers: number[] = [];
      const keys: Buffer[] = [];
      for (const field of FIELDS_BY_TAG[tag] ?? '') {
        if (field === 'n') numbers.push(reader.readVarint());
        else keys.push(stripKeySuffix(reader.readBytes()));
      }
      // In a change about a table, the first number is its level and the second is its file number.
      const [firstNumber, number = 0] = numbers;
      if (tag === FIRST_LOG) edit.firstLog = firstNumber;
      if (tag === LAST_SEQUENCE) edit.lastSequence = firstNumber;
      if (tag === REMOVED_TABLE) edit.removed.push(number);
      if (tag === NEW_TABLE) edit.added.push({ number, range: keys as KeyRange });
    }
    return edit;
  });
}
