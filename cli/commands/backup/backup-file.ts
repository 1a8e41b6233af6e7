// Reads and verifies one backup file. The file consists of JSON lines, in *pieces* that each end
// with a checksum line:
//
//     header
//     key lines, in key order
//     {"sha256": ...}                 the SHA-256 of all preceding bytes of the file
//     more key lines
//     {"sha256": ..., "end": true}    the last checksum line, which also holds a summary

import { createHash } from 'node:crypto';
import { decodeAccessIfValid } from '../../../src/core/access/access-record.js';
import { refusalError } from '../../output/failure.js';
import { jsonToBytes, type BytesJson } from '../../output/byte-text.js';
import {
  damagedBackupError,
  formatVersionFor,
  MAX_HEADER_BYTES,
  NEWEST_BACKUP_FORMAT,
  NOT_ASCII,
  type BackupHeader,
  type BackupLine,
  type SavedAccess,
  type BackupSummary,
} from './file-format.js';
import { toLatin1 } from '../../../src/core/bytes.js';
import { parseJson } from '../../input/json-text.js';

/**
 * Exceeds the size of a piece that contains the largest value, JSON-escaped. It bounds memory use
 * for any input.
 */
const MAX_PIECE_BYTES = 16 * 1024 * 1024;
const CHECKSUM_LINE_START = Buffer.from('\n{"sha256":');
const LF = 0x0a;

/** Returns the uncompressed contents of a file. Each call reads from the start. */
type ReadChunks = () => AsyncIterable<Uint8Array> | Iterable<Uint8Array>;
type Fields = Record<string, unknown>;

/**
 * An open backup file. It yields no line until the checksum of the line's piece has been verified.
 */
export class BackupFile {
  /** Is set once the file has been read to its end. */
  summary: BackupSummary | undefined;
  /** The roles and revocations, if the file has them. It is set at the same time as `summary`. */
  access: SavedAccess | undefined;

  private constructor(
    readonly name: string,
    readonly header: BackupHeader,
    private readonly chunks: ReadChunks,
  ) {}

  /** Reads and validates only the header. */
  static async open(name: string, chunks: ReadChunks): Promise<BackupFile> {
    let leadingBytes = Buffer.alloc(0);
    for await (const chunk of chunks()) {
      leadingBytes = Buffer.concat([leadingBytes, chunk]);
      if (leadingBytes.includes(LF) || leadingBytes.length > MAX_HEADER_BYTES) break;
    }
    const firstLine = leadingBytes.toString('utf8', 0, leadingBytes.indexOf(LF));
    return new BackupFile(name, parseHeader(name, firstLine), chunks);
  }

  /** The time of the snapshot that this file saves. */
  get snapshotMs(): number {
    return Date.parse(this.header.at);
  }

  /** Yields the key lines in batches, and checks their order and count. */
  async *lines(): AsyncGenerator<BackupLine[]> {
    let count = 0;
    // Keys are never empty, so '' sorts before the first one.
    let previousKey = '';
    for await (const piece of this.#readPieces()) {
      // A piece ends with a line break, so the last item of the split is empty.
      const texts = piece.toString().split('\n').slice(0, -1);
      const lines = texts.map((text) => {
        const line = parseLine(parseFields(text));
        if (line === undefined || line.latin1Key <= previousKey)
          throw damagedBackupError(this.name, 'has a line that is invalid or out of order');
        previousKey = line.latin1Key;
        return line;
      });
      count += lines.length;
      yield lines;
    }
    if (count !== this.summary?.lines)
      throw damagedBackupError(this.name, 'has a different number of keys than it declares');
  }

  /**
   * Reads the whole file and verifies its checksums, without parsing the key lines. `onChecked` is
   * called with the number of keys verified so far.
   */
  async verify(onChecked?: (keys: number) => void): Promise<BackupSummary> {
    let keys = 0;
    for await (const piece of this.#readPieces()) {
      for (let at = piece.indexOf(LF); at !== -1; at = piece.indexOf(LF, at + 1)) keys++;
      onChecked?.(keys);
    }
    return this.summary as BackupSummary;
  }

