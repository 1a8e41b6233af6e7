import { closeSync, openSync, rmSync, writeSync } from 'node:fs';
import { hash32 } from '../../../src/core/records/hash.js';
import { AcknowledgedPrefix } from './acknowledged-prefix.js';
import { bytesToDisplay } from '../../output/byte-text.js';
import { PRIVATE } from '../../output/output-file.js';
import { readResumePoint, writeResumePoint, type InputIdentity } from './resume-point.js';

export interface ImportProgressOptions {
  readonly input: InputIdentity;
  readonly plan: string;
  /** Undefined: no progress is saved, so an interrupted import starts from the beginning. */
  readonly resumeFile: string | undefined;
  readonly rejectsFile: string | undefined;
  readonly isRestart: boolean;
  /** The resume point is read, but no file is changed. */
  readonly isDryRun?: boolean;
}

/** What is kept of a record until it is stored or rejected. */
export interface PendingRecord {
  readonly line: number;
  readonly endByte: number;
  readonly text: string;
}

interface Rejection {
  /** The number of the record in the input, from 0. */
  readonly index: number;
  readonly line: number;
  readonly reason: string;
}

/** Names each record by its line. If records share lines, as in an array, also by its number. */
export function rejectionLines(rejections: readonly Rejection[]): string[] {
  const sharesLines = rejections.some(({ index, line }) => index >= line);
  return rejections.map(
    ({ index, line, reason }) =>
      `rejected: line ${line}${sharesLines ? `, record ${index + 1}` : ''}: ${reason}`,
  );
}

/** Counts stored and rejected records, and saves where an interrupted import can continue. */
export class ImportProgress {
  private readonly options: ImportProgressOptions;
  readonly #prefix: AcknowledgedPrefix;
  readonly #pending = new Map<number, PendingRecord>();
  readonly #rejects: number | undefined;
  /** How many records earlier runs have finished. This run skips them. */
  readonly resumedAfter: number;
  readonly duplicates = new DuplicateKeys();
  readonly firstRejections: Rejection[] = [];
  /** Records that this run has stored, and those that had expired before. */
  stored = 0;
  expired = 0;
  /** Records that this run has left out because of the options for leased keys. */
  skipped = 0;
  /** Records that had a lease in etcd, also those that earlier runs have finished. */
  leased = 0;
  /** Records rejected by this run and those that it continues. */
  rejected: number;
  /** Whether the last {@link save} succeeded, and its resume point is still there. */
  isSaved = false;
  /**
   * Rejected records that may lie beyond the resume point. The next run will reject them again, so
   * the resume point must not count them.
   */
  readonly #rejectedAhead = new Set<number>();

  /** Throws if the resume point does not fit this import, or if a file cannot be written. */
  constructor(options: ImportProgressOptions) {
    const { resumeFile, rejectsFile, input, plan, isRestart, isDryRun } = options;
    this.options = isDryRun ? { ...options, resumeFile: undefined } : options;
    const point =
      resumeFile === undefined || isRestart ? undefined : readResumePoint(resumeFile, input, plan);
    this.resumedAfter = point?.records ?? 0;
    this.rejected = point?.rejected ?? 0;
    this.#prefix = new AcknowledgedPrefix(point?.records, point?.byte);
    this.#rejects =
      rejectsFile === undefined || isDryRun
        ? undefined
        : openSync(rejectsFile, point === undefined ? 'w' : 'a', PRIVATE);
  }

  /** Length of the prefix of records that are all finished, by this run or earlier ones. */
  get records(): number {
    return this.#prefix.records;
  }

  get byte(): number {
    return this.#prefix.byte;
  }

  begin(index: number, record: PendingRecord): void {
    this.#pending.set(index, record);
  }

  recordStored(index: number): void {
    this.stored++;
    this.#end(index);
  }

  recordExpired(index: number): void {
    this.expired++;
    this.#end(index);
  }

  recordSkipped(index: number): void {
    this.skipped++;
    this.#end(index);
  }

  recordRejected(index: number, reason: string): void {
    const { line, text } = this.#pending.get(index) as PendingRecord;
    this.rejected++;
    if (this.options.resumeFile !== undefined) this.#rejectedAhead.add(index);
    if (this.firstRejections.length < REJECTIONS_SHOWN)
      this.firstRejections.push({ index, line, reason });
    if (this.#rejects !== undefined) {
      writeSync(this.#rejects, `${JSON.stringify({ line, reason, text })}\n`);
    }
    this.#end(index);
  }

  /** Writes the resume point. Throws if it cannot be written. */
  save(): void {
    const { resumeFile, input, plan } = this.options;
    if (resumeFile === undefined || this.records === 0) return;
    this.isSaved = false;
    const { records, byte } = this;
    for (const index of this.#rejectedAhead) {
      if (index < records) this.#rejectedAhead.delete(index);
    }
    const rejected = this.rejected - this.#rejectedAhead.size;
    writeResumePoint(resumeFile, { input, plan, records, byte, rejected });
    this.isSaved = true;
  }

  /** Removes the resume point, because there is nothing left to continue. */
  finish(): void {
    this.isSaved = false;
    if (this.options.resumeFile !== undefined) rmSync(this.options.resumeFile, { force: true });
  }

  close(): void {
    if (this.#rejects !== undefined) closeSync(this.#rejects);
  }

  #end(index: number): void {
    const { endByte } = this.#pending.get(index) as PendingRecord;
    this.#pending.delete(index);
    this.#prefix.done(index, endByte);
  }
}

const REJECTIONS_SHOWN = 10;

/**
 * Counts keys that occur more than once. It keeps only 53-bit hashes. So among a million different
 * keys, it reports a false duplicate in one of ten thousand imports.
 */
export class DuplicateKeys {
  readonly #hashes = new Set<number>();
  count = 0;
  readonly first: { readonly line: number; readonly key: string }[] = [];

  constructor(private readonly capacity = 2_000_000) {}

  /** True if not all keys could be remembered. Then there may be more duplicates. */
  get isFull(): boolean {
    return this.#hashes.size >= this.capacity;
  }

  see(key: Uint8Array, line: number): void {
    const hash = hash32(key) * 0x20_0000 + (hash32(key, 1) >>> 11);
    if (this.#hashes.has(hash)) {
      this.count++;
      if (this.first.length < 3) this.first.push({ line, key: bytesToDisplay(key) });
    } else if (!this.isFull) {
      this.#hashes.add(hash);
    }
  }
}
