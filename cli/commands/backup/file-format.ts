import { createHash } from 'node:crypto';
import { accessToJson, type AccessRecord } from '../../../src/core/access/access-record.js';
import { CommandFailure, refusal } from '../../output/failure.js';
import { bytesToJson, type BytesJson } from '../../output/byte-text.js';
import { keyOf, type Keyed } from './key-merge.js';

export const FORMAT = 1;
const PIECE_CHARACTERS = 64 * 1024;

/** In a pipe: everything before this line is void, and the backup begins again. */
export const ABANDONED = '{"abandoned":true}\n';

/** The first line of a file. README.md describes the fields. */
export interface Header {
  readonly backup: number;
  readonly kind: 'full' | 'changes';
  readonly cluster: string;
  readonly identity: string;
  readonly prefix: BytesJson;
  readonly at: string;
  readonly after?: string;
  readonly previous?: string;
}

/** The roles and revocations in a file. */
export interface SavedAccess extends AccessRecord {
  /** Hashes of the keys of the CAs that the revocations were made for. 0.6.0 did not save them. */
  readonly cas?: readonly string[] | undefined;
}

/** The last line of a file. */
export interface Summary {
  readonly lines: number;
  readonly keys: number;
  readonly state: string;
}

/** One key of a file. Without a value, it was deleted. */
export interface Line extends Keyed {
  readonly value: BytesJson | undefined;
  readonly version: string;
  readonly expiresAt: string | undefined;
}

/** Bytes beyond ASCII, in a key as latin1 or as text. */
export const NOT_ASCII = /[\u0080-\uffff]/;

/** A line as `kvctl export` writes it. */
export function lineText({ name, value, version, expiresAt }: Line): string {
  const key = NOT_ASCII.test(name) ? bytesToJson(keyOf(name)) : name;
  return `${JSON.stringify(value === undefined ? { key, deleted: true } : { key, value, version, expiresAt })}\n`;
}

/** Names sort by time, so a folder needs no catalogue. */
export function fileNameOf({ at, kind }: Header): string {
  return `${at.replaceAll(/[-:]|\.\d+/g, '')}-${kind}.jsonl.gz`;
}

export function damaged(file: string, problem: string): CommandFailure {
  const advice = 'Fetch a good copy, restore an earlier snapshot with --at, or make a new backup.';
  return refusal('BACKUP_DAMAGED', `${file} ${problem}`, advice);
}

export function isDamage(error: unknown): error is CommandFailure {
  return error instanceof CommandFailure && error.code === 'BACKUP_DAMAGED';
}

/** Counts and hashes the keys of a snapshot with their versions. */
export class StateHash {
  keys = 0;
  readonly #hash = createHash('sha256');

  add(lines: readonly Line[]): void {
    this.keys += lines.length;
    this.#hash.update(
      lines.map(({ name, version }) => `${name.length} ${name} ${version}\n`).join(''),
      'latin1',
    );
  }

  end(): string {
    return this.#hash.digest('hex');
  }
}

/** Writes a file in pieces. Each ends with the hash of all before, so that it can be trusted alone. */
export class FileWriter {
  lines = 0;
  readonly #hash = createHash('sha256');
  #piece: string;

  constructor(
    header: Header,
    private readonly write: (piece: Uint8Array) => Promise<unknown> | undefined,
    private readonly pieceCharacters = PIECE_CHARACTERS,
  ) {
    this.#piece = `${JSON.stringify(header)}\n`;
  }

  /** Writes the pieces that these lines complete, all at once. */
  async add(lines: readonly Line[]): Promise<void> {
    this.lines += lines.length;
    const sealed: Buffer[] = [];
    for (const line of lines) {
      this.#piece += lineText(line);
      if (this.#piece.length >= this.pieceCharacters) sealed.push(...this.#seal({}));
    }
    if (sealed.length > 0) await this.write(Buffer.concat(sealed));
  }

  /** Writes the access record into a checksum line, where earlier releases ignore it. */
  async addAccess(access: SavedAccess): Promise<void> {
    await this.write(Buffer.concat(this.#seal({ access: accessToJson(access), cas: access.cas })));
  }

  async end(state: StateHash): Promise<void> {
    const summary: Summary = { lines: this.lines, keys: state.keys, state: state.end() };
    await this.write(Buffer.concat(this.#seal({ end: true, ...summary })));
  }

  #seal(fields: object): [piece: Buffer, seal: Buffer] {
    const piece = Buffer.from(this.#piece);
    this.#piece = '';
    const sha256 = this.#hash.update(piece).copy().digest('hex');
    const seal = Buffer.from(`${JSON.stringify({ sha256, ...fields })}\n`);
    this.#hash.update(seal);
    return [piece, seal];
  }
}
