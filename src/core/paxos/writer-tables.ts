// A key's deduplication table (the *main table*) lists the key's recent LINEARIZABLE requests so
// that a retry gets its original result. This file stores the requests that no longer fit in the
// main table.
//
// A request id is a `Version`: a timestamp plus the id of the *writer*, the client that issued it.
// An unlisted request at or below a table's floor is rejected, because it may already have taken
// effect.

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
  MAX_DEDUP_ENTRIES,
  DedupTableBuilder,
  DedupTableReader,
  type DedupEntry,
} from './dedup-table.js';

/**
 * The size limit of all writer tables of a key: about 1,500 requests, or 300 writers. Beyond this,
 * the least active writer is evicted.
 */
const MAX_ENCODED_BYTES = 16 * 1024;
/** The size of the length prefix before each writer's table. */
const LENGTH_BYTES = 2;

/**
 * The requests that the main table has evicted for lack of space, grouped by writer.
 *
 * A hot key fills its main table within milliseconds, so that table's floor rises quickly. If a
 * writer is far away or its coordinator has frozen, its requests would arrive below the floor and
 * be rejected. So an evicted request moves to a table for its writer, which has its own floor. The
 * request stays there until the writer reports that it has ended (RIFL: Lee et al. 2015). An SDK
 * never has more writes in flight for a key than such a table holds.
 *
 * Invariant: for every request that the main table has evicted, one of these holds:
 *
 * - It is listed in its writer's table.
 * - It is at or below the floor of its writer's table.
 * - It is at or below {@link WriterTables.floor}.
 *
 * The encoding is {@link WriterTables.floor} (16 bytes), followed by each writer's table with a
 * 2-byte length prefix. The least recently changed table comes first.
 *
 * Earlier releases ignore or drop the writer tables. That is safe, because the main table's floor
 * then rejects all of these requests.
 */
export class WriterTables {
  /**
   * The floor that all writers share. It stands for the evicted requests of writers that have no
   * table.
   */
  floor: Version;
  /** One table per writer. The writer id in a table's floor identifies its writer. */
  readonly tables: Uint8Array[] = [];

  /**
   * Decodes the tables. Empty `bytes` mean that no evicted request is tracked, so `floor` starts at
   * `mainFloor`, the floor of the main table.
   */
  constructor(bytes: Uint8Array, mainFloor: Version) {
    this.floor = bytes.length === 0 ? mainFloor : readVersion(bytes, 0);
    let offset = VERSION_BYTES;
    while (offset < bytes.length) {
      const end = offset + LENGTH_BYTES + readU16(bytes, offset);
      this.tables.push(bytes.subarray(offset + LENGTH_BYTES, end));
      offset = end;
    }
  }

  /**
   * Finds the table of the writer that issued this request id. A table starts with its floor, whose
   * writer id is at offsets 8 and 12.
   */
  findTable({ writerHi, writerLo }: Version): Uint8Array | undefined {
    return this.tables.findLast(
      (table) => readU32(table, 12) === writerLo && readU32(table, 8) === writerHi,
    );
  }

  /**
   * Rewrites the table of the writer that issued `requestId`: evicts its requests from before
   * `keepFromMs`, and inserts `added` if given. The table becomes the most recently changed one.
   */
  update(requestId: Version, keepFromMs: number, added?: DedupEntry): void {
    const existingTable = this.findTable(requestId);
    if (existingTable !== undefined) this.tables.splice(this.tables.indexOf(existingTable), 1);
    else if (added === undefined) return;
    // A new table is empty, and its floor is the lowest id that this writer can have.
    const table = existingTable ?? encodeDedupTable({ ...requestId, wallMs: 0, logical: 0 });
    // The reader is a cursor: `next` loads the next request, and `remaining` counts the requests
    // after it.
    const reader = new DedupTableReader(table);
    let floor = floorOf(table);
    let hasRequest = reader.next();
    // Whether the current request and all later ones would leave no space for `added`.
    const isFull = (): boolean => added !== undefined && reader.remaining + 1 === MAX_DEDUP_ENTRIES;
    // Evict the oldest requests, by raising the floor over them.
    while (hasRequest && (reader.id.wallMs < keepFromMs || isFull())) {
      // The id is copied, because `next` overwrites it.
      floor = higherVersion(floor, { ...reader.id });
      hasRequest = reader.next();
    }
    // Copy the remaining requests, with `added` at its place in id order.
    const builder = new DedupTableBuilder(floor);
    if (added !== undefined) {
      while (hasRequest && compareVersions(reader.id, added.id) < 0) {
        builder.add(reader);
        hasRequest = reader.next();
      }
      builder.add(added);
    }
    for (; hasRequest; hasRequest = reader.next()) builder.add(reader);
    this.tables.push(builder.finish());
  }

  /**
   * Encodes the tables. Evicts writers that have no request at or after `oldestMs`, and those that
   * do not fit.
   */
  encode(oldestMs: number): Uint8Array {
    const { tables } = this;
    let length = tables.reduce((sum, table) => sum + LENGTH_BYTES + table.length, VERSION_BYTES);
    // Evict tables from the front, until the rest fit and the first has a recent enough request.
    for (let table = tables[0]; table !== undefined; table = tables[0]) {
      const reader = new DedupTableReader(table);
      // Advance to the table's last request, which has its highest id.
      while (reader.next());
      const highestId = higherVersion(floorOf(table), reader.id);
      if (length <= MAX_ENCODED_BYTES && highestId.wallMs >= oldestMs) break;
      this.floor = higherVersion(this.floor, highestId);
      length -= LENGTH_BYTES + table.length;
      tables.shift();
    }
    if (tables.length === 0) return NO_BYTES;
    const bytes = Buffer.allocUnsafe(length);
    writeVersion(this.floor, bytes, 0);
    let offset = VERSION_BYTES;
    for (const table of tables) {
      writeU16(bytes, offset, table.length);
      bytes.set(table, offset + LENGTH_BYTES);
      offset += LENGTH_BYTES + table.length;
    }
    return bytes;
  }
}

/** Returns the main table, followed by its writer tables. */
export function listAllTables(dedupTable: Uint8Array): Uint8Array[] {
  const { encodedWriterTables } = new DedupTableReader(dedupTable);
  return [dedupTable, ...new WriterTables(encodedWriterTables, floorOf(dedupTable)).tables];
}
