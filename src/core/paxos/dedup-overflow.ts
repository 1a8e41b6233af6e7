import { NO_BYTES } from '../bytes.js';
import {
  compareVersions,
  higherVersion,
  readU16,
  readU32,
  readVersion,
  VERSION_BYTES,
  writeU16,
  writeVersion,
  type Version,
} from '../records/version.js';
import {
  encodeDedupTable,
  floorOf,
  MAX_REMEMBERED,
  TableBuilder,
  TableReader,
  type AnsweredRequest,
} from './dedup-table.js';

/** Room for some 1,500 requests, or for 300 writers. Beyond it, the least active writer is dropped. */
const MAX_OVERFLOW_BYTES = 16 * 1024;

/**
 * The requests that a deduplication table has dropped for lack of room, by writer.
 *
 * A hot key fills its table within milliseconds. With one floor for all writers, the others would
 * shut out a writer that is far away, or whose coordinator has frozen. So a dropped request moves to
 * a table of its writer, with a floor of its own. It stays there until a later request of that writer
 * says that it has ended (RIFL: Lee et al. 2015). An SDK has no more writes of a key open than such
 * a table holds.
 *
 * Invariant: a request that was dropped from the main table is listed in the table of its writer,
 * or is at or below the floor of that table, or is at or below {@link Overflow.floor}.
 *
 *   16 bytes  that floor
 *             for each writer, the least recently changed first: 2 bytes of length, and its table
 *
 * The floor of the main table is above all of these requests. So it is always safe to ignore or drop
 * the overflow, which is what earlier releases do.
 */
export class Overflow {
  floor: Version;
  /** The floor of each table names its writer. */
  readonly tables: Uint8Array[] = [];

  /** Without bytes, only `mainFloor` bounds what was dropped. */
  constructor(bytes: Uint8Array, mainFloor: Version) {
    this.floor = bytes.length === 0 ? mainFloor : readVersion(bytes, 0);
    for (let at = VERSION_BYTES; at < bytes.length; at += 2 + readU16(bytes, at))
      this.tables.push(bytes.subarray(at + 2, at + 2 + readU16(bytes, at)));
  }

  tableOf({ writerHi, writerLo }: Version): Uint8Array | undefined {
    return this.tables.findLast(
      (table) => readU32(table, 12) === writerLo && readU32(table, 8) === writerHi,
    );
  }

  /** Adds `added`, if given, to the table of `writer`, and drops its requests from before `fromMs`. */
  update(writer: Version, fromMs: number, added?: AnsweredRequest): void {
    const found = this.tableOf(writer);
    if (found !== undefined) this.tables.splice(this.tables.indexOf(found), 1);
    else if (added === undefined) return;
    const table = found ?? encodeDedupTable({ ...writer, wallMs: 0, logical: 0 });
    const reader = new TableReader(table);
    let floor = floorOf(table);
    let hasRequest = reader.next();
    const isFull = (): boolean => added !== undefined && reader.left + 1 === MAX_REMEMBERED;
    for (; hasRequest && (reader.id.wallMs < fromMs || isFull()); hasRequest = reader.next())
      floor = higherVersion(floor, { ...reader.id });
    const builder = new TableBuilder(floor);
    if (added !== undefined) {
      for (; hasRequest && compareVersions(reader.id, added.id) < 0; hasRequest = reader.next())
        builder.add(reader);
      builder.add(added);
    }
    for (; hasRequest; hasRequest = reader.next()) builder.add(reader);
    this.tables.push(builder.finish());
  }

  /** Leaves out writers that have no request from `oldestMs` on, and those that do not fit. */
  encode(oldestMs: number): Uint8Array {
    const { tables } = this;
    let length = tables.reduce((sum, table) => sum + 2 + table.length, VERSION_BYTES);
    for (let table; (table = tables[0]); tables.shift()) {
      const reader = new TableReader(table);
      while (reader.next());
      const highest = higherVersion(floorOf(table), reader.id);
      if (length <= MAX_OVERFLOW_BYTES && highest.wallMs >= oldestMs) break;
      this.floor = higherVersion(this.floor, highest);
      length -= 2 + table.length;
    }
    if (tables.length === 0) return NO_BYTES;
    const bytes = Buffer.allocUnsafe(length);
    writeVersion(this.floor, bytes, 0);
    let at = VERSION_BYTES;
    for (const table of tables) {
      writeU16(bytes, at, table.length);
      bytes.set(table, at + 2);
      at += 2 + table.length;
    }
    return bytes;
  }
}

/** The main table, and those of its overflow. */
export function allTablesOf(dedupTable: Uint8Array): Uint8Array[] {
  const { overflow } = new TableReader(dedupTable);
  return [dedupTable, ...new Overflow(overflow, floorOf(dedupTable)).tables];
}
