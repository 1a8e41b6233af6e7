import { randomBytes } from 'node:crypto';
import { readdir, rm, statfs, truncate, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import type { Space } from '../ports/store.js';
import { sizeOf, bytesOf, logsAmong, tablesAmong, type NumberedFile } from './level-files.js';
import { liveFilesOf } from './level-manifest.js';

const MIB = 1024 * 1024;
/** The largest compaction writes again the twelve tables of level 0, level 1, and two memtables. */
const BUFFERS_IN_A_COMPACTION = 15;
/** The room for deletes and repairs: this much, and a quarter of a write buffer or a smaller store. */
const LEAST_HEADROOM_BYTES = 2 * MIB;
/** An opening writes the logs again as tables, and needs this much for its other files. */
const OPENING_BYTES = MIB / 4;
/**
 * Other programs can fill the disk too. So this file holds the room that an opening and some deletes
 * need. It gives way when the store cannot be opened otherwise.
 */
const BALLAST_NAME = 'ballast';
const PROBE_NAME = 'write-probe';

export interface SpaceOptions {
  readonly folder: string;
  readonly writeBufferBytes: number;
  /** The bytes of the tables in use, by their numbers. */
  readonly tables: () => ReadonlyMap<number, number>;
  /** Called when {@link Space.isFull} has changed. */
  readonly onChange: () => void;
}

/**
 * Tells when the store must stop growing. LevelDB frees space only by writing its data again, and a
 * delete is a write. So a store that has filled its disk can never get smaller.
 *
 * ```
 * disk = store + one compaction + ballast + headroom for deletes and repairs + room for new data
 * ```
 */
export class DiskSpace implements Space {
  reservedBytes = 0;
  /** The room for new data at the last measurement. Below zero, the headroom is being used. */
  #room = Infinity;
  #headroom = LEAST_HEADROOM_BYTES;
  #wasFull = false;
  /** Running totals of bytes: all that were admitted, those written, and those measured. */
  #admitted = 0;
  #written = 0;
  #measured = 0;
  #measuring: Promise<void> | undefined;
  #isStopped = false;

  constructor(private readonly options: SpaceOptions) {}

  get isFull(): boolean {
    return this.#left <= 0;
  }

  admit(bytes: number, kind: 'new' | 'repair' | 'delete'): boolean {
    const limit = kind === 'new' ? 0 : kind === 'repair' ? -this.#headroom : -Infinity;
    if (this.#left <= limit) return false;
    this.#admitted += bytes;
    this.#tell();
    return true;
  }

  /** All that has been admitted is in the files. */
  wrote(): void {
    this.#written = this.#admitted;
    const unmeasured = this.#written - this.#measured;
    if (unmeasured > Math.min(Math.abs(this.#room) / 4, this.#headroom)) void this.measure();
  }

  /** With `trim`, the ballast shrinks to what is needed now. Never rejects. */
  measure({ trim = false } = {}): Promise<void> {
    if (this.#isStopped) return Promise.resolve();
    if (trim && this.#measuring) return this.#measuring.then(() => this.measure({ trim }));
    return (this.#measuring ??= this.#measure(trim)
      // If the disk fails, the next write says so.
      .catch(() => {})
      .finally(() => (this.#measuring = undefined)));
  }

  /** If another program has taken the reserve, a compaction needs the room of the ballast. */
  async lendBallast(): Promise<void> {
    if (this.#left > -this.#headroom) return;
    const path = join(this.options.folder, BALLAST_NAME);
    if (((await sizeOf(path)) ?? 0) > 2 * OPENING_BYTES) await truncate(path, 2 * OPENING_BYTES);
  }

  async stop(): Promise<void> {
    this.#isStopped = true;
    await this.#measuring;
  }

  /** Each new byte counts twice, because a compaction may write it again. */
  get #left(): number {
    return this.#room - 2 * (this.#admitted - this.#measured);
  }

  async #measure(trim: boolean): Promise<void> {
    const { folder, writeBufferBytes, tables } = this.options;
    const written = this.#written;
    const names = await readdir(folder);
    const live = tables();
    const [logBytes, otherBytes, ballast = 0, free] = await Promise.all([
      bytesOf(folder, logsAmong(names)),
      bytesOf(folder, tablesBeside(live, names)),
      sizeOf(join(folder, BALLAST_NAME)),
      freeBytes(folder),
    ]);
    const store = [...live.values()].reduce((sum, bytes) => sum + bytes, logBytes);
    const { compaction, headroom } = reserveFor(store, writeBufferBytes);
    // What a compaction has written so far comes out of its reserve.
    const room = free + ballast - Math.max(compaction - otherBytes, 0) - 2 * headroom;
    [this.#room, this.#headroom, this.#measured] = [room, headroom, written];
    this.reservedBytes = compaction + headroom;
    this.#tell();
    // The part of the ballast that stands for the logs gives way to the store itself.
    const most = headroom + Math.max(room, 0);
    const wanted = Math.min(headroom + logBytes, most);
    if (ballast > (trim ? wanted : most)) await truncate(join(folder, BALLAST_NAME), wanted);
    else if (room > -headroom) await grow(join(folder, BALLAST_NAME), wanted - ballast);
  }

  #tell(): void {
    if (this.isFull === this.#wasFull) return;
    this.#wasFull = this.isFull;
    this.options.onChange();
  }
}

/** The bytes that must stay free beside a store of this size. */
export function reserveFor(
  storeBytes: number,
  writeBufferBytes: number,
): { compaction: number; headroom: number } {
  return {
    compaction: Math.min(storeBytes, BUFFERS_IN_A_COMPACTION * writeBufferBytes),
    headroom: LEAST_HEADROOM_BYTES + Math.floor(Math.min(storeBytes, writeBufferBytes) / 4),
  };
}

/**
 * Frees the room that opening the store needs, if that is missing, and says whether it is there. If
 * the store is still open, this counts on what can be freed once it is closed.
 */
export async function makeRoom(folder: string, store: 'open' | 'closed'): Promise<boolean> {
  const names = await readdir(folder);
  // A table also has an index, a filter, and a sequence number for each entry.
  const needed = OPENING_BYTES + 1.25 * (await bytesOf(folder, logsAmong(names)));
  const fits = async () => (await freeBytes(folder)) >= needed && (await canWrite(folder));
  if (await fits()) return true;
  // Whatever has filled the disk may take what is freed, so part of the ballast stays if it can.
  const ballast = join(folder, BALLAST_NAME);
  for (let bytes = (await sizeOf(ballast)) ?? 0; bytes > 0;) {
    bytes = bytes > OPENING_BYTES ? Math.floor(bytes / 2) : 0;
    await truncate(ballast, bytes);
    if (await fits()) return true;
  }
  // LevelDB keeps what a failed compaction has written, until it has been opened again.
  const dead = tablesBeside((await liveFilesOf(folder)).tables, names);
  if (store === 'open')
    return dead.length > 0 && (await freeBytes(folder)) + (await bytesOf(folder, dead)) >= needed;
  for (const { name } of dead) await rm(join(folder, name));
  return fits();
}

/** Infinity if the file system does not tell. */
export async function freeBytes(folder: string): Promise<number> {
  const { blocks, bavail, bsize } = await statfs(folder);
  return blocks === 0 ? Infinity : bavail * bsize;
}

function tablesBeside(live: { has(number: number): boolean }, names: string[]): NumberedFile[] {
  return tablesAmong(names).filter(({ number }) => !live.has(number));
}

/** Quotas and read-only disks are noticed only by writing. */
async function canWrite(folder: string): Promise<boolean> {
  try {
    await writeFile(join(folder, PROBE_NAME), PROBE_NAME, { flush: true });
    await rm(join(folder, PROBE_NAME));
    return true;
  } catch {
    return false;
  }
}

/** The bytes are random, because a file system may compress. */
async function grow(path: string, bytes: number): Promise<void> {
  const piece = 256 * 1024;
  if (bytes < piece) return;
  const noise = randomBytes(piece);
  const pieces = Array.from({ length: Math.floor(bytes / piece) }, () => noise);
  await writeFile(path, pieces, { flag: 'a' });
}
