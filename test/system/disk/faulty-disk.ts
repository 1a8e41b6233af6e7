import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Stream } from '../../sim/world/seed.js';
import { ROOT } from '../../support/paths.js';

const SOURCE = join(ROOT, 'test/system/disk/faulty-disk.c');
const SECTOR_BYTES = 512;

export interface DiskFault {
  /** With `-once`, the fault ends after it has failed one call. */
  readonly kind: `${'open' | 'write' | 'sync'}${'' | '-once'}` | 'capacity' | 'sector' | 'stall';
  /** A part of the names of the files, or `#` and the number of an inode. Default: all files. */
  readonly files?: string;
  /** An errno; the size of the disk in bytes; or the number of the page that cannot be read. */
  readonly value: number;
}

/** Compiles the library, and returns the environment of nodes whose folders are in `root`. */
export function faultyDisksIn(root: string): Record<string, string> {
  const library = join(root, 'faulty-disk.so');
  try {
    execFileSync('cc', [
      '-shared',
      '-fPIC',
      '-O1',
      '-U_FORTIFY_SOURCE',
      '-o',
      library,
      SOURCE,
      '-ldl',
    ]);
  } catch (cause) {
    throw new Error('Faults of the disk need Linux and a C compiler, `cc`.', { cause });
  }
  return { LD_PRELOAD: library, FAULTY_DISKS: fs.realpathSync(root) };
}

/** The disk below one data folder. faulty-disk.c does its part inside the node. */
export class FaultyDisk {
  readonly #control: string;
  /** What was on the disk when the journal began: inodes by name, and their lengths. */
  #names = new Map<string, string>();
  #lengths = new Map<string, number>();

  constructor(
    readonly folder: string,
    private readonly ignoresSyncs = false,
  ) {
    this.#control = `${folder}.disk`;
    fs.mkdirSync(folder, { recursive: true });
    this.#beginJournal();
  }

  /** Replaces the fault in force. Without an argument, the disk works again. */
  set(fault?: DiskFault): void {
    const text = fault ? `${fault.kind} ${fault.files ?? '*'} ${fault.value}` : '';
    fs.writeFileSync(join(this.#control, 'next'), text);
    fs.renameSync(join(this.#control, 'next'), join(this.#control, 'fault'));
  }

  /**
   * Makes a page of a file unreadable. As on a real disk, a copy that takes its name is readable.
   */
  loseSector(name: string, page: number): void {
    const { ino } = fs.statSync(join(this.folder, name));
    this.set({ kind: 'sector', files: `#${ino}`, value: page });
  }

  /** How many reads have met the fault `stall`. */
  get stalledReads(): number {
    return fs.readFileSync(join(this.#control, 'journal'), 'latin1').split('stall\n').length - 1;
  }

  /** Whether a fault that strikes once has done so. */
  get hasStruck(): boolean {
    return !fs.existsSync(join(this.#control, 'fault'));
  }

  /** The names of the files with this ending, oldest first. */
  files(ending = ''): string[] {
    const entries = fs.readdirSync(this.folder, { withFileTypes: true });
    return entries
      .flatMap((each) => (each.isFile() && each.name.endsWith(ending) ? [each.name] : []))
      .sort();
  }

  /** Flips one bit in one of LevelDB's files, and returns its name. The node must be down. */
  flipBit(stream: Stream): string {
    const names = this.files().filter((each) => /^CURRENT$|^MANIFEST|\.(?:log|ldb)$/.test(each));
    const name = stream.pick(names.filter((each) => fs.statSync(join(this.folder, each)).size > 0));
    const bytes = fs.readFileSync(join(this.folder, name));
    const at = stream.below(bytes.length);
    bytes.writeUInt8(bytes.readUInt8(at) ^ (1 << stream.below(8)), at);
    fs.writeFileSync(join(this.folder, name), bytes, { flag: 'r+' });
    return name;
  }

  /**
   * Loses what POSIX allows a power failure to lose. The node must have been killed. Each change of
   * the folder since its last sync may be undone, whatever happens to the others. What a file has
   * got since its last sync may be cut off, or read as zeros.
   */
  losePower(stream: Stream): void {
    const [names, lengths] = [this.#names, this.#lengths];
    const lines = fs
      .readFileSync(join(this.#control, 'journal'), 'latin1')
      .split('\n')
      .slice(0, -1);
    const synced = Math.max(
      0,
      ...lines.map((line) => Number(/^sync-folder (\d+)/.exec(line)?.[1] ?? 0)),
    );
    const survival = stream.pick([0, 0.5, 1]);
    let at = 0;
    for (const line of lines) {
      const [kind, name = '', inode = '', more = ''] = line.split(' ');
      const isKept = at < synced || stream.chance(survival);
      at += line.length + 1;
      if (kind === 'empty') lengths.set(inode, 0);
      if (kind === 'sync' && !(this.ignoresSyncs && name.endsWith('.log')))
        lengths.set(inode, Number(more));
      if (!isKept) continue;
      if (kind === 'remove') names.delete(name);
      if (kind === 'name' || kind === 'empty') names.set(name, inode).delete(more);
    }
    for (const name of this.files()) fs.rmSync(join(this.folder, name));
    for (const [name, inode] of names)
      fs.linkSync(join(this.#control, 'inodes', inode), join(this.folder, name));
    for (const inode of new Set(names.values()))
      tear(join(this.#control, 'inodes', inode), lengths.get(inode) ?? 0, stream);
    this.#beginJournal();
  }

  #beginJournal(): void {
    fs.rmSync(this.#control, { recursive: true, force: true });
    fs.mkdirSync(join(this.#control, 'inodes'), { recursive: true });
    fs.writeFileSync(join(this.#control, 'journal'), '');
    this.#names = new Map();
    this.#lengths = new Map();
    for (const name of this.files()) {
      const { ino, size } = fs.statSync(join(this.folder, name));
      const inode = String(ino);
      if (!this.#lengths.has(inode))
        fs.linkSync(join(this.folder, name), join(this.#control, 'inodes', inode));
      this.#names.set(name, inode);
      this.#lengths.set(inode, size);
    }
  }
}

/** Damages the data after the first `synced` bytes of a file. */
function tear(path: string, synced: number, stream: Stream): void {
  const { size } = fs.statSync(path);
  if (size <= synced) return;
  const from = synced + (stream.chance(0.5) ? 0 : stream.below(size - synced + 1));
  const how = stream.pick(['cut', 'zeros', 'hole']);
  if (how === 'cut') return fs.truncateSync(path, from);
  const sector = from - (from % SECTOR_BYTES);
  const [first, end] = [
    Math.max(sector, synced),
    how === 'zeros' ? size : Math.min(sector + SECTOR_BYTES, size),
  ];
  fs.writeFileSync(path, fs.readFileSync(path).fill(0, first, end), { flag: 'r+' });
}
