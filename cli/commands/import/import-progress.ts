// The bookkeeping of `kvctl import`: counts of stored and rejected records, the file of rejected
// records, and the resume point. The resume point is a checkpoint file from which an interrupted
// import continues, so one import may take several runs of the command.

import { closeSync, openSync, writeSync } from 'node:fs';
import type { InputRecord } from '../../input/input-record.js';
import { AcknowledgedPrefix } from './acknowledged-prefix.js';
import { PRIVATE_FILE_MODE, removeCheckpointSync } from '../../output/output-file.js';
import { readResumePoint, writeResumePoint, type InputIdentity } from './resume-point.js';

export interface ImportProgressOptions {
  /**
   * The input's path, size and modification time. A resume point is valid only for the same input.
   */
  readonly input: InputIdentity;
  /** Describes the import's options. A resume point is valid only for the same text. */
  readonly plan: string;
  /**
   * The file of the resume point. If undefined, an interrupted import starts from the beginning.
   */
  readonly resumeFile: string | undefined;
  /** The `--rejects` file, which receives one JSON line per rejected record. */
  readonly rejectsFile: string | undefined;
  /** Whether to ignore an existing resume point. */
  readonly isRestart: boolean;
  /** In a dry run, the resume point is read, but no file is changed. */
  readonly isDryRun: boolean;
}

interface Rejection {
  /** The position of the record in the input, counted from 0. */
  readonly index: number;
  /** The line on which the record begins, counted from 1. */
  readonly line: number;
  readonly reason: string;
}

/**
 * Formats a message for each rejection. It identifies the record by its line, and also by its
 * number if records share lines, as in a JSON array.
 */
export function formatRejections(rejections: readonly Rejection[]): string[] {
  // `index` counts from 0 and `line` from 1, so a record's number is `index + 1`. That number can
  // exceed the line only if some records share a line, as when record 3 begins on line 1.
  const sharesLines = rejections.some(({ index, line }) => index + 1 > line);
  return rejections.map(
    ({ index, line, reason }) =>
      `rejected: line ${line}${sharesLines ? `, record ${index + 1}` : ''}: ${reason}`,
  );
}

/**
 * Counts stored and rejected records, and saves where an interrupted import can continue. A record
 * is finished once it is stored, rejected, expired or skipped. Records finish in any order, and the
 * resume point lies before the first unfinished one.
 */
export class ImportProgress {
  private readonly options: ImportProgressOptions;
  /** The unbroken sequence of finished records at the start of the input, over all runs. */
  readonly #finishedPrefix: AcknowledgedPrefix;
  /** The records that are started but not finished, by index. */
  readonly #pending = new Map<number, InputRecord>();
  readonly #rejectsFd: number | undefined;
  /** How many records earlier runs have finished. This run skips them. */
  readonly resumedAfter: number;
  /** The first few rejections of this run, which are shown to the user. */
  readonly firstRejections: Rejection[] = [];
  /** The number of records that this run has stored. */
  storedThisRun = 0;
  /**
   * Whether this run may have stored a record, acknowledged or not. It is set when the run ends.
   */
  mayHaveWritten = false;
  /** The number of records that this run has left out because they had already expired. */
  expiredThisRun = 0;
  /**
   * The number of records that this run has left out because of `--skip-leased` or `--only-leased`.
   */
  skippedThisRun = 0;
  /** The number of records rejected by this run and by the runs that it resumes. */
  rejectedInAllRuns: number;
  /** Whether the last {@link save} succeeded, and its resume point still exists. */
  isSaved = false;
  /**
   * The indexes of rejected records that may lie beyond the resume point. The next run will reject
   * them again, so the resume point must not count them. For example, if record 5 is rejected while
   * record 3 is in flight, the next run starts at record 3.
   */
  readonly #rejectedBeyondResumePoint = new Set<number>();

  /** Throws if the resume point does not match this import, or if a file cannot be written. */
  constructor(options: ImportProgressOptions) {
    const { resumeFile, rejectsFile, input, plan, isRestart, isDryRun } = options;
    // A dry run reads the resume point below, but must never write or remove it.
    this.options = isDryRun ? { ...options, resumeFile: undefined } : options;
    const point =
      resumeFile === undefined || isRestart ? undefined : readResumePoint(resumeFile, input, plan);
    this.resumedAfter = point?.records ?? 0;
    this.rejectedInAllRuns = point?.rejected ?? 0;
    this.#finishedPrefix = new AcknowledgedPrefix(point?.records, point?.byte);
    this.#rejectsFd =
      rejectsFile === undefined || isDryRun
        ? undefined
        : openSync(rejectsFile, point === undefined ? 'w' : 'a', PRIVATE_FILE_MODE);
  }

  /** The number of records before the first unfinished one, including those of earlier runs. */
  get records(): number {
    return this.#finishedPrefix.records;
  }

  /** The offset in the input at which the last of those {@link records} ends. */
  get byte(): number {
    return this.#finishedPrefix.byte;
  }

  recordStarted(index: number, record: InputRecord): void {
    this.#pending.set(index, record);
  }

  recordStored(index: number): void {
    this.storedThisRun++;
    this.#markFinished(index);
  }

  recordExpired(index: number): void {
    this.expiredThisRun++;
    this.#markFinished(index);
  }

  recordSkipped(index: number): void {
    this.skippedThisRun++;
    this.#markFinished(index);
  }

  recordRejected(index: number, reason: string): void {
    const record = this.#pending.get(index) as InputRecord;
    const { line } = record;
    this.rejectedInAllRuns++;
    if (this.options.resumeFile !== undefined) this.#rejectedBeyondResumePoint.add(index);
    if (this.firstRejections.length < MAX_REJECTIONS_SHOWN)
      this.firstRejections.push({ index, line, reason });
    if (this.#rejectsFd !== undefined) {
      const text = 'problem' in record ? record.text : record.toJson();
      writeSync(this.#rejectsFd, `${JSON.stringify({ line, reason, text })}\n`);
    }
    this.#markFinished(index);
  }

  /** Writes the resume point. Throws if it cannot be written. */
  save(): void {
    const { resumeFile, input, plan } = this.options;
    if (resumeFile === undefined || this.records === 0) return;
    this.isSaved = false;
    const { records, byte } = this;
    for (const index of this.#rejectedBeyondResumePoint) {
      if (index < records) this.#rejectedBeyondResumePoint.delete(index);
    }
    const rejectedBeforeResumePoint = this.rejectedInAllRuns - this.#rejectedBeyondResumePoint.size;
    writeResumePoint(resumeFile, {
      input,
      plan,
      records,
      byte,
      rejected: rejectedBeforeResumePoint,
    });
    this.isSaved = true;
  }

  /** Removes the resume point, because there is nothing left to continue. */
  finish(): void {
    this.isSaved = false;
    if (this.options.resumeFile !== undefined) removeCheckpointSync(this.options.resumeFile);
  }

  close(): void {
    if (this.#rejectsFd !== undefined) closeSync(this.#rejectsFd);
  }

  #markFinished(index: number): void {
    const { endByte } = this.#pending.get(index) as InputRecord;
    this.#pending.delete(index);
    this.#finishedPrefix.markDone(index, endByte);
  }
}

const MAX_REJECTIONS_SHOWN = 10;
