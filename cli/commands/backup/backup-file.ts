// Reads and verifies one backup file. The file consists of JSON lines: a header, then one line per
// key in key order. The lines are grouped into pieces. Each piece is followed by a checksum line
// with the SHA-256 of all preceding bytes, and the last checksum line also holds a summary.

import { createHash } from 'node:crypto';
import { decodeAccessIfValid } from '../../../src/core/access/access-record.js';
import { refusal } from '../../output/failure.js';
import { jsonToBytes, type BytesJson } from '../../output/byte-text.js';
import {
  damaged,
  FORMAT,
  NOT_ASCII,
  type Header,
  type Line,
  type SavedAccess,
  type Summary,
} from './file-format.js';
import { latin1Of } from '../../../src/core/bytes.js';
import { parseJson } from '../../input/json-text.js';

/**
 * Exceeds the size of a piece that contains the largest value, JSON-escaped. It bounds memory use
 * for any input.
 */
const MAX_PIECE_BYTES = 16 * 1024 * 1024;
const MAX_HEADER_BYTES = 64 * 1024;
const SEAL = Buffer.from('\n{"sha256":');
const LF = 0x0a;

/** Returns the uncompressed contents of a file. Each call reads from the start. */
type Chunks = () => AsyncIterable<Uint8Array> | Iterable<Uint8Array>;
type Fields = Record<string, unknown>;

/**
 * An open backup file. It yields no line until the checksum of the line's piece has been verified.
 */
export class BackupFile {
  /** Is set once the file has been read to its end. */
  summary: Summary | undefined;
  /** The roles and revocations, if the file has them. It is set at the same time as `summary`. */
  access: SavedAccess | undefined;

  private constructor(
    readonly name: string,
    readonly header: Header,
    private readonly chunks: Chunks,
  ) {}

  /** Reads and validates only the header. */
  static async open(name: string, chunks: Chunks): Promise<BackupFile> {
    let start = Buffer.alloc(0);
    for await (const chunk of chunks()) {
      start = Buffer.concat([start, chunk]);
      if (start.includes(LF) || start.length > MAX_HEADER_BYTES) break;
    }
    const firstLine = start.toString('utf8', 0, start.indexOf(LF));
    return new BackupFile(name, headerOf(name, firstLine), chunks);
  }

  /** The time of the snapshot that this file saves. */
  get momentMs(): number {
    return Date.parse(this.header.at);
  }

  /**
   * Yields the key lines in batches, and checks their order and count. A line's `name` is its key
   * as latin1 text.
   */
  async *lines(): AsyncGenerator<Line[]> {
    let count = 0;
    let last = '';
    for await (const piece of this.#pieces()) {
      const texts = piece.toString().split('\n').slice(0, -1);
      const lines = texts.map((text) => {
        const line = lineOf(fieldsOf(text));
        if (line === undefined || line.name <= last)
          throw damaged(this.name, 'has a line that is invalid or out of order');
        last = line.name;
        return line;
      });
      count += lines.length;
      yield lines;
    }
    if (count !== this.summary?.lines)
      throw damaged(this.name, 'has a different number of keys than it declares');
  }

  /** Reads the whole file and verifies its checksums, without parsing the key lines. */
  async verify(): Promise<Summary> {
    const pieces = this.#pieces();
    for (;;) if ((await pieces.next()).done === true) return this.summary as Summary;
  }

  /** Yields the key lines of each verified piece, without the header and checksum lines. */
  async *#pieces(): AsyncGenerator<Buffer> {
    const hash = createHash('sha256');
    // The unprocessed bytes. They always begin with a line break, so that a checksum line at their
    // start is found too.
    let rest = Buffer.of(LF);
    let seal: Fields | undefined;
    let accessSeal: Fields | undefined;
    for await (const chunk of this.chunks()) {
      rest = Buffer.concat([rest, chunk]);
      for (;;) {
        // The bounds of the next complete checksum line.
        const from = rest.indexOf(SEAL) + 1;
        const to = from === 0 ? -1 : rest.indexOf(LF, from);
        if (to === -1) break;
        const piece = rest.subarray(1, from);
        const headerBytes = seal === undefined ? piece.indexOf(LF) + 1 : 0;
        // The extra fields of a checksum line are verified only by the next checksum, so take the
        // access record from the previous line.
        if (seal?.['access'] !== undefined) accessSeal ??= seal;
        seal = fieldsOf(rest.toString('utf8', from, to));
        if (seal['sha256'] !== hash.update(piece).copy().digest('hex'))
          throw damaged(this.name, 'fails its checksum');
        hash.update(rest.subarray(from, to + 1));
        rest = rest.subarray(to);
        yield piece.subarray(headerBytes);
      }
      if (rest.length > MAX_PIECE_BYTES) throw damaged(this.name, 'lacks its checksums');
    }
    if (seal?.['end'] !== true) throw damaged(this.name, 'is cut off');
    if (rest.length > 1) throw damaged(this.name, 'has extra data after its end');
    if (accessSeal !== undefined) this.access = savedAccessOf(this.name, accessSeal);
    this.summary = {
      lines: Number(seal['lines']),
      keys: Number(seal['keys']),
      state: String(seal['state']),
    };
  }
}

/** Returns an empty object if the text is not a JSON object. */
function fieldsOf(text: string): Fields {
  const parsed = parseJson(text);
  return parsed.ok ? (Object(parsed.value) as Fields) : {};
}

function headerOf(name: string, firstLine: string): Header {
  const fields = fieldsOf(firstLine);
  const { backup, kind, cluster, identity, prefix, at, after } = fields;
  if (typeof backup === 'number' && backup > FORMAT) {
    throw refusal(
      'NOT_SUPPORTED',
      `${name} has format ${backup}, and this release reads up to ${FORMAT}`,
      'Use a later release of kvctl.',
    );
  }
  const isValid =
    backup === FORMAT &&
    (kind === 'changes' ? typeof after === 'string' : kind === 'full' && after === undefined) &&
    [cluster, identity, at].every((text) => typeof text === 'string') &&
    jsonToBytes(prefix) !== undefined &&
    Date.parse(at as string) > 0;
  if (isValid) return fields as unknown as Header;
  throw damaged(name, 'does not begin as a backup does (an export is read by kvctl import)');
}

/**
 * Parses the roles and revocations in a checksum line. `cas` lists hashes of certificate authority
 * keys.
 */
function savedAccessOf(name: string, { access, cas }: Fields): SavedAccess {
  const record = decodeAccessIfValid(Buffer.from(JSON.stringify(access)));
  const isList = Array.isArray(cas) && cas.every((hash) => typeof hash === 'string');
  if (record !== undefined && (cas === undefined || isList)) return { ...record, cas };
  throw damaged(name, 'has invalid roles or revocations');
}

/** Returns undefined if the fields are not those of a valid key line. */
function lineOf({ key, value, version, expiresAt, deleted }: Fields): Line | undefined {
  const isAscii = typeof key === 'string' && !NOT_ASCII.test(key);
  const name = isAscii ? key : latin1Of(jsonToBytes(key) ?? new Uint8Array(0));
  if (deleted === true) return { name, value: undefined, version: '', expiresAt: undefined };
  const isValid =
    (typeof value === 'string' || jsonToBytes(value) !== undefined) &&
    typeof version === 'string' &&
    (expiresAt === undefined || (typeof expiresAt === 'string' && Date.parse(expiresAt) > 0));
  return isValid ? { name, value: value as BytesJson, version, expiresAt } : undefined;
}
