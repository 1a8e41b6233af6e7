import { readdir, readFile, rename, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { StoreError } from '../ports/store.js';
import { FieldReader, withoutSuffix } from './field-reader.js';
import { hasLostLog } from './level-damage.js';
import { cutFile, logsAmong, tablesAmong, type NumberedFile } from './level-files.js';
import { readLog } from './level-log.js';

const FIRST_LOG = 2;
const LAST_SEQUENCE = 4;
const REMOVED_TABLE = 6;
const NEW_TABLE = 7;
/**
 * A manifest is a log of edits to the list of tables (db/version_edit.cc). An edit has changes, each
 * a tag and these fields: `n` is a varint, `b` a varint length and that many bytes.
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
  /** By number. */
  readonly tables: ReadonlyMap<number, KeyRange>;
  /** This log and all later ones hold writes that no table has. */
  readonly firstLog: number;
  /** No table holds a write with a higher sequence number. */
  readonly lastSequence: number;
}

/** The name of the manifest in use. Every opening of a store begins a new one. */
export async function currentManifest(folder: string): Promise<string> {
  return (await readFile(join(folder, 'CURRENT'), 'latin1')).trim();
}

/**
 * The first and last key of every table that the store has had since it was opened. The property
 * `leveldb.sstables` has them too, but escapes them ambiguously.
 */
export async function rangesOfTables(folder: string): Promise<KeyRange[]> {
  const edits = editsOf(await readFile(join(folder, await currentManifest(folder))));
  return edits.flatMap(({ added }) => added.map(({ range }) => range));
}

/**
 * An opening writes a new manifest, renames a file to CURRENT, and deletes the old manifest and logs,
 * with no sync between the last two steps. If a power failure has kept only a deletion, this repeats
 * the rename.
 */
export async function finishRename(folder: string): Promise<void> {
  const [names, current] = await Promise.all([readdir(folder), currentManifest(folder)]);
  const later = names.find((name) => numberOf(name) > numberOf(current));
  if (later === undefined || (await isWhole(folder, current)) || !(await isWhole(folder, later)))
    return;
  await writeFile(join(folder, 'CURRENT.new'), `${later}\n`, { flush: true });
  await rename(join(folder, 'CURRENT.new'), join(folder, 'CURRENT'));
}

async function isWhole(folder: string, manifest: string): Promise<boolean> {
  try {
    await filesBy(folder, manifest, false);
    return true;
  } catch (error) {
    if (error instanceof StoreError) return false;
    throw error;
  }
}

/**
 * The files of a store by its manifest. With `cut`, the store must be closed, and the edits that
 * never took effect are removed. Rejects with a StoreError `corrupt` if data is missing.
 *
 * A failed write leaves half an edit, with more behind it. A power failure leaves zeros, or an edit
 * that names a file which is not there. LevelDB opens none of these. But it deletes files only after
 * the edit that replaces them is synced. So wherever the manifest is cut, the store is whole if the
 * tables and the first log of that moment still exist.
 */
export async function liveFilesOf(folder: string, { cut = false } = {}): Promise<LiveFiles> {
  return filesBy(folder, await currentManifest(folder), cut);
}

async function filesBy(folder: string, name: string, cut: boolean): Promise<LiveFiles> {
  const names = await readdir(folder);
  if (!name.startsWith('MANIFEST-') || !names.includes(name))
    throw new StoreError('corrupt', 'CURRENT names no manifest that exists');
  const manifest = await readFile(join(folder, name));
  const edits = editsOf(manifest);
  const present = new Set([...logsAmong(names), ...tablesAmong(names)].map(({ number }) => number));
  // After LevelDB's repair, the first log is 0. The loss of all logs is noted before the opening.
  const isThere = (log: number) => log === 0 || present.has(log) || (log > 0 && hasLostLog(names));
  const missing = new Set<number>();
  let whole = 0;
  let log = -1;
  for (const [index, { firstLog, removed, added }] of edits.entries()) {
    for (const number of removed) missing.delete(number);
    for (const { number } of added) if (!present.has(number)) missing.add(number);
    log = firstLog ?? log;
    if (missing.size === 0 && isThere(log)) whole = index + 1;
  }
  const last = edits[whole - 1];
  if (last === undefined) {
    const what =
      missing.size > 0 ? `table ${[...missing][0]}` : 'its end, or the log that it names,';
    throw new StoreError('corrupt', `${name} is incomplete: ${what} is missing`);
  }
  if (cut && last.end < manifest.length) await cutFile(join(folder, name), last.end);
  return filesAfter(edits.slice(0, whole));
}

/** NaN if it is not the name of a manifest. */
function numberOf(name: string): number {
  return Number(/^MANIFEST-(\d+)$/.exec(name)?.[1]);
}

function filesAfter(edits: readonly Edit[]): LiveFiles {
  const files = { tables: new Map<number, KeyRange>(), firstLog: 0, lastSequence: 0 };
  for (const { firstLog, lastSequence, removed, added } of edits) {
    for (const number of removed) files.tables.delete(number);
    for (const { number, range } of added) files.tables.set(number, range);
    files.firstLog = firstLog ?? files.firstLog;
    files.lastSequence = lastSequence ?? files.lastSequence;
  }
  return files;
}

/** The edits up to the first that is incomplete or changed. */
function editsOf(manifest: Buffer): Edit[] {
  return Array.from(readLog(manifest), ({ pieces, end }) => {
    const edit: Edit = { end, removed: [], added: [] };
    for (const reader = new FieldReader(Buffer.concat(pieces)); !reader.isAtEnd;) {
      const tag = reader.varint();
      const numbers: number[] = [];
      const keys: Buffer[] = [];
      for (const field of FIELDS_BY_TAG[tag] ?? '') {
        if (field === 'n') numbers.push(reader.varint());
        else keys.push(withoutSuffix(reader.bytes()));
      }
      const [first, number = 0] = numbers;
      if (tag === FIRST_LOG) edit.firstLog = first;
      if (tag === LAST_SEQUENCE) edit.lastSequence = first;
      if (tag === REMOVED_TABLE) edit.removed.push(number);
      if (tag === NEW_TABLE) edit.added.push({ number, range: keys as KeyRange });
    }
    return edit;
  });
}
