// Defines the backup file format, and writes it. A file consists of JSON lines: a header, then one
// line per key in key order. The lines are grouped into pieces of about 64 KiB, each followed by a
// checksum line. README.md in this folder specifies the format.

import { createHash } from 'node:crypto';
import { accessToJson, type AccessRecord } from '../../../src/core/access/access-record.js';
import { toLatin1 } from '../../../src/core/bytes.js';
import { CommandFailure, refusalError } from '../../output/failure.js';
import { bytesToJson, jsonToBytes, type BytesJson } from '../../output/byte-text.js';
import { latin1ToKey, type Keyed } from './key-merge.js';

export const NEWEST_BACKUP_FORMAT = 2;
export const MAX_HEADER_BYTES = 64 * 1024;
const PIECE_CHARACTERS = 64 * 1024;

/**
 * In a backup written to a pipe, this line means that the backup restarts and everything before it
 * must be ignored.
 */
export const ABANDONED_LINE = '{"abandoned":true}\n';

/** The first line of a file. */
export interface BackupHeader {
  /** The format version. */
  readonly backup: number;
  /** `changes` is an incremental backup, which holds only the differences from the file `after`. */
  readonly kind: 'full' | 'changes';
  readonly cluster: string;
  /** The cluster's random id, or '' if its members had not yet agreed on one. */
  readonly identity: string;
  /** Several prefixes are in key order, and none begins with another. */
  readonly prefix: BytesJson | BytesJson[];
  /** The snapshot time, in ISO 8601 format. */
  readonly at: string;
  /** The name of the file that this incremental backup builds on. */
  readonly after?: string;
  /** The name of the preceding backup, if it differs from `after`. */
  readonly previous?: string;
}

/** Returns the oldest format that can hold `prefix`, so that the most releases read the file. */
export function formatVersionFor(prefix: unknown): number {
  return Array.isArray(prefix) ? 2 : 1;
}

/** Returns the prefixes of a backup as Latin-1 text, in key order. */
export function listSavedPrefixes({ prefix }: Pick<BackupHeader, 'prefix'>): string[] {
  return [prefix].flat().map((each) => toLatin1(jsonToBytes(each) as Uint8Array));
}

/** The roles and certificate revocations in a file. */
export interface SavedAccess extends AccessRecord {
  /**
   * Hashes of the keys of the certificate authorities (CAs) that the revocations apply to. Release
   * 0.6.0 did not save them.
   */
  readonly cas?: readonly string[] | undefined;
}

/** The last line of a file. */
export interface BackupSummary {
  /** The number of key lines in this file. */
  readonly lines: number;
  /** The number of keys in the whole snapshot. */
  readonly keys: number;
  /** The {@link StateHash} of the whole snapshot. */
  readonly state: string;
}

/** The line of one key. A line without a value records a deletion. */
export interface BackupLine extends Keyed {
  readonly value: BytesJson | undefined;
  readonly version: string;
  readonly expiresAt: string | undefined;
}

/** Matches a non-ASCII character, whether the key was decoded as latin1 or as UTF-8. */
export const NOT_ASCII = /[\u0080-\uffff]/;

/** Formats a line as `kvctl export` does. */
export function formatBackupLine({ latin1Key, value, version, expiresAt }: BackupLine): string {
  const key = NOT_ASCII.test(latin1Key) ? bytesToJson(latin1ToKey(latin1Key)) : latin1Key;
  return `${JSON.stringify(value === undefined ? { key, deleted: true } : { key, value, version, expiresAt })}\n`;
}

/**
 * Returns a name such as `20261218T150405Z-full.jsonl.gz`. Names sort by time, so a folder needs no
 * catalog.
 */
export function formatBackupFileName({ at, kind }: BackupHeader): string {
  return `${at.replaceAll(/[-:]|\.\d+/g, '')}-${kind}.jsonl.gz`;
}

export function damagedBackupError(file: string, problem: string): CommandFailure {
  const advice = 'Fetch a good copy, restore an earlier snapshot with --at, or make a new backup.';
  return refusalError('BACKUP_DAMAGED', `${file} ${problem}`, advice);
}

export function isDamagedBackupError(error: unknown): error is CommandFailure {
  return error instanceof CommandFailure && error.code === 'BACKUP_DAMAGED';
}

/**
 * Counts and hashes the keys of a snapshot with their versions. A reader recomputes the hash to
 * check that a full backup and its increments add up to the snapshot.
 */
export class StateHash {
  keys = 0;
  readonly #hash = createHash('sha256');

  add(lines: readonly BackupLine[]): void {
    this.keys += lines.length;
    this.#hash.update(
      lines
        .map(({ latin1Key, version }) => `${latin1Key.length} ${latin1Key} ${version}\n`)
        .join(''),
      'latin1',
    );
  }

  /** Returns the hash, in hexadecimal. Nothing can be added afterward. */
  end(): string {
    return this.#hash.digest('hex');
  }
}

/**
 * Writes a file in pieces. Each piece ends with the hash of all preceding bytes, so the start of a
 * truncated file can be trusted.
 */
export class BackupFileWriter {
  /** The number of key lines added so far. */
  lines = 0;
  readonly #hash = createHash('sha256');
  /** The text of the piece that is being filled. */
  #piece: string;

  constructor(
    header: BackupHeader,
    private readonly write: (piece: Uint8Array) => Promise<unknown> | undefined,
    private readonly pieceCharacters = PIECE_CHARACTERS,
  ) {
    this.#piece = `${JSON.stringify(header)}\n`;
  }

  /** Buffers the lines, and writes all pieces that they complete in a single write. */
  async add(lines: readonly BackupLine[]): Promise<void> {
    this.lines += lines.length;
    const finished: Buffer[] = [];
    for (const line of lines) {
      this.#piece += formatBackupLine(line);
      if (this.#piece.length >= this.pieceCharacters) finished.push(...this.#finishPiece({}));
    }
    if (finished.length > 0) await this.write(Buffer.concat(finished));
  }

  /** Writes the roles and revocations into a checksum line, where earlier releases ignore them. */
  async addAccess(access: SavedAccess): Promise<void> {
    await this.write(
      Buffer.concat(this.#finishPiece({ access: accessToJson(access), cas: access.cas })),
    );
  }

  /** Writes the last piece, whose checksum line holds the summary. */
  async end(state: StateHash): Promise<void> {
    const summary: BackupSummary = { lines: this.lines, keys: state.keys, state: state.end() };
    await this.write(Buffer.concat(this.#finishPiece({ end: true, ...summary })));
  }

  /** Ends the current piece. Returns it with its checksum line, which also carries `fields`. */
  #finishPiece(fields: object): [piece: Buffer, checksumLine: Buffer] {
    const piece = Buffer.from(this.#piece);
    this.#piece = '';
    const sha256 = this.#hash.update(piece).copy().digest('hex');
    const checksumLine = Buffer.from(`${JSON.stringify({ sha256, ...fields })}\n`);
    this.#hash.update(checksumLine);
    return [piece, checksumLine];
  }
}