  /** Yields the key lines of each verified piece, without the header and checksum lines. */
  async *#readPieces(): AsyncGenerator<Buffer> {
    const hash = createHash('sha256');
    // The bytes after the last verified checksum line. They always begin with the preceding line
    // break (an artificial one at first), so that a checksum line at their start is found too.
    let unverified = Buffer.of(LF);
    let checksumLine: Fields | undefined;
    let accessLine: Fields | undefined;
    for await (const chunk of this.chunks()) {
      unverified = Buffer.concat([unverified, chunk]);
      for (;;) {
        const line = findChecksumLine(unverified);
        if (line === undefined) break;
        const { lineStart, lineEnd } = line;
        // Skip the leading line break.
        const piece = unverified.subarray(1, lineStart);
        // Only the first piece begins with the header.
        const headerBytes = checksumLine === undefined ? piece.indexOf(LF) + 1 : 0;
        // A checksum line may also carry the roles and revocations, in its field `access`. A line's
        // checksum covers only the bytes before that line. So take `access` from the previous
        // checksum line, which the current checksum is about to verify.
        if (checksumLine?.['access'] !== undefined) accessLine ??= checksumLine;
        checksumLine = parseFields(unverified.toString('utf8', lineStart, lineEnd));
        hash.update(piece);
        if (checksumLine['sha256'] !== hash.copy().digest('hex'))
          throw damagedBackupError(this.name, 'fails its checksum');
        hash.update(unverified.subarray(lineStart, lineEnd + 1));
        unverified = unverified.subarray(lineEnd);
        yield piece.subarray(headerBytes);
      }
      if (unverified.length > MAX_PIECE_BYTES)
        throw damagedBackupError(this.name, 'is missing its checksums');
    }
    if (checksumLine?.['end'] !== true) throw damagedBackupError(this.name, 'is truncated');
    // Only the final line break may remain.
    if (unverified.length > 1) throw damagedBackupError(this.name, 'has extra data after its end');
    if (accessLine !== undefined) this.access = parseSavedAccess(this.name, accessLine);
    this.summary = {
      lines: Number(checksumLine['lines']),
      keys: Number(checksumLine['keys']),
      state: String(checksumLine['state']),
    };
  }
}

/** Finds the first complete checksum line. `lineEnd` is the index of its final line break. */
function findChecksumLine(bytes: Buffer): { lineStart: number; lineEnd: number } | undefined {
  const precedingBreak = bytes.indexOf(CHECKSUM_LINE_START);
  if (precedingBreak === -1) return undefined;
  const lineStart = precedingBreak + 1;
  const lineEnd = bytes.indexOf(LF, lineStart);
  return lineEnd === -1 ? undefined : { lineStart, lineEnd };
}

/** Returns an empty object if the text is not a JSON object. */
function parseFields(text: string): Fields {
  const parsed = parseJson(text);
  return parsed.ok ? (Object(parsed.value) as Fields) : {};
}

function parseHeader(name: string, firstLine: string): BackupHeader {
  const fields = parseFields(firstLine);
  const { backup, kind, cluster, identity, prefix, at, after } = fields;
  if (typeof backup === 'number' && backup > NEWEST_BACKUP_FORMAT) {
    throw refusalError(
      'NOT_SUPPORTED',
      `${name} has format ${backup}, but this release only reads formats up to ${NEWEST_BACKUP_FORMAT}`,
      'Use a later release of kvctl.',
    );
  }
  // An incremental backup (`changes`) names the file that it builds on in `after`. `identity` is
  // the cluster's random id, and `at` is the snapshot time.
  const isValid =
    backup === formatVersionFor(prefix) &&
    (kind === 'changes' ? typeof after === 'string' : kind === 'full' && after === undefined) &&
    [cluster, identity, at].every((text) => typeof text === 'string') &&
    [prefix].flat().every((each) => jsonToBytes(each) !== undefined) &&
    Date.parse(at as string) > 0;
  if (isValid) return fields as unknown as BackupHeader;
  throw damagedBackupError(
    name,
    'has no valid backup header (to load an export, use kvctl import)',
  );
}

/**
 * Parses the roles and revocations in a checksum line. `cas` lists hashes of certificate authority
 * keys.
 */
function parseSavedAccess(name: string, { access, cas }: Fields): SavedAccess {
  const record = decodeAccessIfValid(Buffer.from(JSON.stringify(access)));
  const isHashList = Array.isArray(cas) && cas.every((hash) => typeof hash === 'string');
  if (record !== undefined && (cas === undefined || isHashList)) return { ...record, cas };
  throw damagedBackupError(name, 'has invalid roles or revocations');
}

/** Returns undefined if the fields are not those of a valid key line. */
function parseLine({ key, value, version, expiresAt, deleted }: Fields): BackupLine | undefined {
  // An ASCII key is already Latin-1 text. An invalid key becomes '', which fails the caller's check
  // of the key order.
  const isAscii = typeof key === 'string' && !NOT_ASCII.test(key);
  const latin1Key = isAscii ? key : toLatin1(jsonToBytes(key) ?? new Uint8Array(0));
  // The line of a deleted key has neither a value nor a version.
  if (deleted === true) return { latin1Key, value: undefined, version: '', expiresAt: undefined };
  const isValid =
    (typeof value === 'string' || jsonToBytes(value) !== undefined) &&
    typeof version === 'string' &&
    (expiresAt === undefined || (typeof expiresAt === 'string' && Date.parse(expiresAt) > 0));
  return isValid ? { latin1Key, value: value as BytesJson, version, expiresAt } : undefined;
}
